"""A conversation continues through the sidecar, and a task says so when a kill made the agent forget it."""

import pytest

from bridge.a2a.protocol.extension import URI
from tests.frameworks.catalog import servers
from tests.frameworks.wire import answer, state

FORGOTTEN = f"{URI}/forgotten"
QUESTION = "what is my name?"


@pytest.mark.matrix
@servers()
async def test_a_forgotten_conversation_is_flagged(deployment):
    url = deployment.proxied
    first = await deployment.converse(url, "stream", "my name is Ada")
    context = first.result["contextId"]
    second = await deployment.converse(url, "stream", QUESTION, contextId=context)
    assert ("Your name is Ada." in answer(second.result)) == deployment.framework.remembers
    assert FORGOTTEN not in second.stored.get("metadata", {})

    third = await deployment.kill_during(1, deployment.converse(url, "stream", QUESTION, contextId=context))

    assert state(third.result) == "completed"
    assert "Your name is unknown." in answer(third.result)
    assert third.stored["metadata"][FORGOTTEN]["reason"] == "other_agent"
    assert any(FORGOTTEN in body.get("metadata", {}) for _, body in third.events), "a streaming client is told too"
