"""Leaves out PyMongo's background work. Its heartbeats change nothing, and no function of the agent makes them."""

from .. import runs
from ..lazy import Any, Function
from ..patching import wrap


def patch(module: Any) -> None:
    """Covers the blocking client's threads. Under uvloop, the other client may be seen only by its monitors."""

    @wrap(module.PeriodicExecutor, "_run")
    def run(original: Function, executor: Any) -> Any:
        with runs.inside_store():
            return original(executor)
