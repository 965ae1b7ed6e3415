"""A request that continues a conversation gives exactly the results of one that is parsed whole, for less work."""

import gc
import json
import random
import re
import sys
from base64 import urlsafe_b64encode
from copy import deepcopy
from itertools import islice

import pytest

from benchmarks.rows.work.calls import SHAPES
from bridge.calls.identity.keys import CallContext, CallRules, describe, outline
from bridge.calls.stored import requests
from bridge.calls.stored.requests import RequestWriter, StoredRequests
from bridge.incremental import Array
from bridge.jsontext import parse, write
from sidecar.base.util.secret_search import CLEAN, SecretSearch
from sidecar.recorder.proxy.http import conversations
from sidecar.recorder.proxy.http.conversations import Conversations

ROOM = 1 << 30
JOB = "Command x ID: b1234567%d. Output is being written to: /t/12345678-1234-1234-1234-123456789012/tasks/"
VALUES = (
    1, True, 1.0, 2**70, None, "é💶", '"messages":[{},{"', "at 14:05:09", "at 14:05:10", "order 77",
    "db_pass: hunter2x", "hunter2x", "key-number-1", '{"token": "abc"}', "/tmp/tmpabcdefgh", "/tmp/tmp12345678",
    "1 passed in 0.11s", "took 12 ms", "pid: 77", JOB % 1, JOB % 2, "kill b12345671", "kill b12345672",
    "Command is running in background. PID: 77", "Wall time: 1.5 seconds\n",
)  # fmt: skip


class Recorder:
    """Works out all that a run journals of its model calls."""

    def __init__(self, room, masks=()):
        self.conversations, self._room, self._rules = Conversations(), room, CallRules(masks=masks)
        self._writer, self._secrets, self.position = RequestWriter(), SecretSearch(), 0

    def intent(self, path, data, headers=None):
        self.position += 1
        parsed, context = self.conversations.parse("", data, self._room), CallContext(f"http://llm/v1{path}")
        call = describe(
            "llm", "POST", path, headers or {}, data, rules=self._rules, context=context, parsed=parsed
        )
        stored, text = self._writer.in_blocks(call, path, headers or {}, data, self._secrets.without)
        return (call, outline(call), stored), self._writer.member(self.position, stored, ROOM, text)


def scramble(chance, value):
    """Changes some texts and ids in a message."""
    for name, each in [*value.items()] if isinstance(value, dict) else enumerate(value):
        if isinstance(each, dict | list):
            scramble(chance, each)
        elif name in ("content", "text", "output"):
            value[name] = chance.choice(VALUES)
        elif str(name).endswith("id") and chance.random() < 0.2:
            value[name] = f"id{chance.randrange(3)}"
    return value


@pytest.mark.parametrize("seed", [1, *(pytest.param(each, marks=pytest.mark.matrix) for each in range(2, 5))])
@pytest.mark.parametrize("shape", ["chat", "responses", "anthropic", "gemini"])
def test_edited_and_forked_conversations_are_journalled_as_without_the_cache(shape, seed, monkeypatch):
    monkeypatch.setattr(conversations, "BYTES_MIN", 0)
    chance, (path, last) = random.Random(seed), next(islice(SHAPES[shape](), 100, None))
    name = next(each for each in ("messages", "input", "contents") if each in last)
    last |= {
        each: [{"name": "a"}] for each in ("tools", "system", "systemInstruction", "instructions") if each in last
    }
    supply = (scramble(chance, deepcopy(each)) for each in last[name])
    masks = [re.compile(r"order \d+")] * (seed % 2)
    cached, plain, journal = Recorder(ROOM, masks), Recorder(0, masks), StoredRequests()
    threads, headers = [[*islice(supply, 20)]], {}
    for _ in range(60):
        messages = chance.choice(threads)
        messages += islice(supply, chance.randrange(4))
        at, body = chance.randrange(len(messages)), last | {name: messages}
        match chance.randrange(14):
            case 0:
                del messages[at]
            case 1 | 2:
                scramble(chance, messages[at])
            case 3:
                messages.insert(at, deepcopy(chance.choice(messages)))
            case 4:
                messages.insert(0, {"role": "system", "content": chance.choice(VALUES)})
            case 5:
                threads.append(deepcopy(messages))
            case 6:
                body = {chance.choice(["a", "previous_response_id"]): chance.choice(VALUES)} | body
            case 7:
                body["system"] = [{"text": "<command_sessions>running 77"}]
            case 8:
                fresh = write({"varying": chance.sample(["14:05:09", "14:05:10"], chance.randrange(3))})
                headers = {"dhp-fresh": urlsafe_b64encode(fresh).decode(), "x-api-key": f"key-number-{at % 3}"}
        body = {"request": body, "model": "m"} if shape == "gemini" and seed % 2 else body
        data = json.dumps(body, ensure_ascii=seed % 3 == 0, indent=seed % 2 or None).encode()
        (found, member), (expected, whole) = (each.intent(path, data, headers) for each in (cached, plain))
        assert found == expected
        assert write(found[0].body) == write(expected[0].body)
        assert found[0].keys_without(["14:05:10"]) == expected[0].keys_without(["14:05:10"])
        journal.apply(cached.position, {"request": member})
        assert (journal.get(cached.position).omitted, member["digest"]) == ("", whole["digest"])
    assert cached.conversations.size


def test_damaged_and_misleading_requests_are_parsed_as_without_the_cache(monkeypatch):
    monkeypatch.setattr(conversations, "BYTES_MIN", 0)
    chance, items, parsed = random.Random(0), b'[{"a":1}, {"b":"x"},{"c":[{}]}]', 0
    first = b'{"n":1,"messages":%b,"tools":%b,"z":2}' % (items, items)
    insertions = [b"", *(bytes([each]) for each in b'{}[],:" \\1\xff\0'), b"\\ud800", b"1e999", b"9" * 30, b"{},"]
    insertions += [
        b'"%b":%b,' % (name, each)
        for name in (b"messages", b"tools", b"request")
        for each in (items, first, b"[{}]", b"0")
    ]
    insertions += [b'"d":%b%b,' % (b"[" * depth, b"]" * depth) for depth in (196, 197, 198, 200)]
    for _ in range(5000):
        cache, data = Conversations(), first
        for _ in range(3):
            if (body := cache.parse("", data, ROOM)) is not None:
                assert write(body) == write(parse(data)), data
                parsed += data != first
            at = chance.randrange(len(data) + 1)
            data = data[:at] + chance.choice(insertions) + data[at + (chance.random() < 0.2) :]
    assert parsed > 300


@pytest.mark.parametrize("shape", sorted({*SHAPES} - {"changing_start"}))
def test_a_late_call_takes_no_more_function_calls_or_stored_text_than_an_early_one(shape):
    def work(turn):
        CLEAN.clear()  # other tests have had the early turns
        recorder, events = Recorder(ROOM), []
        *earlier, last = ((path, write(body)) for path, body in islice(SHAPES[shape](), turn, turn + 4))
        for each in earlier:
            recorder.intent(*each)
        sys.setprofile(lambda _frame, event, _: events.append(event))
        try:
            member = recorder.intent(*last)[1]
        finally:
            sys.setprofile(None)
        assert len(write(member)) < 4000
        return events.count("call")

    assert work(160) < 1.1 * work(40)


def test_the_results_for_earlier_requests_are_freed():
    recorder, counts = Recorder(ROOM), []
    for turn, (path, body) in enumerate(islice(SHAPES["responses"](), 61)):
        recorder.intent(path, write(body | {"a": turn}))
        if turn in (30, 60):
            gc.collect()
            counts.append(sum(type(each) is Array for each in gc.get_objects()))
    assert counts[1] <= counts[0]


def test_a_run_takes_over_the_request_of_an_ended_run_but_not_of_an_active_one():
    cache = Conversations(lambda run: run != "ended")
    first, second = (write(body) for _, body in islice(SHAPES["chat"](), 20, 22))
    message = cache.parse("ended", first, ROOM)["messages"][0]
    body = cache.parse("next", second, ROOM)
    assert (body, body["messages"][0] is message) == (json.loads(second), True)
    assert cache.parse("beside", second, ROOM)["messages"][0] is not message


def test_the_cache_keeps_one_request_of_a_conversation_within_its_size():
    cache, bodies = Conversations(), [write(body) for _, body in islice(SHAPES["chat"](), 20, 30)]
    cache.parse("other", bodies[-1], ROOM)
    one = cache.size
    for each in bodies:
        cache.parse("run", each, ROOM)
    assert cache.size == 2 * one
    for run in "abcdef":
        cache.parse(run, bodies[-1], 3 * one)
    assert cache.size == 3 * one
    cache.keep(lambda run: run == "other")
    assert cache.size == one
    cache.keep(lambda _: False)
    assert cache.size == 0


def is_kept(cache, name, room, numbers=range(10)):
    data = write({"messages": [{"content": f"{name}{each:03}" * 200} for each in numbers]})
    body = cache.parse("run", data, room)
    assert body in (None, parse(data))
    return body is not None and isinstance(body["messages"], Array)


def test_conversations_that_do_not_fit_evict_only_those_that_have_stopped():
    cache = Conversations()
    assert is_kept(cache, "a", ROOM)
    one = cache.size
    assert not is_kept(Conversations(), "a", one - 1)
    for _ in range(conversations.MISSES_MAX):
        assert [is_kept(cache, each, 2 * one) for each in "abc"] == [True, True, False]
    assert any(is_kept(cache, "c", 2 * one) for _ in range(conversations.MISSES_MAX + 1))


def test_a_window_that_moves_quickly_stays_in_a_full_cache():
    cache = Conversations()
    assert is_kept(cache, "a", ROOM, range(40))
    room = 2 * cache.size
    assert all(is_kept(cache, "a", room, range(first, first + 40)) for first in range(8, 80, 8))


def test_a_later_run_does_not_search_the_earlier_messages_again(monkeypatch):
    searched, known = [], Conversations(is_active=lambda _: False)
    monkeypatch.setattr(requests, "without_secrets", lambda text, _: searched.append(text) or text)
    for count in (50, 52):
        searched.clear()
        data = write({"messages": [{"content": f"Message {at}. " * 20} for at in range(count)]})
        body = known.parse(f"run {count}", data, ROOM)
        assert str(requests.redacted_text(SecretSearch().without(body), (), set())) == data.decode()
    assert sum(b"Message" in text for text in searched) == 2
