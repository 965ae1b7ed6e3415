"""A fake payment service for the storm's agents: a directory with one symlink per idempotency key.

The link's target names the paid step, so a payment is atomic even if the agent is killed. Paying again under the
same key has no effect. The checker detects a step that was paid under two keys.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from sidecar.storm.script import Script, receipt_of


def pay(directory: Path, key: str, script: Script, step: int) -> str:
    """Pays for a step, at most once per key, and returns the receipt."""
    with suppress(FileExistsError):
        (directory / key.replace("/", "-")).symlink_to(f"{script.nonce} {step}")
    return receipt_of(script, step)


def was_paid(directory: Path, key: str) -> bool:
    """Returns whether a payment exists under a key."""
    return (directory / key.replace("/", "-")).is_symlink()


def payments(directory: Path) -> Iterator[tuple[str, str, int]]:
    """Yields (key, nonce, step) for every payment."""
    for link in sorted(directory.iterdir()):
        nonce, step = str(link.readlink()).split()
        yield link.name, nonce, int(step)
