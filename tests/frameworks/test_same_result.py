"""A client gets through the sidecar what it gets directly, and the agent does the same work."""

from bridge.a2a.protocol.extension import URI
from tests.frameworks.catalog import frameworks
from tests.frameworks.fake_model import REPORT, TOOLS
from tests.frameworks.wire import answer, normal, state


def content(task):
    """What the agent made of a task, in normal form."""
    metadata = {key: value for key, value in task.get("metadata", {}).items() if not key.startswith(URI)}
    return normal(
        {member: task.get(member) for member in ("status", "artifacts", "history")} | {"metadata": metadata}
    )


async def both_ways(deployment, mode, version=None):
    """The same request directly and through the sidecar. Each must cost one run."""
    turns = []
    for url in (deployment.direct, deployment.proxied):
        deployment.model.reset()
        turns.append(turn := await deployment.converse(url, mode, REPORT, version))
        assert state(turn.result) == "completed", turn.result["status"]
        assert deployment.model.calls[-1].text in answer(turn.result)
        assert (len(deployment.model.calls), len(deployment.model.invoices)) == (len(TOOLS), 1)
    return turns


@frameworks()
async def test_a_stream_carries_the_same_events_and_leaves_the_same_task(deployment):
    direct, proxied = await both_ways(deployment, "stream")
    assert content(proxied.stored) == content(direct.stored)
    assert normal(proxied.events) == normal(direct.events)


@frameworks("adk", "langgraph_server")
async def test_a_0_3_client_reaches_an_endpoint_that_speaks_0_3_though_its_card_says_1_0(deployment):
    direct, proxied = await both_ways(deployment, "stream", "0.3")
    assert content(proxied.stored) == content(direct.stored)
