"""Stored webhook configurations can be decrypted only with the same secret, whatever its source."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

from sidecar.base.config import load, validate_for_run
from sidecar.base.config.keys import KeyRing
from sidecar.base.errors import SecretUnreadable
from sidecar.relay.push import Vault

CONFIG = {"url": "https://x/secret-path", "token": "to-ken"}
FIRST, SECOND, THIRD = "a" * 32, "b" * 40, "c" * 32
PEERS = "http://127.0.0.1:1"


@pytest.fixture
def ring(tmp_path: Path):
    """Builds the ring of a sidecar as ``run`` does. The values of ``*_file`` options are the files' contents."""

    def build(own: str | None = "journal.db-key", **options: str) -> KeyRing:
        flags = {"gateway": "true", "name": "a"}
        for name, value in options.items():
            if name.endswith("_file"):
                (tmp_path / name).write_bytes(value.encode())
            flags[name] = str(tmp_path / name) if name.endswith("_file") else value
        return KeyRing.from_config(validate_for_run(load(flags, {})), tmp_path / own if own else None)

    return build


def test_a_random_secret_is_stored_beside_the_store_for_its_owner_only(ring, tmp_path: Path) -> None:
    own, vault = tmp_path / "journal.db-key", Vault(ring())
    assert not own.exists(), "made when it is needed"
    sealed = vault.seal(CONFIG)
    assert "to-ken" not in sealed
    assert stat.S_IMODE(own.stat().st_mode) == 0o600
    assert [*tmp_path.iterdir()] == [own]
    assert Vault(ring()).unseal(sealed) == CONFIG


def test_another_secret_cannot_read_it_and_the_error_gives_a_hint(ring) -> None:
    sealed = Vault(ring("one")).seal(CONFIG)
    with pytest.raises(SecretUnreadable, match="secret_key_file"):
        Vault(ring("two")).unseal(sealed)
    with pytest.raises(SecretUnreadable):
        Vault(ring("one")).unseal("nonsense")


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({"secret_key_file": FIRST}, {"secret_key_file": f"{SECOND}\n{FIRST}\n"}),
        ({"secret_key_file": f"\ufeff{FIRST}\r\n"}, {"secret_key_file": f"\ufeff{SECOND} \r\n\r\n{FIRST}"}),
        ({}, {"secret_key_file": SECOND}),
        ({}, {"cluster_secret_file": SECOND, "peers": PEERS}),
        ({"cluster_secret": FIRST}, {"cluster_secret": FIRST, "secret_key_file": SECOND}),
        ({"cluster_secret": FIRST}, {"cluster_secret": SECOND, "cluster_secret_fallback_file": f"x\n{FIRST}"}),
        ({"cluster_secret": FIRST[:16]}, {"cluster_secret": THIRD, "secret_key_file": f"{SECOND}\n{FIRST[:16]}"}),
    ],
)
def test_values_sealed_by_an_old_key_open_after_a_rotation(ring, before, after) -> None:
    old = ring(**before)
    sealed, [fingerprint_key, *_] = Vault(old).seal(CONFIG), old.derive("fingerprints")
    new = ring(**after)
    assert Vault(new).unseal(sealed) == CONFIG
    assert fingerprint_key in new.derive("fingerprints")[1:]
    assert Vault(ring(None, secret_key_file=SECOND)).unseal(Vault(new).seal(CONFIG)) == CONFIG


def test_purposes_share_no_key(ring) -> None:
    keys = ring(secret_key_file=f"{FIRST}\n{SECOND}")
    assert len({*keys.derive("one"), *keys.derive("two")}) == 4


def test_without_peers_the_cluster_secrets_file_does_not_replace_the_stores_key(ring) -> None:
    sealed = Vault(ring(cluster_secret_file=FIRST)).seal(CONFIG)
    assert Vault(ring()).unseal(sealed) == CONFIG
