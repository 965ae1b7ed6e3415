"""The ``dhp-sidecar tasks --untold`` command, which lists undelivered push notifications.

A failing webhook blocks nothing and is eventually abandoned, so an operator would not otherwise notice it. The
task's journal keeps only the last failure reason.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Protocol

from bridge.errors import BridgeError
from bridge.handoff import Handoff
from bridge.journal import Entry
from bridge.push import Outbox, Receiver
from sidecar.ops.inspect import OK, Screen
from sidecar.ops.timeline import paint, visible


class Shelf(Protocol):
    """Read-only access to the journals of tasks with push notification receivers."""

    def told(self) -> Iterable[str]:
        """Returns the ids of all tasks that have or had a push notification receiver."""
        ...

    def entries(self, task: str) -> Sequence[Entry]:
        """Returns a task's whole journal.

        Raises:
            BrokenChain: a stored row is not a valid entry.
        """
        ...


def untold(shelf: Shelf, screen: Screen) -> int:
    """Lists every receiver that has undelivered events, with the reason."""
    found = 0
    for task in shelf.told():
        try:
            outbox = Handoff.fold(task, shelf.entries(task)).push or Outbox()
        except BridgeError as error:
            screen.line(f"{task}  cannot be read, see `dhp-sidecar verify`: {error}")
            continue
        for receiver in outbox.receivers.values():
            if receiver.after < outbox.shown:
                found += 1
                _write(screen, task, receiver, outbox)
    if not found and not screen.json:
        screen.line("no undelivered notifications")
    return OK


def _write(screen: Screen, task: str, receiver: Receiver, outbox: Outbox) -> None:
    waits = receiver in outbox.owed
    if screen.json:
        screen.object(
            {
                "task": task,
                "receiver": receiver.id,
                "host": receiver.host,
                "after": receiver.after,
                "shown": outbox.shown,
                "given_up": not waits,
                "reason": receiver.lost or None,
            }
        )
        return
    word = paint("waits   ", "33", on=screen.colour) if waits else paint("given up", "31", on=screen.colour)
    why = f": {visible(receiver.lost)}" if receiver.lost else ""
    has = f"has received events up to {receiver.after} of {outbox.shown}"
    screen.line(f"{task}  {word}  {visible(receiver.host, 40)} ({visible(receiver.id, 40)}) {has}{why}")
