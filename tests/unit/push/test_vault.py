"""Stored webhook configurations can be decrypted only with the same secret, whatever its source."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

from sidecar.errors import ConfigError, SecretUnreadable
from sidecar.push import Vault

CONFIG = {"url": "https://x/secret-path", "token": "to-ken"}
FIRST, SECOND = "a" * 32, "b" * 40


def test_a_random_secret_is_kept_beside_the_store_for_its_owner_alone(tmp_path: Path) -> None:
    own = tmp_path / "journal.db-key"
    vault = Vault("", "", own)
    assert not own.exists(), "made when it is needed"
    sealed = vault.seal(CONFIG)
    assert "to-ken" not in sealed
    assert stat.S_IMODE(own.stat().st_mode) == 0o600
    assert [*tmp_path.iterdir()] == [own]
    assert Vault("", "", own).unseal(sealed) == CONFIG


def test_another_secret_does_not_read_it_and_the_error_says_what_to_do(tmp_path: Path) -> None:
    sealed = Vault("", "", tmp_path / "one").seal(CONFIG)
    with pytest.raises(SecretUnreadable, match="secret_key_file"):
        Vault("", "", tmp_path / "two").unseal(sealed)
    with pytest.raises(SecretUnreadable):
        Vault("", "", tmp_path / "one").unseal("nonsense")


def test_hosts_of_a_cluster_have_a_secret_in_common_already(tmp_path: Path) -> None:
    sealed = Vault("", FIRST, tmp_path / "a").seal(CONFIG)
    assert Vault("", FIRST, tmp_path / "b").unseal(sealed) == CONFIG
    assert [*tmp_path.iterdir()] == []


def test_a_secret_is_replaced_by_writing_the_new_one_before_it(tmp_path: Path) -> None:
    file = tmp_path / "secret"
    file.write_text(FIRST)
    sealed = Vault(str(file), SECOND, tmp_path / "own").seal(CONFIG)
    file.write_text(f"{SECOND}\n{FIRST}\n")
    both = Vault(str(file), "", tmp_path / "own")
    assert both.unseal(sealed) == CONFIG
    anew = both.seal(CONFIG)
    file.write_text(SECOND)
    assert Vault(str(file), "", tmp_path / "own").unseal(anew) == CONFIG


@pytest.mark.parametrize("content", [None, b"", b"short", b"\xff" * 40])
def test_a_file_without_a_secret_is_refused_at_the_start(tmp_path: Path, content: bytes | None) -> None:
    file = tmp_path / "secret"
    if content is not None:
        file.write_bytes(content)
    with pytest.raises(ConfigError):
        Vault(str(file), "", tmp_path / "own")


def test_where_nothing_can_be_kept_it_says_so(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="cannot store the encryption key"):
        Vault("", "", tmp_path / "missing" / "key").seal(CONFIG)
