"""Every command reads paths, sizes and lists as the sidecar's options do, also when no shell has expanded them."""

from __future__ import annotations

import pytest

from sidecar import cli
from sidecar.base.errors import BadInput
from sidecar.tools.conform.command import carry_out
from sidecar.worker import Store
from sidecar.worker.mcp import command as mcp
from sidecar.worker.shipping import settings
from sidecar.worker.shipping.server import TransportServer


@pytest.fixture(params=["~", "$HOME"])
def home(request, tmp_path, monkeypatch):
    """Returns one spelling of the home directory, which is ``tmp_path``."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    return request.param


def test_backup_and_restore(home, tmp_path) -> None:
    Store(tmp_path / "old").close()
    assert cli.main(["backup", f"{home}/b", "--store", f"{home}/old"]) == 0
    assert cli.main(["restore", f"{home}/b", "--store", f"{home}/new"]) == 0
    assert cli.main(["backup", "-", "--store", f"{home}/old"]) == 2
    assert sorted(each.name for each in tmp_path.iterdir()) == ["b", "new", "old"]


def test_certificates(home, tmp_path) -> None:
    assert cli.main(["certs", "--dir", f"{home}/tls", "localhost"]) == 0
    cert, key = f"{home}/tls/localhost.pem", f"{home}/tls/localhost.key"
    given = mcp.build().parse_args(["--tls-cert-file", cert, "--token-file", f"{home}/token"])
    assert (given.tls_cert_file, given.token_file) == (f"{tmp_path}/tls/localhost.pem", f"{tmp_path}/token")
    with TransportServer(f"{home}/logs", port=0, tls_cert_file=cert, tls_key_file=key).start_background():
        assert sorted(each.name for each in tmp_path.iterdir()) == ["logs", "tls"]


def test_conform(home, capsys) -> None:
    assert carry_out([f"{home}/work", "--only", " g3,"], {}) == 0
    assert "1 passed" in capsys.readouterr().out


def test_the_variables_of_the_transport(monkeypatch) -> None:
    monkeypatch.setenv("DHP_TRANSPORT_TOKEN", "secret")
    monkeypatch.setenv("DHP_TRANSPORT_MAX_LINE_BYTES", "4MiB\r")
    assert (settings.token_of(None), settings.line_limit(None)) == ("secret", 4 << 20)
    monkeypatch.setenv("DHP_TRANSPORT_MAX_LINE_BYTES", "-1")
    with pytest.raises(BadInput, match="DHP_TRANSPORT_MAX_LINE_BYTES"):
        settings.line_limit(None)
