"""A client's request is kept beside its message, without a second copy of that."""

import json
import random
import zlib

import pytest

from bridge.jsontext import write
from sidecar.base.exchange import ClientRequest


def request_with(size):
    message = {"messageId": "1", "parts": [{"text": random.Random(0).randbytes(size // 2).hex()}]}
    body = json.dumps({"id": 1, "params": {"message": message}}, indent=1).encode() + b"\n\xff"
    return ClientRequest("POST", "/a2a?x=1", {"content-type": "application/json"}, body), write(message)


@pytest.mark.parametrize("size", [0, 2000, 200_000])
def test_a_request_is_read_back_exactly(size):
    request, message = request_with(size)
    assert ClientRequest.from_json(json.loads(write(request.to_json(message))), message) == request


def test_the_message_takes_no_room_in_it():
    request, message = request_with(20_000)
    assert len(write(request.to_json(message))) < 1000


def test_it_is_not_read_with_another_message():
    request, message = request_with(2000)
    with pytest.raises(zlib.error):
        ClientRequest.from_json(request.to_json(message), message.replace(b"1", b"2"))
