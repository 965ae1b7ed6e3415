"""Reports the tables that start-up code and background loops change."""

from __future__ import annotations

from .. import proxy, runs

reported: set[tuple[str, str, str]] = set()
"""The target, the table, and the verb of each report since the last message."""


def is_own_code() -> bool:
    """Returns whether the calling code works for no run and no request, and outside a store that is protected."""
    is_exempt = not proxy.IS_PRIVATE or runs.IS_COMMAND or runs.in_store.get()
    return not is_exempt and runs.current() is None and runs.current_request() is None


def report(target: str, name: str, verb: str) -> None:
    """Reports a write, once between two messages."""
    if (target, name, verb) not in reported:
        try:  # noqa: SIM105
            proxy.notify("local", "changed", f"{target}#{name}", verb=verb)
        except OSError:  # the store must work without the sidecar
            pass
        reported.add((target, name, verb))  # only now, or another thread could go on before the sidecar knows
