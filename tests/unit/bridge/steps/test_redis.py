import json

import pytest

from bridge.calls.identity.keys import CallContext, Effect
from bridge.steps.kinds import redis
from bridge.steps.kinds.redis import CommandTable, KeyState, Locks
from tests.unit.bridge.steps.transcripts import Task, effect, read

ROWS = {
    "GET": ["get", 2, ["readonly", "fast"], 1, 1, 1],
    "MSET": ["mset", -3, {"set": ["write"]}, 1, -1, 2],
    "XINFO": ["xinfo", -2, [], 0, 0, 0, [], [], [], [["xinfo|stream", -3, {"set": ["readonly"]}, 2, 2, 1]]],
}
TOKEN = "0123456789abcdef0123"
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
    assert (table.is_read(["GET", "a"]), table.keys_of(["GET", "a"])) == (False, [])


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


def test_the_keys_of_a_write_follow_from_its_row_or_its_count():
    commands = [["MSET", "a", "1", {"bytes": "/w=="}, "2", "b", "3"], ["EVAL", "", "1", "c", "d"], ["GET", "e"]]
    assert [*map(table_for(commands).keys_of, commands)] == [["a", "b"], ["c"], []]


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


@pytest.mark.parametrize(
    ("written", "now", "is_kept"),
    [
        (KeyState(0, 2, "a"), KeyState(0, 2, "a"), True),
        (KeyState(0, 2, "a", only_grew=True), KeyState(0, 3, "b"), True),
        (KeyState(0, 99, "?", only_grew=True), KeyState(0, 99, "?"), True),
        (KeyState(0, 99, "?", only_grew=True), KeyState(0, 98, "?"), False),
        (KeyState(0, 99, "?"), KeyState(0, 99, "?"), False),
        (KeyState(0, 9, "a"), KeyState(0, 10, "b"), False),
        (KeyState(0, 2, "a"), KeyState(0, 2, "b"), False),
        (KeyState(200, 0, "a"), KeyState(), False),
        (KeyState(50, 0, "a"), KeyState(), True),
        (KeyState(0, 0, "a"), None, False),
        (KeyState(0, 0, "?"), KeyState(0, 5, "a"), False),
        (KeyState(), KeyState(), True),
        (KeyState(), KeyState(0, 0, "a"), False),
        (KeyState(), KeyState(900, 0, "a"), False),
    ],
)
def test_a_restarted_server_has_kept_a_key_only_on_evidence(written, now, is_kept):
    assert written.is_kept_in(now, 100) == is_kept


def test_only_the_last_write_of_a_key_before_a_restart_is_in_doubt():
    server = redis.run_id("redis_version:8\r\nrun_id:0123456789abcdef\r\n")
    outcomes = [
        {"server": "old", "keys": [["a", [0, 1, "x"]], ["b", [0, 1, "x"]], ["c", None]]},
        {"server": server, "keys": [["a", [0, 2, "y"]]]},
    ]
    assert redis.in_doubt(outcomes, server) == {"b": KeyState(0, 1, "x"), "c": KeyState(digest="?")}
    assert [*redis.in_doubt([{"server": "", "keys": [["a", None]]}], redis.run_id(None))] == ["a"]


def test_a_key_has_only_grown_if_every_write_to_it_adds():
    commands = [
        ["RPUSH", "a", "x"],
        ["LPOP", "b"],
        ["RPUSH", "b", "x"],
        ["INCRBY", "c", "1"],
        ["INCRBY", "d", "-1"],
    ]
    table = CommandTable()
    table.learn(question := table.question(commands), [["", 2, ["write"], 1, 1, 1]] * len(question))
    assert redis.written_keys(commands, table) == {"a": True, "b": False, "c": True, "d": False}
    outcomes = [{"server": "old", "keys": [["b", [0, 1, "x", each]]]} for each in (False, True)]
    assert not redis.in_doubt(outcomes, "new")["b"].only_grew


def test_a_read_may_see_a_write_to_its_key_and_a_scan_any():
    written = [{"keys": [["a", None]]}]
    reads = [["MGET", "b", "a"], ["GET", "b"], ["SCAN", "0"]]
    assert [redis.may_see([each], written) for each in reads] == [True, False, True]
    assert not redis.may_see(reads, [])


def test_a_probes_reply_becomes_a_state():
    replies = [[], [-1, 2, "a"], [50, 0, "a"], {"error": "NOPERM"}]
    assert [redis.state_of(each, 100) for each in replies] == [
        KeyState(),
        KeyState(0, 2, "a"),
        KeyState(150, 0, "a"),
        None,
    ]
    assert redis.probe("key")[2:] == ["1", "key"]


def holding(expires_ms):
    return KeyState(expires_ms, 0, redis.sha1(TOKEN.encode()).hexdigest()[:16])


@pytest.mark.parametrize(
    "command", [["SET", "l", TOKEN, "nx", "PX", "9"], ["SETNX", "l", TOKEN], ["EVALSHA", "s", "1", "l", TOKEN]]
)
def test_a_replayed_lock_lapses_unless_it_still_holds_its_token(command):
    locks = Locks()
    assert locks.note_replayed("db", [command], {"l": holding(500)}, 100) == ["l"]
    locks.note_found("db", "l", KeyState(900, 0, "another"))
    assert locks.has_lapsed(200)
    locks.note_found("db", "l", holding(500))
    assert (locks.has_lapsed(200), locks.has_lapsed(500)) == (False, True)
    locks.note_written("db", ["l"])
    assert not locks.has_lapsed(500)


def test_a_lock_outlasts_a_write_whose_key_was_not_described():
    locks, taking, extending = Locks(), [["SET", "l", TOKEN, "NX"]], [["PEXPIRE", "l", "900"]]
    assert (redis.may_take_lock(taking), redis.may_take_lock(extending)) == (True, False)
    locks.note_replayed("db", taking, {"l": holding(500)}, 100)
    locks.note_replayed("db", extending, redis.states_in({"keys": [["l", None]]}), 100)
    assert locks.has_lapsed(200)


def test_an_operators_word_takes_a_lock_or_releases_it():
    locks, taking, releasing = Locks(), [["SET", "l", TOKEN, "NX", "PX", "9"]], [["EVALSHA", "s", "1", "l", TOKEN]]
    for commands, has_lapsed in ((taking, True), (releasing, False)):
        locks.note_replayed("db", commands, redis.assumed_states(commands, table_for(commands)), 100)
        assert locks.has_lapsed(200) == has_lapsed


def test_a_cached_value_a_released_lock_and_one_that_the_first_run_outlived_are_no_locks():
    locks, taking = Locks(), [["SET", "l", TOKEN, "NX"]]
    assert locks.note_replayed("db", [["SET", "l", TOKEN, "EX", "9"]], {"l": holding(500)}, 100) == []
    assert locks.note_replayed("db", taking, {"l": holding(50)}, 100) == []
    assert locks.note_replayed("db", taking, {"l": holding(500)}, 100) == ["l"]
    assert locks.note_replayed("db", [["DEL", "l"]], {"l": KeyState()}, 100) == []
    assert not locks.has_lapsed(900)


def test_an_objection_holds_only_the_next_live_effect():
    task = Task()
    task.make(effect("shop/a"))
    task.rerun(objection=redis.LAPSED_LOCK)
    assert [task.make(each) for each in (effect("shop/a"), read("b"), effect("shop/c"))] == [
        "Replay",
        "Send",
        "Hold",
    ]
    assert task.review()["effects"][0]["because"] == [redis.LAPSED_LOCK]
    task.resolve("not_done")
    task.facts = {"objection": redis.LAPSED_LOCK}
    assert [task.make(each) for each in (effect("shop/a"), read("b"), effect("shop/c"))][2] == "Send"
