"""The keys of a child's message, when its task moves from an agent with the hook to one without."""

import json

import pytest

from bridge.calls.identity.keys import CallRules, describe

RECORDED = "kind=recorded nonce=05x3c1c1 steps=2 pace=0.020 every=1 questions=0"
KEY_UNDER_THE_HOOK = "64aa5b7f0e804058f5ad1928cbc9c927"
"""The ``masked_key`` of that message in a storm's journal."""


@pytest.mark.parametrize("text", [RECORDED, RECORDED.replace("c1c1", "c1c2")])
def test_only_the_same_message_has_the_key_that_was_recorded_under_the_hook(text):
    message = {"messageId": "new", "role": "ROLE_USER", "parts": [{"text": text}]}
    body = {"jsonrpc": "2.0", "id": 1, "method": "SendStreamingMessage", "params": {"message": message}}
    headers = {"a2a-version": "1.0", "accept": "*/*", "content-type": "application/json"}
    call = describe("group", "POST", "/a2a/jsonrpc", headers, json.dumps(body).encode(), rules=CallRules())

    assert (KEY_UNDER_THE_HOOK in call.other_keys) == (text == RECORDED)
