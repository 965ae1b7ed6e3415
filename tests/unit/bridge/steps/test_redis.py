import json

import pytest

from bridge.calls.identity.keys import CallContext, Effect
from bridge.steps.kinds import redis
from bridge.steps.kinds.redis import Channels, CommandTable, KeyState, WrittenKeys
from tests.unit.bridge.steps.transcripts import Task, effect, read

ROWS = {
    "GET": ["get", 2, ["readonly", "fast"], 1, 1, 1],
    "MSET": ["mset", -3, {"set": ["write"]}, 1, -1, 2],
    "MSETEX": ["msetex", -4, ["write", "movablekeys"], 0, 0, 0],
    "FLUSHDB": ["flushdb", -1, ["write"], 0, 0, 0],
    "XINFO": ["xinfo", -2, [], 0, 0, 0, [], [], [], [["xinfo|stream", -3, {"set": ["readonly"]}, 2, 2, 1]]],
}
MULTI, EXEC = ["MULTI"], ["EXEC"]


def table_for(commands):
    table = CommandTable()
    question = table.question(commands)
    table.learn(question, [*map(ROWS.get, question[2:])])
    assert table.question(commands) is None
    return table


def identified(*commands, is_repeatable=False, db="0"):
    asked = {"server": "cache:6379", "db": db, "commands": commands, "fresh": ""}
    return redis.identify(asked, table_for(commands), CallContext(), is_repeatable=is_repeatable)[0]


@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        ([["get", "a"]], Effect.NONE),
        ([MULTI, ["GET", "a"], ["XINFO", "STREAM", "s"], EXEC], Effect.NONE),
        ([["GET", "a"], ["MSET", "a", "1"]], Effect.ONCE),
        ([["XINFO", "OTHER"]], Effect.ONCE),
        ([["UNKNOWN"]], Effect.ONCE),
    ],
)
def test_only_what_the_server_flags_as_readonly_is_a_read(commands, expected):
    assert identified(*commands).effect is expected


def test_a_name_stands_for_reads_only_if_it_has_no_subcommands():
    commands = [["GET", "a"], ["XINFO", "STREAM", "s"], ["MSET", "a", "1"]]
    assert [*map(table_for(commands).is_always_read, commands)] == [True, False, False]


def test_every_command_is_a_write_if_the_server_does_not_tell():
    table = CommandTable()
    table.learn(table.question([["GET", "a"]]), {"error": "NOPERM"})
    assert (table.is_read(["GET", "a"]), table.keys_of([["GET", "a"]], ())) == (False, [()])


def test_a_label_has_no_argument_and_a_password_is_private():
    call = identified(["ACL", "SETUSER", "a", ">secret"], ["odd\n"], is_repeatable=True)
    assert (call.label, call.private, call.effect) == (
        "REDIS cache:6379#ACL+ODD_",
        ("commands",),
        Effect.REPEATABLE,
    )


def test_a_script_is_the_same_by_its_text_or_its_digest_but_not_in_another_database():
    by_digest = ["EVALSHA", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "0"]
    assert (
        identified(["eval", "return 1", "0"]).key == identified(by_digest).key != identified(by_digest, db="1").key
    )


def test_a_celery_job_is_the_same_from_another_process():
    def key(origin, body="a"):
        job = {"body": body, "headers": {"task": "t", "origin": origin}, "properties": {"delivery_tag": origin}}
        return identified(["LPUSH", "celery", json.dumps(job)]).key

    assert key("gen1") == key("gen2") != key("gen1", "b")


def test_the_keys_of_a_write_follow_from_its_row_or_its_count_or_else_the_server_tells():
    binary, counted = {"bytes": "/w=="}, ["MSETEX", "1", "f", "1"]
    commands = [["MSET", "a", "1", binary, "2"], ["EVAL", "", "1", "c", "d"], ["GET", "e"], counted, ["FLUSHDB"]]
    table = table_for(commands)
    assert table.key_questions(commands) == [["COMMAND", "GETKEYS", *counted]]
    assert table.keys_of(commands, [["f"]]) == [["a", binary], ["c"], (), ["f"], ()]


def test_a_value_is_named_by_its_key_and_by_its_field():
    assert {"password": "a"} in redis.named_values([["HSET", "user:1", "password", "a"]])
    assert {"password": "a"} in redis.named_values([["HGETALL", "user:1"]], [{"map": [["password", "a"]]}, 1])
    assert redis.named_values([["GET", "oauth:access_token"]], ["b"]) == [{"access_token": "b"}]


def test_only_an_error_that_the_client_hides_is_no_answer():
    replies = [[{"error": "NOSCRIPT No script"}], [{"error": "WRONGTYPE"}], ["OK", {"error": "MOVED 1"}]]
    assert [*map(redis.is_turned_away, replies)] == [True, False, False]


@pytest.mark.parametrize(
    ("commands", "result", "replies"),
    [
        ([["SET"]], {}, ["OK"]),
        ([["GET"]], {"a": 1}, ['{"a":1}']),
        ([["BLPOP"]], ["a", "b"], [["a", "b"]]),
        ([MULTI, ["INCR"], ["SET"], EXEC], [7, "OK"], ["OK", "QUEUED", "QUEUED", [7, "OK"]]),
    ],
)
def test_an_operators_result_becomes_replies(commands, result, replies):
    assert redis.given_replies(commands, result) == replies
    assert redis.is_transaction(commands) == (len(commands) > 1)


def counter(value, trend=None, deadline=-1):
    return KeyState(0, value, f"d{value}", trend, deadline, "counter", [])


def items(text, trend=None, digest=""):
    return KeyState(0, len(text), digest or text, trend, -1, "list", [text[0], text[-1]])


@pytest.mark.parametrize(
    ("written", "now", "is_kept", "is_kept_by_restart"),
    [
        (items("ab"), items("ab"), True, True),
        (items("ab"), KeyState(), False, False),
        (items("abc"), items("axc"), False, False),
        (items("ab", 1), items("abc"), True, False),
        (items("ab", 1), items("xyz"), False, False),
        (items("ab", 0), items("abc"), False, False),
        (items("ab", digest="?"), items("ab", digest="?"), True, False),
        (items("ab", digest="?"), items("ac", digest="?"), False, False),
        (counter(9, -1), counter(8), True, False),
        (counter(9, -1), counter(10), False, False),
        (counter(1, 0, 500), counter(2, deadline=500), True, False),
        (counter(1, 0, 500), counter(1, deadline=600), False, False),
        (KeyState(ends=[]), KeyState(), True, True),
        (KeyState(), counter(1), True, False),
        (KeyState(0, 2, "ab", True), items("ab"), True, True),  # as 0.6.0 has stored it
    ],
)
def test_a_key_is_kept_if_it_is_equal_or_others_have_gone_on_with_it(written, now, is_kept, is_kept_by_restart):
    assert written.is_kept_in(now, has_restarted=False) == is_kept
    assert written.is_kept_in(now, has_restarted=True) == is_kept_by_restart


def test_a_key_has_a_trend_if_all_its_writes_share_one():
    commands = [["RPUSH", "a", "x"], ["EXPIRE", "a", "9"], ["LPOP", "b"], ["RPUSH", "b", "x"]]
    commands += [["INCRBY", "c", "-1"], ["PEXPIRE", "d", "9"]]
    keys = [command[1:2] for command in commands]
    assert redis.written_keys(commands, keys) == [("a", 1), ("b", 0), ("c", -1), ("d", None)]


def outcome(state, key="a", **members):
    return {"db": "0", "server": "old", "keys": [[key, state and [*state]]]} | members


@pytest.mark.parametrize(
    ("outcomes", "now", "has_moved", "has_moved_by_restart"),
    [
        ([outcome(counter(1, 1)), outcome(counter(2, 1))], counter(2), False, False),
        ([outcome(counter(1, 1)), outcome(counter(1))], counter(2), False, True),
        ([outcome(counter(1, 0)), outcome(counter(2, 1))], counter(3), True, True),
        ([outcome(counter(1))], None, True, True),
        ([outcome(None)], counter(1), False, True),
        ([outcome(None)], KeyState(), True, True),
        ([outcome(None)], counter(1)._replace(expires_ms=900), True, True),
        ([outcome(items("a"), job=True)], KeyState(), False, True),
        ([outcome(KeyState(trend=-1))], KeyState(), False, False),
        ([outcome(KeyState(trend=0))], KeyState(), False, True),
        ([outcome(counter(1)), outcome(None, keys=[])], counter(1), False, True),
    ],
)
def test_the_last_write_of_each_key_is_compared(outcomes, now, has_moved, has_moved_by_restart):
    keys, restarted = WrittenKeys(outcomes, 100), redis.run_id("redis_version:8\r\nrun_id:0123456789abcdef\r\n")
    assert keys.has_moved("old", [now], 200) == has_moved
    assert keys.has_moved(restarted, [now], 200) == has_moved_by_restart
    assert keys.has_moved(redis.run_id(None), [now], 200) == has_moved_by_restart


def test_a_key_counts_as_expired_while_a_run_without_the_interruption_would_have_it():
    outlived, lock = (counter(1)._replace(expires_ms=at) for at in (50, 500))
    keys = WrittenKeys([outcome(outlived, "cache"), outcome(lock, "lock")], 100)
    assert [written.key for written in keys.expected] == ["lock"]
    assert not keys.has_moved("old", [lock], 200)
    assert [*map(keys.has_expired, (499, 500, 599, 600))] == [False, True, True, False]
    assert keys.has_moved("old", [lock], 900)
    keys.forget("0", ["lock"])
    assert not keys.has_expired(900)


def test_an_operators_word_takes_a_lock_or_releases_it():
    keys = WrittenKeys([], 100)
    keys.assume("0", ["SET", "lock", "1", "NX"], ["lock"], "old")
    held = counter(1)._replace(digest="356a192b7913b04c")
    assert [keys.has_moved("old", [now], 200) for now in (held, counter(2), KeyState())] == [False, True, True]
    keys.assume("0", ["EVALSHA", "s", "1", "lock"], ["lock"], "old")
    assert not keys.expected


def test_a_message_and_a_failed_try_for_a_lock_write_no_key():
    steps = [(["PUBLISH", "a", "b"], 1), (["SET", "a", "b", "nx"], None), (["SETNX", "a", "b"], 0)]
    steps += [(["SET", "a", "b", "NX"], "OK"), (["SET", "a", "b", "NX", "GET"], None), (["DECR", "a"], 0)]
    assert [redis.has_left_keys_alone([command], [reply]) for command, reply in steps] == [True] * 3 + [False] * 3


def test_only_celery_and_bullmq_are_known_to_add_jobs():
    job = json.dumps({"headers": {"task": "t"}, "properties": {"delivery_tag": "a"}})
    commands = [["LPUSH", "celery", job], ["EVALSHA", "s", "3", "q:meta", "q:id", "q:events"], ["LPUSH", "a", "b"]]
    assert [redis.adds_job([command]) for command in commands] == [True, True, False]


def test_a_read_may_see_a_write_to_its_key_and_a_scan_any():
    written = [{"keys": [["a", None]]}]
    reads = [["MGET", "b", "a"], ["GET", "b"], ["SCAN", "0"]]
    assert [redis.may_see([each], written) for each in reads] == [True, False, True]
    assert not redis.may_see(reads, [])


def test_a_probes_reply_becomes_a_state():
    replies = [[], [50, 1, "d1", 7, "counter", []], {"error": "NOPERM"}]
    expiring = counter(1, deadline=7)._replace(expires_ms=150)
    assert [redis.state_of(each, 100) for each in replies] == [KeyState(), expiring, None]
    assert (redis.probe("key")[2:], redis.probe("key", "0")[2:]) == (["1", "key"], ["1", "key", "0"])


CHAT = [{"choices": [{"delta": {"content": token}}]} for token in ("", "One", " tea", ".")]
RESPONSES = [{"type": "response.output_text.delta", "delta": token} for token in ("One", " tea", ".")]
RESPONSES += [{"type": "response.output_text.done", "text": "One tea."}] * 2


@pytest.mark.parametrize("events", [CHAT, RESPONSES])
@pytest.mark.parametrize(
    "messages", [["One", " tea"], ["One", "One tea"], ['{"token": "One tea"}', '{"token": "."}']]
)
def test_two_successive_parts_of_a_stream_make_a_channel_one_of_tokens(events, messages):
    channels = Channels()
    for number, message in enumerate(messages):
        assert channels.is_progress("chat", message, [(events, True)])
        assert len(channels.of_tokens) == number
    assert channels.is_progress("chat", "the end", [])


@pytest.mark.parametrize(
    ("channel", "message", "has_ended", "is_progress"),
    [
        ("orders", "One tea.", True, False),
        ("orders", "One tea.", False, True),
        ("orders", '{"item": " tea", "note": ""}', True, False),
        ("orders", '{"status": {"state": "completed"}}', True, False),
        ("events", '{"status": {"state": "working"}}', True, True),
        ("events", json.dumps(CHAT[0]), True, True),
        ("job:progress", "50", True, True),
    ],
)
def test_a_message_is_progress_only_on_evidence(channel, message, has_ended, is_progress):
    channels = Channels()
    for _ in range(2):
        assert channels.is_progress(channel, message, [(CHAT, has_ended)]) == is_progress
    assert not channels.of_tokens


def test_an_objection_holds_only_the_next_live_effect():
    task = Task()
    task.make(effect("shop/a"))
    task.rerun(objection=redis.MOVED)
    assert [task.make(each) for each in (effect("shop/a"), read("b"), effect("shop/c"))] == [
        "Replay",
        "Send",
        "Hold",
    ]
    assert task.review()["effects"][0]["because"] == [redis.MOVED]
    task.resolve("not_done")
    task.facts = {"objection": redis.MOVED}
    assert [task.make(each) for each in (effect("shop/a"), read("b"), effect("shop/c"))][2] == "Send"


@pytest.mark.parametrize(
    ("names", "expected"), [(["hincrby"], True), (["MULTI", "DECR", "EXEC"], True), (["INCR", "RPUSH"], False)]
)
def test_a_change_of_a_count_alone_is_no_bookkeeping(names, expected):
    assert redis.only_counts([[name, "key"] for name in names]) == expected
