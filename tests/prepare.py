"""Installs and builds what the suites would otherwise wait for on first use (``make prepare``).

    python -m tests.prepare [images] [ci] [others]

Without arguments it prepares all three groups. Only ``images`` needs ``.ci/setup``, and CI does not use
``others``. A step that fails here is tried again by the tests that need it, which skip or fail
with the reason.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests import runtimes
from tests.applications.catalog import QUICK
from tests.container import engine
from tests.frameworks import environments
from tests.generator import deployment
from tests.integration.support import old_sdk, typescript
from tests.overlay import ROOT, overlay
from tests.published import node_suites, python_suites, pythons
from tests.published.coding_agents.catalog import AGENTS
from tests.published.coding_agents.defaults import DEFAULTS

INTEGRATION = ROOT / "tests" / "integration"
FRAMEWORKS = {pins.stem: partial(environments.python_of, pins.stem) for pins in environments.PINS.glob("*.in")}
CI = {
    "agent in Node": environments.node_modules,
    "Node drivers": partial(environments.node_modules, INTEGRATION / "local" / "node_drivers"),
    "generator's agent in Node": partial(environments.node_modules, deployment.PACKAGES),
    "Node's postgres": partial(environments.node_modules, INTEGRATION / "resume/languages/node_postgres"),
    "applications": partial(environments.install, sys.executable, "-m", "tests.applications", "--install", *QUICK),
    "SDK before 1.0": old_sdk.packages,
    "database drivers": partial(overlay, INTEGRATION / "databases" / "drivers.txt"),
    "mail server": partial(overlay, INTEGRATION / "support" / "aiosmtpd.txt"),
    "generator's redis-py": partial(overlay, deployment.HERE / "redis_py.txt"),
    "redis": FRAMEWORKS["redis"],
    "langgraph": FRAMEWORKS["langgraph"],
    "Python own with libraries": partial(pythons.with_libraries, "own"),
}
"""What the tests in ``tests/ci.txt`` need."""
OTHERS = {
    "MCP client in Node": partial(typescript.installed, INTEGRATION / "proxy" / "stdio"),
    "TypeScript example": partial(typescript.installed, typescript.EXAMPLE),
    "Node libraries": partial(environments.node_modules, INTEGRATION / "hook" / "node" / "node_libraries"),
    "Redis clients in Node": partial(environments.node_modules, INTEGRATION / "redis" / "node_clients"),
    "Node suites": partial(environments.node_modules, node_suites.PINS),
    "tutorials": partial(overlay, INTEGRATION / "tutorials" / "tutorials.txt"),
    "event loops": partial(overlay, INTEGRATION / "databases" / "loops.txt"),
    "gunicorn": partial(overlay, INTEGRATION / "workers" / "gunicorn.txt"),
    "lowest SDK": partial(overlay, INTEGRATION / "compat" / "lowest_sdk.txt"),
    "native stores": partial(overlay, INTEGRATION / "gate" / "native_stores.txt"),
    "coding agents": partial(environments.python_of, "coding_agents", pythons.PINS),
    **FRAMEWORKS,
    **{f"Node {major}": partial(runtimes.node, major) for major in runtimes.NODE_MAJORS},
    **{f"Python {name} with libraries": partial(pythons.with_libraries, name) for name in pythons.VERSIONS},
    **{f"suite of {name}": partial(python_suites.library_command, name) for name in python_suites.LIBRARIES},
    **{f"coding agent {name}": agent.install for name, agent in (AGENTS | DEFAULTS).items()},
}
GROUPS = {"images": {"images": lambda: engine.find().build()}, "ci": CI, "others": OTHERS}


def prepare(name: str, step: Callable[[], object]) -> None:
    began = time.monotonic()
    try:
        step()
        outcome = f"ready after {time.monotonic() - began:.0f} s"
    except (Exception, pytest.skip.Exception) as error:  # noqa: BLE001 - the tests report it
        outcome = f"not available: {str(error)[-200:]}"
    sys.stdout.write(f"prepare: {name}: {outcome}\n")


if __name__ == "__main__":
    groups = sys.argv[1:]
    if unknown := set(groups) - set(GROUPS):
        sys.exit(f"no such group: {', '.join(sorted(unknown))}; there are {', '.join(GROUPS)}")
    steps = {name: step for group in groups or GROUPS for name, step in GROUPS[group].items()}
    with ThreadPoolExecutor(5) as pool:  # most of them wait for downloads
        pool.map(prepare, steps, steps.values())
