"""A restored turn does not wait again, and what it leaves in memory has its true age."""

import pytest

from tests.integration.conversations.conftest import notices, said
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import message


@pytest.mark.parametrize("agent", ["python", "node"])
async def test_a_turn_that_waited_longer_than_a_restore_may_is_restored_and_its_login_has_expired(
    talk, agent, monkeypatch
):
    monkeypatch.setenv("DHP_SIDECAR_CONVERSATION__REPLAY_TIMEOUT_S", "10")
    async with RawAgent(lambda exchange: exchange.answer(b"token%d" % len(logins.requests))) as logins:
        await talk.begin(agent=agent)
        await talk.say(f"one login:{logins.url}/a")
        waiting = message(f"two nap:5.5 {talk.url}/poll nap:5.5", contextId="c")
        await talk.result(talk.stage.stream(talk.sidecar, "SendStreamingMessage", waiting))
        await talk.kill()

        answer = await talk.say("three")
        assert (said(answer), notices(answer)[1]) == ("one two three", None)
        assert said(await talk.say(f"new login:{logins.url}/a", "other")) == "new token2"
        assert len(talk.calls) == 1
