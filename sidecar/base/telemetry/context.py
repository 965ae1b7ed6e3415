"""Helpers for logging: lines meant for a terminal, and rate-limited reports of lasting faults."""

from __future__ import annotations

from collections.abc import Mapping

from bridge.lifecycle.chosen_ids import public_id
from bridge.lifecycle.public_ids import journals_in, with_public_ids
from sidecar.base.util.caches import BoundedDict

PLAIN: Mapping[str, object] = {"plain": True}
"""The ``extra`` of an info line that a person at a terminal should see. Other info lines are left out there."""

_PUBLIC_IDS = BoundedDict[str, str](20_000)

REPEAT_S = 60.0
CHANGES_S = 5.0
"""The minimum interval between two log lines about one problem, however often its description changes."""


def note_public_id(journal: str, named: str) -> None:
    """Has log lines and spans show the id that an agent has given a task, if any, instead of its journal's."""
    if named:
        _PUBLIC_IDS[journal] = named


def shown_id(journal: str) -> str:
    """Returns the id by which clients know a journal's task, as far as this process has learned it."""
    return _PUBLIC_IDS.get(journal) or public_id(journal)


def shown_text(text: str) -> str:
    """Returns a text with ``shown_id`` in place of each journal's id."""
    return with_public_ids(text, {journal: shown_id(journal) for journal in journals_in(text)})


class LogThrottle:
    """Decides when to log one recurring problem.

    It is logged when it starts, when it changes, periodically while it lasts, and when it ends. The caller passes
    times in seconds, from any single clock.

    Args:
        after_s: a problem that ends sooner than this is not logged.
    """

    def __init__(self, after_s: float = 0.0) -> None:
        self._after_s = after_s
        self._since: float | None = None
        self._logged_at: float | None = None
        self._last_logged = ""

    def failed(self, description: str, now: float) -> float | None:
        """Records that the problem is present, with this description.

        Returns:
            Its duration so far if a log line is due, else None.
        """
        if self._since is None:
            self._since = now
        if now - self._since < self._after_s:
            return None
        if self._logged_at is not None:
            pause = CHANGES_S if description != self._last_logged else REPEAT_S
            if now - self._logged_at < pause:
                return None
        self._logged_at, self._last_logged = now, description
        return now - self._since

    def recovered(self, now: float) -> float | None:
        """Records that the problem is absent.

        Returns:
            Its duration if it was logged, so that the caller logs the recovery; else None.
        """
        since, was_logged = self._since, self._logged_at is not None
        self._since = self._logged_at = None
        return now - since if since is not None and was_logged else None
