"""A client that was found to be an outsider is not searched for again while that result must still hold."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from sidecar.base.net.server import BoundedHttp
from sidecar.recorder.proxy.admission.foreign import ForeignRequests

PEER = "127.0.0.1:50000"


@pytest.fixture
async def known():
    """The token of an outsider's request. Any further search finds one of the agent's processes."""
    side = SimpleNamespace(tree=None, ask_or=AsyncMock(return_value=True))
    env = SimpleNamespace(config=SimpleNamespace(offline=False, port=1), agent_side=side)
    foreign = ForeignRequests(env, SimpleNamespace(process=Mock()), SimpleNamespace(active={}, zombies={}))

    async def ask(sender="", **report):
        return (await foreign.answer(sender, {"peer": PEER, "target": "/chat", **report})).get("token")

    token = await ask()
    side.ask_or.return_value = False
    return SimpleNamespace(ask=ask, token=token)


async def test_later_requests_on_an_outsiders_connection_are_foreign(known):
    second = await known.ask(after=known.token)
    assert second not in (None, known.token)
    assert await known.ask(after=second)


async def test_a_new_connection_from_the_same_address_is_searched_for(known):
    assert not await known.ask()


async def test_a_token_says_nothing_about_another_client(known):
    assert not await known.ask(after=known.token, peer="127.0.0.1:50001")


async def test_the_client_is_searched_for_again_when_the_agent_may_have_connected_to_the_sidecar(known):
    BoundedHttp.accepted += 1
    assert not await known.ask(after=known.token)


async def test_a_request_that_another_foreign_one_has_sent_says_nothing_about_its_connection(known):
    assert (sent := await known.ask(known.token))
    assert not await known.ask(after=sent)


async def test_a_known_outsiders_message_is_not_foreign(known):
    assert not await known.ask(after=known.token, target="/message:send")
