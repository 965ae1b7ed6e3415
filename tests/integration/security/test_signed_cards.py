"""Both SDKs verify the cards that a sidecar signs, and unusable keys prevent startup."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    KeySerializationEncryption,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

from sidecar.base.config import FrontOptions
from sidecar.relay.front.signing import signatures_of
from tests.conformance import keys
from tests.integration.support.agent_card import NEW, OLD
from tests.integration.support.old_sdk import environment, packages
from tests.integration.support.stage import SidecarProcess, Stage

READER = Path(__file__).parents[1] / "support" / "card_reader.py"
CARD = "/.well-known/agent-card.json"


def write_key_pair(key: PrivateKeyTypes, file: Path, secrecy: KeySerializationEncryption | None = None) -> Path:
    """Write a key as an operator would have it, and its public one beside it."""
    file.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, secrecy or NoEncryption()))
    public = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    file.with_suffix(".pub").write_bytes(public)
    return file


async def read(sidecar: SidecarProcess, *pairs: Path, old: bool) -> list[str]:
    """What a client of the new or the old SDK says that verifies the card with each of these keys."""
    public = [each.with_suffix(".pub") for each in pairs]
    command = [sys.executable, READER, sidecar.url, packages(), *public]
    env = environment() if old else dict(os.environ)
    done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, check=False, env=env)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


async def test_clients_of_both_versions_accept_a_card_that_the_sidecar_signed(
    stage: Stage, tmp_path: Path
) -> None:
    key, other = (
        write_key_pair(ec.generate_private_key(ec.SECP256R1()), tmp_path / name) for name in ("ours.pem", "no.pem")
    )
    agent = stage.agent("long", "--offer", f"{NEW},{OLD}")
    sidecar = stage.sidecar(agent, front__card_key_file=key)
    await stage.ready()
    for old in (False, True):
        accepted, refused = await read(sidecar, key, other, old=old)
        assert accepted == "test long ours"
        assert "No valid signature found" in refused
    etag = (await stage.web.get(sidecar.url + CARD)).headers["etag"]
    sidecar.kill()
    await stage.restart(sidecar)
    again = await stage.web.get(sidecar.url + CARD, headers={"If-None-Match": etag})
    assert again.status_code == 304, "the same card has the same signature"
    assert "PRIVATE KEY" not in "".join(sidecar.lines())


def test_empty_fields_are_signed_as_the_specification_requires(tmp_path: Path) -> None:
    card = {
        "capabilities": {"streaming": False, "extensions": []}, "description": "", "skills": [{"tags": []}],
        "securityRequirements": [{"schemes": {"token": {}}}],
    }  # fmt: skip
    assert keys.canonical(card) == (
        '{"capabilities":{"streaming":false},"description":"",'
        '"securityRequirements":[{"schemes":{"token":{}}}],"skills":[{"tags":[]}]}'
    )
    sign = signatures_of(FrontOptions(card_key_file=str(keys.make(tmp_path) / keys.PRIVATE))).sign
    assert sign is not None
    assert [keys.fits(each, card, tmp_path / keys.PUBLIC) for each in sign(card)] == [False, True]
