"""Measures the rate of tasks with ``--encrypt-content``, relative to a sidecar without it.

    python -m benchmarks.encryption

The two sidecars take turns, each with its own SDK agent and SQLite store. A task has ten chunks. The exit status
is 1 if the median ratio is below 0.95.
"""

from __future__ import annotations

import argparse
import secrets
import sys
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import uvloop

from benchmarks.load import closed_loop, rpc_body
from sidecar.testing.processes import SidecarProcess
from tests.integration.support.stage import Stage, message

RATIO_LEAST = 0.95
CONNECTIONS = 16


async def rate(sidecar: SidecarProcess, seconds: float) -> float:
    """Returns the tasks that a sidecar completes in a second."""
    load = await closed_loop(
        sidecar.url + sidecar.rpc_path, lambda _: rpc_body("SendMessage", message("steps=10 pace=0")),
        connections=CONNECTIONS, warm_s=0.3, seconds=seconds,
    )  # fmt: skip
    if load.refused:
        raise SystemExit(f"{sidecar.url}: {load.first_refusal[:200]!r}")
    return load.rate


async def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--seconds", type=float, default=2)
    given = parser.parse_args()
    with TemporaryDirectory() as directory:
        (key := Path(directory, "key")).write_text(secrets.token_hex(32), "ascii")
        async with Stage(Path(directory)) as stage:
            sides = [
                stage.sidecar(
                    stage.agent("long"), store=f"{directory}/{encrypts}.db", encrypt_content=encrypts,
                    secret_key_file=key, log__level="warning",
                )
                for encrypts in (False, True)
            ]  # fmt: skip
            await stage.ready()
            rates = [[await rate(side, given.seconds) for side in sides] for _ in range(given.rounds)]
    ratios = [encrypted / clear for clear, encrypted in rates]
    clear, encrypted = (median(each) for each in zip(*rates, strict=True))
    print(f"{clear:.0f} tasks/s in clear, {encrypted:.0f} encrypted")
    print(f"ratio {median(ratios):.3f} ({min(ratios):.2f} to {max(ratios):.2f})")
    return int(median(ratios) < RATIO_LEAST)


if __name__ == "__main__":
    sys.exit(uvloop.run(main()))
