"""Configuration as people type and save it gives the same result as its clean form."""

from __future__ import annotations

import subprocess
import sys
from operator import attrgetter
from pathlib import Path

import pytest

from sidecar.base.config import OPTIONS, load
from sidecar.base.config.options import env_name
from sidecar.base.config.secret_files import read_secret, read_tokens
from sidecar.base.errors import BadInput, ConfigError
from sidecar.base.net.tls import certificates
from sidecar.relay.front.auth.tokens import TokenAuthenticator, add_key
from sidecar.worker import Store

PEERS = "http://a:8473,http://b:8473,http://c:8473"
SAVED = {
    "bom": lambda text: text.encode("utf-8-sig"),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "no final line break": lambda text: text.rstrip().encode(),
}
NOT_UTF_8 = {
    "utf-16": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "utf-16 without a mark": lambda text: text.encode("utf-16-le"),
    "utf-16 big-endian": lambda text: f"\ufeff{text}".encode("utf-16-be"),
    "windows-1252": lambda text: text.encode("cp1252"),
}


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "ada"))
    monkeypatch.delenv("XDG_STATE_HOME", raising=False)
    return tmp_path / "ada"


@pytest.mark.parametrize(
    ("name", "typed", "meant"),
    [
        ("journal.retention_days", "7d", 7),
        ("journal.retention_days", "12h", 0.5),
        ("journal.retention_days", "2 weeks", 14),
        ("lease.ttl_ms", "3s", 3000),
        ("lease.ttl_ms", "1.1s", 1100),
        ("lease.ttl_ms", "3000ms", 3000),
        ("drain_s", "3000ms", 3),
        ("drain_s", "1h30m", 5400),
        ("drain_s", "1e1", 10),
        ("front.request_bytes_max", "16MB", 16_000_000),
        ("front.request_bytes_max", "16Mi", 16 << 20),
        ("journal.task_bytes_max", "1.5GiB", 3 << 29),
        ("journal.task_bytes_max", "64 kb", 64_000),
        ("log.level", "INFO", "info"),
        ("log.level", "warn", "warning"),
        ("agent.binding", "json-rpc", "JSONRPC"),
        ("agent.binding", "http+json", "HTTP+JSON"),
        ("port", '"8000"\r', 8000),
        ("insecure", " True ", True),
        ("agent.url", "127.0.0.1:9000", "http://127.0.0.1:9000"),
        ("agent.url", "agent:9000/card?v=1", "http://agent:9000/card?v=1"),
        ("agent.url", "[::1]:9000/\n", "http://[::1]:9000"),
        ("agent.endpoint", "/a2a/", "/a2a/"),
        ("public_url", "agents.example.com", "http://agents.example.com"),
        ("public_url", "agents.example.com:443", "https://agents.example.com:443"),
        ("peers", "a:8473, b:8473,http://c:8473/,", PEERS),
        ("peers", "a:8473 b:8473\nc:8473 http://a:8473", PEERS),
        ("push.allow", "10.0.0.0/8, hooks.example,", "10.0.0.0/8,hooks.example"),
        ("cluster_secret", " a secret with spaces \r\n", " a secret with spaces "),
        ("tls.ca_file", "~/ca.pem", "/home/ada/ca.pem"),
    ],
)
def test_a_value(name, typed, meant) -> None:
    assert attrgetter(name)(load({}, {"HOME": "/home/ada", env_name(name): typed})) == meant


def test_a_name_may_be_spelt_like_its_flag(tmp_path) -> None:
    (tmp_path / "a.toml").write_text('log-format = "json"')
    config = load({"config": str(tmp_path / "a.toml")}, {"DHP_SIDECAR_LOG_LEVEL": "WARN"})
    assert (config.log.level, config.log.format) == ("warning", "json")
    with pytest.raises(ConfigError, match="a second time"):
        load({}, {"DHP_SIDECAR_LOG_LEVEL": "info", "DHP_SIDECAR_LOG__LEVEL": "debug"})


def test_addresses_of_ports_with_tls_get_https() -> None:
    config = load({"tls.cert_file": "host.pem", "public_url": "a.example:8470", "pair": "a:8473,b:8473"}, {})
    assert (config.public_url, config.pair) == ("https://a.example:8470", "https://a:8473,https://b:8473")


@pytest.mark.parametrize("typed", ["-1", "-1d", "7 dayz", "d", "nan", "inf", "1,5", "1.2.3s", "9" * 5000])
def test_a_wrong_number_names_its_setting(typed) -> None:
    for row in (each for each in OPTIONS if each.type in (int, float)):
        with pytest.raises(ConfigError, match=f"^{row.env} is .*: expected "):
            load({}, {row.env: typed})


@pytest.mark.parametrize("service", ["DHP_SIDECAR", "DHP_SIDECAR_GATEWAY", "DHP_SIDECAR_CONTROL"])
def test_the_variables_of_a_kubernetes_service_are_ignored(service) -> None:
    links = {
        "PORT": "tcp://10.0.0.9:80", "SERVICE_HOST": "10.0.0.9", "SERVICE_PORT": "80", "SERVICE_PORT_A2A": "80",
        "PORT_80_TCP": "tcp://10.0.0.9:80", "PORT_80_TCP_ADDR": "10.0.0.9", "PORT_80_TCP_PORT": "80",
    }  # fmt: skip
    assert load({}, {f"{service}_{name}": value for name, value in links.items()}) == load({}, {})


@pytest.mark.parametrize("save", SAVED.values(), ids=SAVED)
def test_a_file_however_it_was_saved(tmp_path, save) -> None:
    text = """name = "café"\ncontrol-port = 9002\npeers = ["a:8473", "b:8473", "c:8473",]
[agent]\nprotocol_version = 1.0\n[push]\nallow = ["10.0.0.0/8", "hooks.example"]\n[lease]\nttl_ms = "5s"\n"""
    (tmp_path / "a.toml").write_bytes(save(text))
    clean = {"name": "café", "control_port": "9002", "peers": PEERS, "agent.protocol_version": "1.0"}
    clean |= {"push.allow": "10.0.0.0/8,hooks.example", "lease.ttl_ms": "5000"}
    from_file = load({"config": str(tmp_path / "a.toml")}, {})
    assert all(attrgetter(name)(from_file) == attrgetter(name)(load(clean, {})) for name in clean)
    (tmp_path / "secret").write_bytes(save("0123456789abcdef\n"))
    assert read_tokens(str(tmp_path / "secret")) == ["0123456789abcdef"]
    assert read_secret(str(tmp_path / "secret"), "--x") == "0123456789abcdef"


@pytest.mark.parametrize("save", NOT_UTF_8.values(), ids=NOT_UTF_8)
def test_another_encoding_is_refused_with_its_cause(tmp_path, save) -> None:
    (file := tmp_path / "file").write_bytes(save("# café\n"))
    readers = [
        lambda name: load({"config": name}, {}), lambda name: read_secret(name, "--x"), read_tokens, certificates,
        TokenAuthenticator, lambda name: add_key(name, "ann"),
    ]  # fmt: skip
    for read in readers:
        with pytest.raises(ConfigError, match="not UTF-8 text"):
            read(str(file))


@pytest.mark.parametrize(
    ("option", "typed"),
    [("journal.retention_days", typed) for typed in ("6M", "6m", "6 M", "1m15d")] + [("drain_s", "6M")],
)
def test_an_m_that_may_be_months_is_refused(option, typed) -> None:
    with pytest.raises(ConfigError, match="minutes or months"):
        load({option: typed}, {})


@pytest.mark.parametrize("typed", ["360min", "360 Minutes", "5h60m", "5H60M"])
def test_minutes_that_cannot_be_months(typed) -> None:
    assert load({"journal.retention_days": typed}, {}).journal.retention_days == 0.25


@pytest.mark.parametrize("scheme", ["sqlite", "sqlite+aiosqlite"])
def test_a_url_that_may_be_relative_or_absolute_opens_neither(home, scheme) -> None:
    both = f"/var/lib/x.db or {home.parent}/var/lib/x.db"
    with pytest.raises(ConfigError, match=both):
        load({"store.url": f"{scheme}:///var/lib/x.db"}, {})
    with pytest.raises(BadInput, match=both):
        Store("sqlite:///var/lib/x.db")
    assert not (home.parent / "var").exists()


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("sqlite:///~/j.db", "ada/j.db"),
        ("sqlite:///$HOME/j.db", "ada/j.db"),
        ("sqlite:///$XDG_STATE_HOME/dhp-sidecar/journal.db", "ada/.local/state/dhp-sidecar/journal.db"),
        ("sqlite+aiosqlite:///j.db", "j.db"),
        ("~/j.db", "ada/j.db"),
        ("./j.db", "j.db"),
        ("var/j.db", "var/j.db"),
        ("sqlite:///not-at-the-root/j.db", "not-at-the-root/j.db"),
        ("sqlite:///./var/j.db", "var/j.db"),
        ("sqlite:///{here}/var/j.db", "var/j.db"),
        ("{here}/j.sqlite", "j.sqlite"),
        ("~/.dhp", "ada/.dhp/handoffs.db"),
        ("work.d/", "work.d/handoffs.db"),
        ("state", "state/journal.db"),
    ],
)
def test_a_store(home, typed, meant) -> None:
    (home.parent / "state").mkdir()
    (home.parent / "state/journal.db").touch()
    config = load({"store.url": typed.format(here=home.parent)}, {"HOME": str(home)})
    assert config.store_shown == f"sqlite:///{home.parent / meant}"
    assert load({"store.url": config.store.url}, {}).store_shown == config.store_shown


@pytest.mark.parametrize(
    "typed", ["mysql://u:hunter2@h/d", "postgres:/h/d", "host=h password=hunter2", ":memory:", "$UNSET/j.db"]
)
def test_a_mistyped_store_is_no_path(typed) -> None:
    with pytest.raises(ConfigError) as raised:
        load({"store.url": typed}, {})
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("where", ["~/.dhp", Path("~/.dhp"), "$HOME/.dhp", "sqlite:///~/.dhp/handoffs.db"])
def test_a_workers_store_is_expanded(home, where) -> None:
    Store(where).close()
    assert (home / ".dhp/handoffs.db").is_file()
    assert [each.name for each in home.parent.iterdir()] == ["ada"]
    with pytest.raises(BadInput, match="not set"):
        Store("$UNSET/work")


def test_a_store_at_the_literal_path_still_opens(home) -> None:
    literal = home.parent / "~/.dhp/handoffs.db"
    Store(literal.parent).close()
    Store("~/.dhp").close()
    assert not home.exists()
    assert load({"store.url": "sqlite:///~/.dhp/handoffs.db"}, {"HOME": str(home)}).store_path.samefile(literal)


def test_another_package_named_bridge_is_reported(tmp_path) -> None:
    (tmp_path / "bridge.py").touch()
    command = [sys.executable, "-c", "import sidecar.worker"]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert f"bridge is hidden by another of that name, at {tmp_path / 'bridge.py'}" in ended.stderr
