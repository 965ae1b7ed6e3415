"""Reports the tables that start-up code and background loops change, and those that start-up code loads."""

from __future__ import annotations

from .. import proxy, runs

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

_SAMPLES_MAX, _SAMPLE_CHARS = 30, 1000
reported: dict[tuple[str, str, str], int] = {}
"""By target, table and verb, the number of reports since the last message."""


def is_own_code() -> bool:
    """Returns whether the calling code works for no run and no request, and outside a store that is protected."""
    is_exempt = runs.IS_COMMAND or runs.in_store.get()
    return not is_exempt and runs.current() is None and runs.current_request() is None


def begin_round() -> None:
    """Has each table reported at least once more."""
    reported.update({key: min(count, _SAMPLES_MAX - 1) for key, count in [*reported.items()]})


def report(target: str, name: str, verb: str, values: Callable[[], object]) -> None:
    """Reports a use. The first writes between two messages show whether the table keeps the conversation."""
    if (count := reported.get((target, name, verb), 0)) < _SAMPLES_MAX:
        text = str(values())
        sample = text[:_SAMPLE_CHARS] + text[_SAMPLE_CHARS:][-_SAMPLE_CHARS:]
        try:  # noqa: SIM105
            proxy.notify("local", "changed", f"{target}#{name}", verb=verb, sample=sample)
        except OSError:  # the store must work without the sidecar
            pass
        reported[target, name, verb] = count + 1  # only now, or another thread could go on unreported
