"""The frameworks' own A2A clients get through the sidecar, also when the agent is killed."""

from sidecar.testing.processes import CARD_PATH
from tests.frameworks.catalog import ASSISTANT_ID, frameworks, frameworks_and_clients
from tests.frameworks.fake_model import CALL_AT_70_PERCENT, REPORT, TOOLS
from tests.frameworks.wire import answer, normal, tags


def by_name(url):
    return url.replace("127.0.0.1", "localhost")


@frameworks_and_clients()
async def test_a_client_ends_with_the_same_answer_even_after_a_kill(deployment, client):
    # ADK's card says localhost, and its client insists on the origin that it was given.
    direct = by_name(deployment.direct) if deployment.framework.name == "adk" else deployment.direct
    expected = normal(await deployment.ask(client, direct, REPORT))

    for url in (deployment.proxied, by_name(deployment.proxied)):
        deployment.model.reset()
        text = await deployment.ask(client, url, REPORT)
        assert normal(text) == expected
        assert deployment.model.calls[-1].text in text
        assert len(deployment.model.calls) == len(TOOLS)
    assert len(await deployment.stage.task_ids()) == 2, "the client was led past the sidecar"

    text = await deployment.kill_during(CALL_AT_70_PERCENT, deployment.ask(client, deployment.proxied, REPORT))
    assert normal(text) == expected
    rerun = deployment.calls_of(deployment.standby)
    assert rerun[-1].text in text
    assert tags(text) <= {call.tag for call in rerun}


@frameworks("langgraph_server")
async def test_an_assistant_is_found_by_the_query_of_its_card(deployment):
    card = f"{CARD_PATH}?assistant_id={ASSISTANT_ID}"
    sidecar = await deployment.add_sidecar(deployment.direct.removesuffix(deployment.framework.base_path) + card)
    (interface,) = (await deployment.stage.web.get(sidecar + card)).json()["supportedInterfaces"]
    assert interface["url"].startswith(sidecar)

    turn = await deployment.converse(interface["url"], "send", REPORT)
    assert answer(turn.result) == deployment.model.calls[-1].text
    assert await deployment.stage.task_ids() == [turn.result["id"]]
