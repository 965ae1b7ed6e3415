"""The private CA, the ``certs`` command, and the checks of the TLS options."""

from __future__ import annotations

import os
import ssl
import stat
from pathlib import Path

import pytest

from sidecar.base.config import load, validate_for_run
from sidecar.base.config.keys import KeyRing
from sidecar.base.errors import ConfigError
from sidecar.base.net.certs import Authority
from sidecar.base.net.tls import TlsFiles, client_context, server_context
from sidecar.cli import dispatch


def accepts(ca: Path, cert: Path, name: str) -> bool:
    """Returns whether a client accepts a server under a name, in a handshake without sockets."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = server_context(TlsFiles(str(cert), str(cert.with_suffix(".key")))).wrap_bio(
        up, down, server_side=True
    )
    client = client_context(TlsFiles(ca=str(ca))).wrap_bio(down, up, server_hostname=name)
    for end in (client, server):
        with pytest.raises(ssl.SSLWantReadError):
            end.do_handshake()
    try:
        client.do_handshake()
    except ssl.SSLCertVerificationError:
        return False
    return True


def certs(directory: Path, *arguments: str) -> None:
    assert dispatch(["certs", "--dir", str(directory), *arguments], {}) == 0


def test_certificates_name_their_hosts_and_share_one_ca(tmp_path: Path) -> None:
    certs(tmp_path, "A.Example., 10.0.0.1,[fd00::1],bücher.example")
    ca, first = tmp_path / "ca.pem", tmp_path / "A.Example..pem"
    made = ca.read_bytes()
    certs(tmp_path, "b", "--client", "../alice")
    assert ca.read_bytes() == made
    for name in ("a.example", "10.0.0.1", "fd00::1", "bücher.example", "localhost", "127.0.0.1"):
        assert accepts(ca, first, name), name
    assert accepts(ca, tmp_path / "b.pem", "b")
    assert not accepts(ca, first, "b")
    assert not accepts(ca, tmp_path / ".._alice.pem", "localhost"), "a client cannot pose as a host"
    assert {stat.S_IMODE(each.stat().st_mode) for each in tmp_path.glob("*.key")} == {0o600}


@pytest.mark.parametrize(
    "arguments",
    [["https://a:1"], ["a:8470"], ["a,"], ["ca"], ["a", "a"], ["--client", "x" * 65], ["--days", "99999999"]],
)
def test_a_bad_argument_writes_nothing(tmp_path: Path, arguments: list[str]) -> None:
    with pytest.raises(ConfigError):
        certs(tmp_path, *arguments)
    assert [*tmp_path.iterdir()] == []


def test_a_ca_without_its_key_is_not_replaced(tmp_path: Path) -> None:
    certs(tmp_path)
    (tmp_path / "ca.key").unlink()
    with pytest.raises(ConfigError, match=r"ca\.key"):
        certs(tmp_path)


@pytest.mark.parametrize(
    ("permitted", "valid"),
    [(["*.example.com"], ["api.example.com"]), (["10.0.0.1"], ["10.0.0.1"])],
)
def test_a_constrained_ca_signs_for_nothing_else(tmp_path: Path, permitted: list[str], valid: list[str]) -> None:
    authority, ca, cert = Authority.create("test", permitted=permitted), tmp_path / "ca.pem", tmp_path / "a.pem"
    ca.write_bytes(authority.pair.cert)
    for name in ("api.example.com", "example.org", "10.0.0.1", "10.0.0.2", "::1"):
        authority.issue("leaf", [name]).write(cert, cert.with_suffix(".key"))
        assert accepts(ca, cert, name) == (name in valid), name


def checked(directory: Path, **options: str):
    flags = {"gateway": "true", "name": "a"}
    for name, value in options.items():
        flags[name.replace("__", ".")] = str(directory / value) if name.endswith("_file") else value
    return validate_for_run(load(flags, {}))


HOST = {"tls__cert_file": "a.pem", "tls__key_file": "a.key"}


@pytest.mark.parametrize(
    ("options", "told"),
    [
        ({"tls__key_file": "a.key"}, "no certificate"),
        ({"tls__cert_file": "a.pem"}, "no private key"),
        ({"tls__cert_file": "missing"}, "cannot be read"),
        ({**HOST, "tls__key_file": "ca.key"}, "must belong"),
        ({**HOST, "tls__ca_file": "ca.key"}, "holds no certificate"),
        ({"agent__ca_file": "missing"}, "cannot be read"),
        ({**HOST, "tls__ports": "a2a,peers"}, "unknown port 'peers'"),
        ({**HOST, "tls__require_client_certs": "control"}, "--tls-client-ca-file"),
        ({**HOST, "tls__require_client_certs": "peer", "tls__ports": "a2a"}, "--tls-ports"),
        ({**HOST, "tls__client_ca_file": "ca.pem", "tls__ports": "control"}, "no effect on the a2a port"),
        ({**HOST, "auth__mode": "mtls"}, "--tls-client-ca-file"),
        ({"cluster_secret": "x"}, "at least 16"),
        ({"cluster_secret_file": "short"}, "at least 16"),
        ({"cluster_secret_file": "missing"}, "cannot be read"),
        ({"cluster_secret_fallback_file": "short"}, "no cluster secret"),
    ],
)
def test_unusable_options_are_refused_at_the_start(tmp_path: Path, options: dict[str, str], told: str) -> None:
    certs(tmp_path, "a")
    (tmp_path / "short").write_text("x\n")
    with pytest.raises(ConfigError, match=told):
        checked(tmp_path, **options)


def test_a_grpc_port_that_cannot_demand_the_certificates_stays_closed(tmp_path: Path) -> None:
    certs(tmp_path, "a")
    options = {**HOST, "tls__client_ca_file": "ca.pem"}
    assert checked(tmp_path, **options).grpc_port
    assert not checked(tmp_path, **options, tls__ports="a2a").grpc_port


def test_files_may_be_saved_by_any_editor_and_may_be_one(tmp_path: Path, monkeypatch) -> None:
    certs(tmp_path, "a")
    monkeypatch.setenv("HOME", str(tmp_path))
    for name, parts in (("both.pem", ["a.pem", "a.key"]), ("ca.pem", ["ca.pem"])):
        text = "".join((tmp_path / each).read_text() for each in parts)
        (tmp_path / name).write_text(text, "utf-8-sig", newline="\r\n")
    options = {"tls__cert_file": "both.pem", "tls__client_ca_file": "ca.pem", "host": "192.0.2.1"}
    assert not checked(Path("~"), **options).exposed, "clients need certificates"
    assert checked(Path("~"), **options, tls__require_client_certs="None").exposed
    assert checked(Path("~"), **options, tls__require_client_certs="A2A").exposed, "anyone may use the gRPC port"


def test_the_names_of_new_keys_and_certificates_are_flushed(tmp_path: Path, monkeypatch) -> None:
    listed = []
    monkeypatch.setattr(
        "sidecar.base.util.files.flush",
        lambda directory: listed.append(sorted(os.listdir(directory))),  # noqa: PTH208 - a descriptor
    )
    KeyRing([], tmp_path / "key").derive("any")
    Authority.create("ca").pair.write(tmp_path / "ca.pem", tmp_path / "ca.key")
    assert listed == [["key"], ["ca.key", "key"], ["ca.key", "ca.pem", "key"]]
