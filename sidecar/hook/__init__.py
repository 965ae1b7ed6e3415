"""The hook that a keeper loads into Python and Node agents.

It carries each run's token from the sidecar's message to the agent's outgoing calls, and reports the ids and clock
readings in them. ``python/`` and ``node/`` run in the agent's process, so they import nothing of ours.
``relay.py`` is the process through which they start an MCP server over stdio, and ``commands`` the one
through which they start any other program. ``jvm/`` is no such hook: it only leads a JVM's calls to the proxy.
"""

from __future__ import annotations

import hmac
import json
import os
import sys
from collections.abc import Mapping
from functools import cache
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from typing import Any

_HERE = Path(__file__).absolute().parent
STAND_IN = _HERE / "commands" / "__main__.py"
SCRIPT_RUNNER = _HERE / "commands" / "run-script"
JAR = _HERE / "jvm" / "recording.jar"


def environment(env: Mapping[str, str], python: str = sys.executable) -> dict[str, str]:
    """Returns the variables that load the hook, with the user's values in ``env`` kept after ours.

    The hook does nothing unless ``DHP_PROXY`` is set too.
    """
    directory = str(_HERE / "python")
    paths = env["PYTHONPATH"].split(os.pathsep) if env.get("PYTHONPATH") else []
    require = f"--require {json.dumps(str(_HERE / 'node' / 'hook.cjs'), ensure_ascii=False)}"
    options = env.get("NODE_OPTIONS", "")
    return {
        "PYTHONPATH": os.pathsep.join([directory, *(each for each in paths if each != directory)]),
        "NODE_OPTIONS": options if require in options else f"{require} {options}".rstrip(),
        "DHP_RELAY_PYTHON": python,
    }


def hash_seed(env: Mapping[str, str], key: bytes) -> dict[str, str]:
    """Returns the variables that give each start of a Python agent the same order of sets, unless the user has.

    The seed is as secret as the key. The hook removes both variables, so that tool commands see neither.
    """
    if "PYTHONHASHSEED" in env:
        return {}
    seed = 1 + int.from_bytes(hmac.digest(key, b"hash seed", "sha256")) % (2**32 - 1)  # 0 means no seed
    return {"PYTHONHASHSEED": str(seed), "DHP_HOOK_SEED": "1"}


def parse_sql(text: str, *, is_postgres: bool) -> dict[str, Any]:
    """Returns what a text does, for the Node hook. So both hooks read SQL by the same rules."""
    found = _sql().parse(text, is_postgres)
    derived = {"words": sorted(found.words), "makes_temporary": found.makes_temporary, "empties": found.empties}
    return {**found._asdict(), **derived, "is_query": found.is_query}


@cache
def _sql() -> Any:
    """Loads that module without its package, which belongs in the agent's process."""
    spec = spec_from_file_location("_dhp_sql", _HERE / "python" / "_dhp_hook" / "database" / "sql.py")
    assert spec is not None
    assert spec.loader is not None
    spec.loader.exec_module(module := module_from_spec(spec))
    return module
