"""Declarations as people paste them: what each covers, what it must not cover, and what the log says."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bridge.admission import is_declared
from bridge.calls.identity import keys
from bridge.steps.kinds import command, transaction
from sidecar.base.config import load
from sidecar.base.config.declarations import declarations
from sidecar.base.errors import ConfigError
from sidecar.base.net.egress import AllowList


def options(*, attach=False, **given):
    flags = {f"record.{name}": value for name, value in given.items()} | ({"attach": "/dhp"} if attach else {})
    return load(flags, {}, () if attach else ["agent"]).record


def problems(record):
    return [item.problem for _, item in record.declared_items(every_host=True) if item.problem]


def effect_of(record, url, method="POST", tool="", route=""):
    host, _, path = url.partition("://")[2].partition("/")
    body = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": tool}} if tool else {}
    data, context = json.dumps(body).encode(), keys.CallContext(url)
    return keys.describe(route or host, method, f"/{path}", {}, data, rules=record.rules(), context=context).effect


SEND = "https://sms.example/send?to=1"
EXACT = [
    "sms.example", "sms.example:443", "SMS.Example.:443/", "*.example:443", "sms.example:443/send",
    "HTTPS://sms.example:443/send/", "https://ann:p%40ss@sms.example/send", "<https://sms.example/send>",
    "a.example sms.example", "a.example/x sms.example/send", "a.example; sms.example", "a.example ,sms.example",
    '"a.example", "sms.example"', '["a.example", "sms.example"]', "[a.example, sms.example]",
    "- a.example\n- sms.example", "sms.example # not pay.example", "\u201csms.example\u201d",
    "https://a.example/x https://sms.example/send", "/var/log sms.example:443", "sms.example @commands#npm ci",
]  # fmt: skip
NARROWER = [
    "https://sms.example/send?to=1&text=hi", "sms.example/send?to=2", "https://sms.example/send?test",
    "https://sms.example?key=k", "GET https://sms.example/send", "queue sms.example",
]  # fmt: skip


@pytest.mark.parametrize("text", EXACT + NARROWER)
def test_an_effect_is_declared_as_it_is_pasted(text):
    record = options(effects=text)
    assert (effect_of(record, SEND, "GET"), effect_of(record, "https://pay.test/send", "GET")) == ("once", "")


@pytest.mark.parametrize("option", ["repeatable", "idempotent"])
@pytest.mark.parametrize("text", EXACT)
def test_a_repeat_is_declared_as_it_is_pasted(option, text):
    record = options(**{option: text})
    assert (effect_of(record, SEND), effect_of(record, "http://pay.example/send")) == (option, "once")


@pytest.mark.parametrize("option", ["repeatable", "idempotent"])
@pytest.mark.parametrize("text", NARROWER)
def test_what_would_cover_more_than_it_says_is_reported_and_void(option, text):
    record = options(**{option: text})
    assert (effect_of(record, "https://sms.example/send?to=9"), len(problems(record))) == ("once", 1)


@pytest.mark.parametrize(
    ("text", "url", "tool", "is_covered"),
    [
        ("sms.example:443", "http://sms.example/send", "", False),
        ("sms.example:443", "https://sms.example:8443/send", "", False),
        ("sms.example:80", "http://sms.example/send", "", True),
        ("http://[::1]:8080/send", "http://[::1]:8080/send", "", True),
        ("https://bücher.example/größe", "https://xn--bcher-kva.example/gr%C3%B6%C3%9Fe", "", True),
        ("https://t.example/mcp#find", "https://t.example/mcp/", "find", True),
        ("https://t.example/mcp#find", "https://t.example/mcp", "pay", False),
        ("https://t.example/mcp#find", "https://t.example/other", "find", False),
        ("t.example/*find", "https://t.example/mcp", "find", False),
        ("t.example/v?/find", "https://t.example/v2/find", "", True),
    ],
)
def test_ports_paths_and_tools_count(text, url, tool, is_covered):
    assert (effect_of(options(repeatable=text), url, tool=tool) == "repeatable") == is_covered


def test_a_routes_address_may_have_its_default_port():
    record = options(routes="sms=https://sms.example", effects="sms.example:443/send?to=1")
    assert [effect_of(record, url, "GET", route="sms") for url in (SEND, "https://sms.example/x")] == ["once", ""]


@pytest.mark.parametrize(
    ("text", "databases"),
    [
        ("redis://cache:6379/0", "0"), ("rediss://ann:p/@ss@Cache/1?ssl=true", "1"), ("redis://cache?db=1", "1"),
        ("redis://cache", "01"), ("cache:6379", "01"), ("redis://cache:6380", ""),
    ],
)  # fmt: skip
def test_a_redis_url_covers_its_database(text, databases):
    patterns = options(repeatable=text).rules().repeatable
    assert "".join(each for each in "01" if keys.is_declared("cache:6379", f"/{each}", patterns)) == databases


@pytest.mark.parametrize(
    ("text", "name", "is_covered"),
    [
        ("mongodb://ann:secret@db/?tls=true", "db:27017", True), ("amqps://queue", "queue:5671", True),
        ("grpc://db:50051", "db:50051", True), ("file:///var/my%20notes", "/var/my notes/a", True),
        ("unix:///run/redis.sock", "/run/redis.sock", True), ("/var/a /var/b", "/var/b/c", True),
        ("/var/my notes.txt", "/var/my notes.txt", True), ("the driver asyncpg", "the driver asyncpg", True),
        ("/var/my notes.txt", "/var/my/a", False), ("npm install", "npm", False), ("grpc://db", "db:22", False),
        ("mongodb://db:27017/cache", "db:27017", False), ("mongodb://db:27017,b:27017/cache", "db:27017", False),
        ("127.0.0.1:[3-6][0-9]*", "127.0.0.1:40000", True), ("*/my notes/*", "/a/my notes/b", True),
        ("[[]::1]:27017", "[::1]:27017", True), ("/var/report #1", "/var/report/a", False),
        ("wss://chat.example/feed", "chat.example:443", False), ("/", "/a", False),
    ],
)  # fmt: skip
def test_an_unrecorded_use_is_covered_only_if_all_of_it_was_named(text, name, is_covered):
    record = options(repeatable=text)
    assert is_declared(name, record.rules().repeatable) == is_covered
    assert bool(problems(record)) == (not is_covered and not text.startswith("/var"))


@pytest.mark.parametrize("text", ["data/cache.db", "./data", "data/", "'./data'", "data/*.db", "a.example ./data"])
def test_a_relative_path_begins_in_the_agents_directory(tmp_path, monkeypatch, text):
    monkeypatch.chdir(tmp_path)
    patterns = options(repeatable=text).rules().repeatable
    assert is_declared(f"{tmp_path}/data/cache.db", patterns)
    assert not is_declared(f"{tmp_path}/old/data/cache.db", patterns)
    assert not is_declared(f"{tmp_path}/data/cache.db", options(attach=True, repeatable=text).rules().repeatable)


def test_a_host_is_not_taken_for_a_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    patterns = options(routes="shop=https://a.example", repeatable="cache,shop/search").rules().repeatable
    assert not any(is_declared(f"{tmp_path}/{each}/a", patterns) for each in ("cache", "shop/search"))


def test_attach_refuses_only_the_relative_paths_that_it_always_has():
    assert options(attach=True, repeatable="./a,'./b',c/d,sqlite:///e.db").relative_paths() == [
        "./a",
        "sqlite:///e.db",
    ]
    assert problems(options(attach=True, repeatable="'./b'")) == ["with --attach, a path must be absolute"]


@pytest.mark.parametrize(
    "text", ['@commands#echo "a b" # c; d.example', 'a.example @commands#echo "a b" # c; d.example']
)
def test_a_command_stays_whole(text):
    patterns = options(repeatable=text).rules().repeatable
    assert (command.is_declared('echo "a b" # c; d.example', patterns), "d.example" in patterns) == (True, False)


@pytest.mark.parametrize(
    "given",
    [
        {"effects": "/var/a"}, {"idempotent": "redis://cache"}, {"repeatable": "@recorded#find"},
        {"effects": "sms.example:443", "except_hosts": "*.example"}, {"idempotent": "'stdio:files'"},
    ],
)  # fmt: skip
def test_an_item_that_its_option_cannot_use_is_reported(given):
    assert len(problems(options(**given))) == 1


def test_hosts_and_databases_are_left_out_as_they_are_pasted(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    record = options(
        except_hosts="redis://:pw@cache 'https://a.example/', ::1, data/a.db, jdbc:postgresql://db/shop"
    )
    assert [*map(str, record.excepted_hosts())] == ["cache:6379", "a.example", "::1"]
    targets = (f"sql:{tmp_path}/data/a.db", "sql:db:5432/shop", "sql:db:5432/other")
    assert [record.covers(each, every_host=True) for each in targets] == [False, False, True]
    assert not transaction.is_declared(
        "sql:/b/a.db", [each for item in declarations("data/a.db") for each in item.patterns]
    )


@pytest.mark.parametrize(
    "text", ["redis://:secret@cache/0", "https://a.example/v1", "https://a.example?key=secret"]
)
def test_a_part_of_a_server_cannot_be_left_out(text):
    with pytest.raises(ConfigError, match="is not a host") as refusal:
        options(except_hosts=text).excepted_hosts()
    assert "secret" not in str(refusal.value)


@pytest.mark.parametrize(
    "text", ["https://ann:secret@a.example/x?key=secret", "amqp://ann:secret@q/v", "postgres://a:secret@db/x?p=secret",
             "https://a.example/bot12345:secretAAF3x9k2LmQ/send", "bad https://ann:secret@a.example?k=secret"]
)  # fmt: skip
def test_the_log_gets_no_secret(text):
    assert [each.shown for each in declarations(text) if "secret" in each.shown] == []


@given(st.lists(st.sampled_from([*"/.:#?@*[]'\", ;=-a1é", "://", "http", "redis", "sqlite:", "~/", "@commands#"])))
def test_no_text_is_refused(pieces):
    record = options(repeatable="a," + "".join(pieces), effects="a," + "".join(pieces))
    assert ("a" in record.rules().repeatable, all(problems(record))) == (True, True)
    assert all(isinstance(each, str) for each in record.relative_paths())


def test_other_lists_of_hosts_may_have_spaces():
    config = load({"allowed_hosts": "a.example b.example", "push.allow": "a.example 10.0.0.0/8"}, {})
    assert config.host_names[-2:] == ("a.example", "b.example")
    assert AllowList.parse(config.push.allow) == AllowList.parse("a.example,10.0.0.0/8")
