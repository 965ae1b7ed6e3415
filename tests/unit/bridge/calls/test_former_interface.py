"""Programs written against release 0.2.0 keep working."""

from bridge.calls import protocols
from bridge.calls.identity.credentials import issues_credential, secrets_of, storable_headers
from bridge.calls.protocols import Api
from bridge.gossip.member import Incarnation
from bridge.gossip.timing import GossipTiming
from bridge.gossip.validation import flag


def test_requests_and_answers_are_read_as_before():
    assert protocols.recognize("POST", "/m:streamGenerateContent", {}, {"contents": []}) is Api.GEMINI
    assert protocols.StreamEnd(Api.OPENAI_CHAT).feed(b"data: [DONE]\n\n")
    assert not protocols.is_complete(Api.ANTHROPIC, "text/event-stream", b"data: {}\n\n")
    assert protocols.usage(Api.OPENAI_CHAT, "application/json", b'{"usage": {"prompt_tokens": 3}}') == (3, 0)
    call = {"jsonrpc": "2.0", "id": 7, "method": "tools/call"}
    assert "id" not in protocols.without_ids(Api.MCP_CALL, call)
    assert protocols.with_request_id(Api.MCP_CALL, call, "json", b'{"id":1,"result":2}') == b'{"id":7,"result":2}'


def test_secrets_are_redacted_as_before():
    secrets = secrets_of("/", {"authorization": "Bearer sk-0123456789"}, None)
    headers = [("set-cookie", "a"), ("location", "/?t=sk-0123456789")]
    assert storable_headers(headers, secrets) == [["location", "/?t=[redacted]"]]
    assert issues_credential(b'{"accessToken": "a"}')


def test_former_keywords_are_accepted():
    assert Incarnation(life=1, word=2) == Incarnation(1, 2)
    assert GossipTiming(scouts=2).indirect_probes == 2
    assert flag(True, what="a flag")
