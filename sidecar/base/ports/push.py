"""Push notifications. A *receiver* is a client's webhook.

The runtime delivers events through ``PushSender``, and the A2A bindings manage webhooks through ``PushConfigs``.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Protocol

from sidecar.base.records import (
    Caller,
    Json,
)


@dataclass(frozen=True, slots=True)
class Notification:
    """One event to deliver to a webhook.

    Attributes:
        id: stays the same across retries and owners.
        event: StreamResponse as JSON text.
        task: loads the Task as of this event, as JSON text. An A2A 0.3 webhook gets it instead of the event.
    """

    id: str
    event: bytes
    task: Callable[[], Awaitable[bytes]]


CHILD_NOT_FOUND = "its agent does not know it"
"""The problem of a cancellation whose child may not have arrived yet."""


@dataclass(frozen=True, slots=True)
class DeliveryResult:
    """The result of one delivery attempt.

    Attributes:
        problem: the human-readable reason for a failure; "" on success.
        final: the webhook responded that it is permanently gone.
        retry_after_s: the wait that its ``Retry-After`` asks for.
    """

    problem: str = ""
    final: bool = False
    retry_after_s: float = 0.0


class Sealer(Protocol):
    """Encrypts and authenticates JSON objects."""

    def seal(self, config: Json) -> str:
        """Returns the ciphertext, as text for the journal.

        Raises:
            ConfigError: there is no key, and none could be created.
        """
        ...

    def unseal(self, sealed: str) -> Json:
        """Decrypts the output of ``seal``.

        Raises:
            SecretUnreadable: it was encrypted with a key that this sidecar does not have.
        """
        ...


class PushSender(Sealer, Protocol):
    """Encrypts webhook configurations and delivers events to them."""

    async def examine(self, url: str) -> str:
        """Returns the reason why this URL is not allowed, or "" if it is."""
        ...

    async def cancel_child(self, sealed: str, task: str) -> DeliveryResult:
        """Makes one attempt to cancel a child at its encrypted address. ``task`` is "" if its id is not known."""
        ...

    async def is_child_at_work(self, sealed: str, task: str) -> bool:
        """Returns whether a child's agent shows it as queued or working. The arguments are as for a cancel."""
        ...

    async def post(self, sealed: str, notice: Notification) -> DeliveryResult:
        """Makes one delivery attempt. Never raises because of the webhook's behaviour.

        Raises:
            StoreError: the payload cannot be read from the store.
        """
        ...


class PushConfigs(Protocol):
    """The client operations on a task's webhooks (§3.1.7 to §3.1.10).

    Parameters and results are the operation's JSON objects, and errors are ``A2AFault``.
    """

    async def put(self, params: Json, caller: Caller, protocol: str) -> Json:
        """Registers a webhook for the task's future events, in the format of the given A2A version.

        Replaces a webhook with the same id. Returns the same object as ``get``.
        """
        ...

    async def get(self, params: Json, caller: Caller) -> Json:
        """Returns one webhook configuration, without its secrets."""
        ...

    async def page(self, params: Json, caller: Caller) -> Json:
        """Returns a page of webhook configurations, without their secrets."""
        ...

    async def delete(self, params: Json, caller: Caller) -> None:
        """Deletes a webhook. An unknown id is not an error."""
        ...
