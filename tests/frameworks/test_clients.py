"""The frameworks' own A2A clients get through the sidecar, also when the agent is killed."""

from tests.frameworks.catalog import frameworks, frameworks_and_clients
from tests.frameworks.fake_model import CALL_AT_70_PERCENT, REPORT, TOOLS
from tests.frameworks.wire import normal, tags


def by_name(url):
    return url.replace("127.0.0.1", "localhost")


@frameworks_and_clients()
async def test_a_client_ends_with_the_same_answer_even_after_a_kill(deployment, client):
    # ADK's card says localhost, and its client insists on the origin that it was given.
    direct = by_name(deployment.direct) if deployment.framework.name == "adk" else deployment.direct
    expected = normal(await deployment.ask(client, direct, REPORT))

    for url in (deployment.proxied, by_name(deployment.proxied)):
        deployment.model.reset()
        answer = await deployment.ask(client, url, REPORT)
        assert normal(answer) == expected
        assert deployment.model.calls[-1].text in answer
        assert len(deployment.model.calls) == len(TOOLS)
    assert len(await deployment.stage.task_ids()) == 2, "the client was led past the sidecar"

    answer = await deployment.kill_during(CALL_AT_70_PERCENT, deployment.ask(client, deployment.proxied, REPORT))
    assert normal(answer) == expected
    rerun = deployment.calls_of(deployment.standby)
    assert rerun[-1].text in answer
    assert tags(answer) <= {call.tag for call in rerun}


@frameworks("pydantic_ai", "langgraph_server")
async def test_the_sdk_client_reads_agents_that_are_too_loose_for_it_directly(deployment):
    """fasta2a's timestamps have no zone, and LangGraph's server does not wrap its 1.0 events."""
    answer = await deployment.kill_during(CALL_AT_70_PERCENT, deployment.ask("sdk", deployment.proxied, REPORT))
    assert answer == deployment.calls_of(deployment.standby)[-1].text
