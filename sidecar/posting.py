"""What the runtime and whoever posts to a client's receivers hand to each other, and what a front may ask of both.

Protocols and plain records, as in ``ports``: nothing here does anything.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Protocol

from sidecar.records import Caller, Json


@dataclass(frozen=True, slots=True)
class Notice:
    """One event on its way to a receiver.

    Attributes:
        id: the same however often it is posted, and whoever posts it.
        event: StreamResponse as JSON text.
        task: finds the Task as it stood after the event, as JSON text: a receiver of A2A 0.3 is told that instead.
    """

    id: str
    event: bytes
    task: Callable[[], Awaitable[bytes]]


@dataclass(frozen=True, slots=True)
class Posted:
    """What became of a notice.

    Attributes:
        problem: why it was not taken, for people; "" where it was.
        final: the receiver says that it will never take one again.
    """

    problem: str = ""
    final: bool = False


class Courier(Protocol):
    """Keeps what clients say of their receivers secret, and posts to them."""

    async def examine(self, url: str) -> str:
        """Why nothing may be posted there, for people; "" where it may."""
        ...

    def seal(self, config: Json) -> str:
        """A receiver's configuration, encrypted: as it stands in a journal.

        Raises:
            ConfigError: there is no key, and none could be made.
        """
        ...

    def unseal(self, sealed: str) -> Json:
        """The same, readable again.

        Raises:
            SecretUnreadable: it was encrypted with a key that is not here.
        """
        ...

    async def post(self, sealed: str, notice: Notice) -> Posted:
        """Post a notice once. Never raises for anything that a receiver does.

        Raises:
            StoreError: what the receiver is to be told cannot be read.
        """
        ...


class Receivers(Protocol):
    """What clients may do with the receivers of a task (§3.1.7 to §3.1.10).

    Parameters are those of the operation, results their JSON objects. Refusals are ``A2AFault``. Headers are
    those of the call, for an agent that has receivers from before the sidecar.
    """

    async def put(self, params: Json, caller: Caller, headers: Mapping[str, str], protocol: str) -> Json:
        """Post the task's events from now on, as this version of A2A has it; one of the same id is replaced.

        Answered like ``get``.
        """
        ...

    async def get(self, params: Json, caller: Caller, headers: Mapping[str, str]) -> Json:
        """One of them, without its secrets."""
        ...

    async def page(self, params: Json, caller: Caller, headers: Mapping[str, str]) -> Json:
        """Several of them, without their secrets."""
        ...

    async def delete(self, params: Json, caller: Caller, headers: Mapping[str, str]) -> None:
        """Post nothing more to one of them; none of that id is as good."""
        ...
