"""Starts test processes from fork servers that have their imports loaded; ``STAGE_FORK=0`` starts interpreters.

Starting an interpreter and importing the SDK takes over a second, a fork takes milliseconds, and a suite starts
hundreds of processes. Sidecars and agents have separate servers, so that a sidecar does not
hold an agent's imports.
"""

from __future__ import annotations

import atexit
import os
import subprocess
import sys
from functools import cache
from pathlib import Path
from typing import Any

from sidecar.testing.nursery import ForkServer
from sidecar.testing.processes import Running

ROOT = Path(__file__).resolve().parents[3]
SUPPORT = "tests.integration.support"
# What uvicorn and Starlette import only when they serve.
SERVING = (
    "uvicorn.lifespan.on",
    "uvicorn.loops.auto",
    "uvicorn.protocols.http.auto",
    "uvicorn.protocols.websockets.auto",
    "starlette.applications",
    "anyio._backends._asyncio",
    "uvloop",
    "encodings.idna",
)
SDK_AGENT = (f"{SUPPORT}.agents", *SERVING)
PRELOADED = {
    # With what a first name or time looks up.
    "sidecar.cli": (
        "sidecar.cli",
        "sidecar.main",
        "sidecar.store.sqlite.backend",
        "encodings.idna",
        "zoneinfo",
        "uvicorn.lifespan.off",
        "importlib.readers",
        "sidecar.store.sqlite.watch",
        f"{SUPPORT}.warm_sidecar",
    ),
    **{
        f"{SUPPORT}.{name}": SDK_AGENT
        for name in ("agents", "approval_agent", "chat_agent", "llm_agent", "paying_agent")
    },
    f"{SUPPORT}.caller_agent": (f"{SUPPORT}.caller_agent", *SERVING),
    f"{SUPPORT}.raw_agent": (f"{SUPPORT}.raw_scripts",),
    "tests.contract.worker.support.counter": (
        "tests.contract.worker.support.counter",
        "sidecar.store.sqlite.backend",
    ),
    "tests.chaos.turns": SDK_AGENT,
    "tests.conformance.agent": ("tests.conformance.agent", *SERVING),
}
"""The modules that are forked, each with the imports of its server."""


@cache
def server_with(imported: tuple[str, ...]) -> ForkServer:
    server = ForkServer(imported, cwd=ROOT)
    atexit.register(server.close)
    return server


def start(command: list[str], *, stdout: Any, env: dict[str, str], **more: Any) -> Running:
    """``subprocess.Popen`` for ``python -m MODULE …``, by a fork where that makes no difference."""
    module = command[2] if command[:2] == [sys.executable, "-m"] else ""
    other_path = env.get("PYTHONPATH") not in (None, str(ROOT), os.environ.get("PYTHONPATH"))
    if os.environ.get("STAGE_FORK") == "0" or module not in PRELOADED or other_path:
        return subprocess.Popen(command, stdout=stdout, env=env, **more)
    return server_with(PRELOADED[module]).popen(command, stdout=stdout, env=env, **more)
