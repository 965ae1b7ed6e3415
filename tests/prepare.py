"""Installs and builds what the suites would otherwise wait for on first use (``make prepare``).

    python -m tests.prepare [--due] [images] [packages] [matrix]

Without arguments it prepares all three groups. Only ``images`` needs ``.ci/setup``, and only ``make test-all``
uses ``matrix``. A step that fails here is tried again by the tests that need it, which then skip or fail with the
reason. ``--due`` leaves out what only the heavy suites need whose paths have not changed.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests import runtimes, suites
from tests.container import engine
from tests.frameworks import environments
from tests.generator import deployment
from tests.integration.support import old_sdk, typescript
from tests.overlay import ROOT, overlay
from tests.published import node_suites, python_suites, pythons
from tests.published.coding_agents.catalog import AGENTS
from tests.published.coding_agents.defaults import DEFAULTS

INTEGRATION = ROOT / "tests" / "integration"
FRAMEWORKS_IN_CI = (
    "langgraph",
    "langgraph_server",
    "model_clients",
    "openai_agents",
    "dhp_protocol",
    "old_lasting",
)
FRAMEWORKS = {pins.stem: partial(environments.python_of, pins.stem) for pins in environments.PINS.glob("*.in")}
SUITES = {each: partial(python_suites.library_command, each) for each in python_suites.LIBRARIES}
PACKAGES = {
    "integration": {
        "MCP client in Node": partial(typescript.installed, INTEGRATION / "proxy" / "stdio"),
        "SDK before 1.0": old_sdk.packages,
        "database drivers": partial(overlay, INTEGRATION / "databases" / "drivers.txt"),
        "Node drivers": partial(environments.node_modules, INTEGRATION / "local" / "node_drivers"),
        "mail server": partial(overlay, INTEGRATION / "support" / "aiosmtpd.txt"),
        "agent in Node": environments.node_modules,
        "Node libraries": partial(environments.node_modules, INTEGRATION / "hook" / "node" / "node_libraries"),
        **{f"Node {major}": partial(runtimes.node, major) for major in runtimes.NODE_MAJORS},
    },
    "recording": {
        "tutorials": partial(overlay, INTEGRATION / "tutorials" / "tutorials.txt"),
        "Redis clients": FRAMEWORKS["redis"],
        "Redis clients in Node": partial(environments.node_modules, INTEGRATION / "redis" / "node_clients"),
        "Node's postgres": partial(environments.node_modules, INTEGRATION / "resume/languages/node_postgres"),
        "event loops": partial(overlay, INTEGRATION / "databases" / "loops.txt"),
    },
    "services": {
        "TypeScript example": partial(typescript.installed, typescript.EXAMPLE),
        "gunicorn": partial(overlay, INTEGRATION / "workers" / "gunicorn.txt"),
        "lowest SDK": partial(overlay, INTEGRATION / "compat" / "lowest_sdk.txt"),
    },
    "generator": {
        "generator's agent in Node": partial(environments.node_modules, deployment.PACKAGES),
        "generator's redis-py": partial(overlay, deployment.HERE / "redis_py.txt"),
    },
    "frameworks": {name: FRAMEWORKS[name] for name in FRAMEWORKS_IN_CI},
    "published": {
        "Node suites": partial(environments.node_modules, node_suites.PINS),
        **{f"Python {each} with libraries": partial(pythons.with_libraries, each) for each in pythons.VERSIONS},
        **{f"suite of {each}": SUITES[each] for each in python_suites.LIBRARIES_IN_CI},
        "coding agents": partial(environments.python_of, "coding_agents", pythons.PINS),
        "Codex": AGENTS["codex"].install,
    },
}
"""The steps by the first suite that needs them."""
GROUPS = {
    "images": {"images": lambda: engine.find().build()},
    "packages": {name: step for steps in PACKAGES.values() for name, step in steps.items()},
    "matrix": {
        **{name: step for name, step in FRAMEWORKS.items() if name not in FRAMEWORKS_IN_CI},
        **{f"suite of {name}": step for name, step in SUITES.items() if name not in python_suites.LIBRARIES_IN_CI},
        **{f"coding agent {name}": each.install for name, each in (AGENTS | DEFAULTS).items()},
        "native stores": partial(overlay, INTEGRATION / "gate" / "native_stores.txt"),
    },
}


def prepare(name: str, step: Callable[[], object]) -> None:
    began = time.monotonic()
    try:
        step()
        outcome = f"ready after {time.monotonic() - began:.0f} s"
    except (Exception, pytest.skip.Exception) as error:  # noqa: BLE001 - the tests report it
        outcome = f"not available: {str(error)[-200:]}"
    sys.stdout.write(f"prepare: {name}: {outcome}\n")


if __name__ == "__main__":
    groups = [each for each in sys.argv[1:] if each != "--due"]
    if unknown := set(groups) - set(GROUPS):
        sys.exit(f"no such group: {', '.join(sorted(unknown))}; there are {', '.join(GROUPS)}")
    by_suite = {**PACKAGES, "container": GROUPS["images"]}
    idle = [each.name for each in suites.SUITES if "--due" in sys.argv and not each.is_due]
    needless = {name for each in idle for name in by_suite.get(each, ())}
    steps = {
        name: step for group in groups or GROUPS for name, step in GROUPS[group].items() if name not in needless
    }
    with ThreadPoolExecutor(5) as pool:  # most of them wait for downloads
        pool.map(prepare, steps, steps.values())
