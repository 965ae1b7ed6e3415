"""Option sources, their precedence, and the messages for invalid values."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Literal, get_origin

import pytest

from sidecar.base.config import OPTIONS, load, validate_for_run
from sidecar.base.config.options import Option, parse
from sidecar.base.errors import ConfigError

HOME = {"HOME": "/home/ada"}
AGENT = {"agent.url": "http://127.0.0.1:9000"}
BY_NAME = {row.name: row for row in OPTIONS}


def value_of(config: Any, name: str) -> Any:
    for part in name.split("."):
        config = getattr(config, part)
    return config


def sample(row: Option) -> tuple[str, Any]:
    """A text that fits the option and is not its default, and the value that it means."""
    if row.type is bool:
        return str(not row.default), not row.default
    if get_origin(row.type) is Literal:
        other = next(choice for choice in row.type.__args__ if choice != row.default)
        return other, other
    if row.type in (int, float):
        return str(row.default + 1), row.default + 1
    url = "https://agent.example:9000/a"
    shaped = {"url": url, "urls": f"{url},http://b:1", "store": "sqlite:///x.db", "address": "a.example:1"}
    shaped |= {"agent": f"{url}?assistant_id=one", "endpoint": "/a2a/", "webhook": url}
    text = shaped.get(row.shape, "word")
    return text, text


def refusal(flags: dict[str, str] | None = None, env: dict[str, str] | None = None) -> str:
    with pytest.raises(ConfigError) as found:
        validate_for_run(load(flags or {}, {**HOME, **(env or {})}))
    return str(found.value)


@pytest.mark.parametrize(
    "row", [row for row in OPTIONS if row.name != "config" and row.shape != "claims"], ids=lambda row: row.name
)
def test_flag_over_variable_over_file_over_default(row: Option, tmp_path: Path) -> None:
    text, value = sample(row)
    file = tmp_path / "sidecar.toml"
    quoted = text.lower() if row.type is bool else text if row.type in (int, float) else f'"{text}"'
    file.write_text(f"{row.name} = {quoted}\n" if row.in_file else "")
    env = {**HOME, "DHP_SIDECAR_CONFIG": str(file)}
    assert value_of(load({}, env), row.name) == (value if row.in_file else row.default)
    if row.type is bool:
        env[row.env] = str(row.default)
        assert value_of(load({}, env), row.name) == row.default
        assert value_of(load({row.name: text}, env), row.name) == value
        return
    third = {
        "url": "http://c.example",
        "agent": "http://c.example",
        "endpoint": "http://c.example/a2a/",
        "urls": "http://c.example,http://d.example",
        "store": "sqlite:///c.db",
        "address": "c.example:2",
        "webhook": "http://c.example/hook",
    }.get(row.shape, "third")
    third = str(row.default + 5) if row.type in (int, float) else str(row.default or third)
    env[row.env] = third
    assert value_of(load({}, env), row.name) == (row.type(third) if row.type in (int, float) else third)
    assert value_of(load({row.name: text}, env), row.name) == value


@pytest.mark.parametrize(
    ("env", "said"),
    [
        ({"DHP_SIDECAR_AGNET": "http://a:1"}, "the nearest is DHP_SIDECAR_AGENT"),
        ({"DHP_SIDECAR_LEASE_TTL_MS": "1"}, "the nearest is DHP_SIDECAR_LEASE__TTL_MS"),
        ({"DHP_SIDECAR_PORT": "84700"}, "a port from 0 to 65535"),
        ({"DHP_SIDECAR_PORT": "-1"}, "a port from 0 to 65535"),
        ({"DHP_SIDECAR_LEASE__TTL_MS": "3 sec onds"}, "a whole number of milliseconds, at least 200"),
        ({"DHP_SIDECAR_LEASE__TTL_MS": "3.5"}, "a whole number"),
        ({"DHP_SIDECAR_DRAIN_S": "nan"}, "a number of seconds, at least 0"),
        ({"DHP_SIDECAR_DRAIN_S": "inf"}, "a number of seconds"),
        ({"DHP_SIDECAR_INSECURE": "maybe"}, "true or false"),
        ({"DHP_SIDECAR_LOG__FORMAT": "xml"}, "one of auto, json, text"),
        ({"DHP_SIDECAR_STORE": "mysql://h/d"}, "sqlite:///FILE"),
        ({"DHP_SIDECAR_STORE": "sqlite:///"}, "sqlite:///FILE"),
        ({"DHP_SIDECAR_STORE": "sqlite:///a.db?mode=ro"}, "sqlite:///FILE"),
        ({"DHP_SIDECAR_STORE": "mysql://db/x"}, "sqlite:///FILE"),
        ({"DHP_SIDECAR_AGENT": "ftp://a:9000"}, "an address like http://"),
        ({"DHP_SIDECAR_AGENT": "http://user:pw@a:1"}, "without credentials"),
        ({"DHP_SIDECAR_AGENT": "http://a:port"}, "an address like http://"),
        ({"DHP_SIDECAR_NAME": "two\nlines"}, "expected text"),
        ({"DHP_SIDECAR_FRONT__REQUEST_BYTES_MAX": "16 MX"}, "16MiB is accepted"),
        ({"DHP_SIDECAR_CONFIG": "/no/such/file.toml"}, "/no/such/file.toml cannot be read"),
        ({"DHP_SIDECAR_LEASE__MARGIN_MS": "1500"}, "is too large for lease.ttl_ms"),
        ({"DHP_SIDECAR_CONTROL_PORT": "8470"}, "port and control_port are both 8470"),
        ({"DHP_SIDECAR_GRPC_PORT": "8472"}, "control_port and grpc_port are both 8472"),
        ({"DHP_SIDECAR_PUBLIC_GRPC": "http://a.example:8474"}, "HOST:PORT, without a scheme"),
        ({"DHP_SIDECAR_PUBLIC_GRPC": "a.example"}, "HOST:PORT"),
        ({"DHP_SIDECAR_PUBLIC_GRPC": "a.example:8474/x"}, "HOST:PORT"),
        ({}, "no agent is configured"),
        ({"DHP_SIDECAR_PEERS": ","}, "several separated by commas"),
        ({"DHP_SIDECAR_PEERS": "http://a:1,b:x"}, "several separated by commas"),
        ({"DHP_SIDECAR_PEERS": "http://a:1", "DHP_SIDECAR_PEER_PORT": "8470"}, "port and peer_port are both 8470"),
        (
            {"DHP_SIDECAR_PAIR": "http://a:1,http://b:1", "DHP_SIDECAR_PEER_PORT": "8470"},
            "port and peer_port are both 8470",
        ),
        ({"DHP_SIDECAR_PAIR": "http://a:1"}, "--pair needs 2 addresses but names 1"),
        ({"DHP_SIDECAR_PAIR": "http://a:1,http://a:1/"}, "--pair needs 2 addresses but names 1"),
        ({"DHP_SIDECAR_PAIR": "http://a:1,http://b:1,http://c:1"}, "--pair needs 2 addresses but names 3"),
        ({"DHP_SIDECAR_PAIR": "http://a:1,http://b:1", "DHP_SIDECAR_PEERS": "http://a:1"}, "both given"),
    ],
)
def test_invalid_values_are_explained(env: dict[str, str], said: str) -> None:
    assert said in refusal(env=env)


def test_wrong_files_are_named(tmp_path: Path) -> None:
    file = tmp_path / "sidecar.toml"
    for text, said in (
        ("takeover.atempts_max = 3", "the nearest is takeover.attempts_max"),
        ("prot = 1", "the nearest is port"),
        ("port = true", "port in "),
        ("port = 8470.5", "a port from 0"),
        ("insecure = 2", "true or false"),
        ("host = 1", "expected text"),
        ("\ufeff[auth]\r\nmod = 'jwt'\r\n", "the nearest is auth.mode"),
        ('config = "other.toml"', "config is not an option"),
        ("port = ", "is not valid TOML"),
        ("port = 1\nport = 2", "is not valid TOML"),
    ):
        file.write_text(text)
        assert said in refusal({"config": str(file)}), text


def test_sizes_may_have_units() -> None:
    row = BY_NAME["front.request_bytes_max"]
    for text, size in (("2048", 2048), ("2KiB", 2048), ("1 MiB", 1 << 20), ("3gib", 3 << 30), ("4096B", 4096)):
        assert parse(row, text, "--x") == size
    assert parse(row, 4096, "a file") == 4096


@pytest.mark.parametrize("host", ["127.0.0.1", "127.8.8.8", "localhost", "::1", "[::1]"])
def test_loopback_needs_no_insecure(host: str) -> None:
    assert validate_for_run(load({**AGENT, "host": host, "name": "a"}, HOME)).host == host


@pytest.mark.parametrize("host", ["10.0.0.1", "example.org", "fe80::1", "127.0.0.1.example.org"])
def test_other_hosts_need_authentication_or_insecure(host: str) -> None:
    flags = {**AGENT, "host": host, "name": "a"}
    assert "--insecure" in refusal({**flags, "auth.mode": "none"})
    assert validate_for_run(load(flags, HOME)).exposed, "the agent is checked when the sidecar runs"
    for more in ({"auth.mode": "none", "insecure": "true"}, {"auth.mode": "token", "auth.token_file": "keys"}):
        assert not validate_for_run(load({**flags, **more}, HOME)).exposed


def test_a_wildcard_needs_a_public_url() -> None:
    flags = {**AGENT, "host": "0.0.0.0", "insecure": "true", "name": "a"}
    assert "--public-url" in refusal(flags)
    config = validate_for_run(load({**flags, "public_url": "http://sidecar.example:8470/"}, HOME))
    assert config.public_url == "http://sidecar.example:8470"


def test_a_sidecar_is_not_its_own_agent() -> None:
    assert "own address" in refusal({"agent.url": "http://127.0.0.1:8470", "name": "a"})


PEERS = {**AGENT, "name": "a", "peers": "http://10.0.0.1:8473, http://10.0.0.2:8473,http://10.0.0.1:8473/"}
LOCAL = {**PEERS, "peers": "http://127.0.0.1:1,http://localhost:2"}
SECRET = "0123456789abcdef"


def test_peers_are_distinguished_and_listed_once() -> None:
    config = validate_for_run(load({**PEERS, "cluster_secret": SECRET}, HOME))
    assert config.peer_urls == ("http://10.0.0.1:8473", "http://10.0.0.2:8473")
    assert config.peer_host == "0.0.0.0"
    assert load({}, HOME).peer_urls == ()
    assert validate_for_run(load(LOCAL, HOME)).peer_host == "127.0.0.1"


def test_peers_on_other_machines_need_a_secret(tmp_path: Path) -> None:
    assert "no cluster secret to authenticate" in refusal(PEERS)
    assert "no cluster secret to authenticate" in refusal(
        {**AGENT, "name": "a", "pair": "http://10.0.0.1:1,http://b:1"}
    )
    assert "no cluster secret" in refusal({**LOCAL, "peer_host": "0.0.0.0"})
    assert "has 5 characters" in refusal({**LOCAL, "cluster_secret": "short"})
    file = tmp_path / "secret"
    assert "cannot be read" in refusal({**PEERS, "cluster_secret_file": str(file)})
    file.write_text(f"{SECRET}\n")
    assert validate_for_run(load({**PEERS, "cluster_secret_file": str(file)}, HOME)).cluster_secret == SECRET
    assert "given twice" in refusal(
        {**PEERS, "cluster_secret_file": str(file)}, {"DHP_SIDECAR_CLUSTER_SECRET": SECRET}
    )


def test_a_secret_is_in_no_message() -> None:
    assert SECRET not in repr(load({**PEERS, "cluster_secret": SECRET}, HOME))
    assert "\x07" not in refusal(PEERS, {"DHP_SIDECAR_CLUSTER_SECRET": "bell\x07"})
    assert "bell" not in refusal(PEERS, {"DHP_SIDECAR_CLUSTER_SECRET": "bell\x07"})


def test_a_secret_with_a_line_break_is_refused_without_being_shown() -> None:
    with pytest.raises(ConfigError, match="DHP_SIDECAR_CLUSTER_SECRET contains a line break") as refused:
        load({}, {"DHP_SIDECAR_CLUSTER_SECRET": "s3cret-s3cret\ns3cret"})
    assert "s3cret" not in str(refused.value)


# Validation of cluster options.


@pytest.mark.parametrize("kind", ["peers", "pair", "join"])
def test_a_size_that_no_peer_could_accept_is_refused(kind: str) -> None:
    name = "front.request_bytes_max"
    load({name: "65MiB"}, HOME)
    among = {kind: "http://127.0.0.1:1,http://127.0.0.1:2"}
    load({**among, name: "64MiB"}, HOME)
    assert name in (told := refusal({**among, name: "65MiB"}))
    assert "peers accept at most 67,108,864 bytes" in told


def test_the_url_of_a_chat_is_checked_and_never_shown(tmp_path: Path) -> None:
    url = "https://chat.example/services/s3cret?a=b"
    (file := tmp_path / "sidecar.toml").write_text(f'notify = "{url}"')
    for config in (load({"config": str(file)}, HOME), load({}, {**HOME, "DHP_SIDECAR_NOTIFY": f'"{url}"\r\n'})):
        assert (config.notify, "s3cret" in repr(config)) == (url, False)
    for bad in ("chat.example/s3cret", "ftp://chat.example/s3cret", "https://a:s3cret@b", "http://a:s3cret/"):
        with pytest.raises(ConfigError, match="--notify is not valid: expected an http") as refused:
            load({"notify": bad}, HOME)
        assert "s3cret" not in str(refused.value)
