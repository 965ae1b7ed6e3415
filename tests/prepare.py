"""Installs and builds what the suites would otherwise wait for on first use (``make prepare``).

CI runs this beside the lint and the quick suites. A step that fails here is tried again by the tests that need it,
which then skip or fail with the reason.
"""

from __future__ import annotations

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests import runtimes
from tests.container import engine
from tests.frameworks import environments
from tests.integration.support import old_sdk, typescript
from tests.overlay import ROOT, overlay
from tests.published import gemini, node_suites, python_suites, pythons

INTEGRATION = ROOT / "tests" / "integration"
STEPS = {
    "images": lambda: engine.find().build(),
    "MCP client in Node": partial(typescript.installed, INTEGRATION / "proxy" / "stdio"),
    "TypeScript example": partial(typescript.installed, typescript.EXAMPLE),
    "agent in Node": environments.node_modules,
    **{f"Node {major}": partial(runtimes.node, major) for major in runtimes.NODE_MAJORS},
    **{f"Python {version}": partial(runtimes.python, version) for version in runtimes.PYTHON_VERSIONS},
    "Node libraries": partial(environments.node_modules, INTEGRATION / "hook" / "node" / "node_libraries"),
    "Node suites": partial(environments.node_modules, node_suites.PINS),
    **{f"libraries of Python {each}": partial(pythons.with_libraries, each) for each in pythons.VERSIONS},
    **{f"suite of {each}": partial(python_suites.library_command, each) for each in python_suites.LIBRARIES},
    "coding agents": partial(environments.python_of, "coding_agents", pythons.PINS),
    "Gemini CLI": partial(environments.node_modules, gemini.PINS),
    "SDK before 1.0": old_sdk.packages,
    "lowest SDK": partial(overlay, INTEGRATION / "compat" / "lowest_sdk.txt"),
    **{pins.stem: partial(environments.python_of, pins.stem) for pins in sorted(environments.PINS.glob("*.in"))},
}


def prepare(name: str) -> None:
    began = time.monotonic()
    try:
        STEPS[name]()
        outcome = f"ready after {time.monotonic() - began:.0f} s"
    except (Exception, pytest.skip.Exception) as error:  # noqa: BLE001 - the tests report it
        outcome = f"not available: {str(error)[-200:]}"
    sys.stdout.write(f"prepare: {name}: {outcome}\n")


if __name__ == "__main__":
    with ThreadPoolExecutor(5) as pool:  # most of them wait for downloads
        pool.map(prepare, STEPS)
