"""The sidecar process, which runs beside an A2A agent and journals its tasks so that a standby can continue them.

This package does the I/O: sockets, disk and timers. The protocol's rules are pure functions in ``bridge``.
"""

from importlib.util import find_spec
from pathlib import Path

__version__ = "0.7.0"


def _check_bridge() -> None:
    """Names the cause if another ``bridge`` is found first, which would otherwise fail at some later import."""
    found = find_spec("bridge")
    places = [*(found.submodule_search_locations or ())] if found else []
    if found and not any(any(Path(each).glob("step_kinds.py*")) for each in places):
        raise ImportError(
            f"dhp-sidecar's package bridge is hidden by another of that name, at {found.origin or places[0]}: "
            "rename that one, or install dhp-sidecar in an environment of its own",
            name="bridge",
        )


_check_bridge()
