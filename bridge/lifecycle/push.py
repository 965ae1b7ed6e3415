"""The push notification state of a task: its receivers, their progress, and the pending deliveries.

A *receiver* is one push notification configuration: a webhook to which every event is posted in order. Receivers
and their progress are journaled, so a new owner continues where the last one stopped. A ``pushed`` entry means
that no delivery is pending, and a ``push`` entry that one may be; this lets the sweep, which sees only entry
kinds, find a finished task whose last event is undelivered. A receiver that keeps failing is given up. The
cancellation of a task's children is due after its end in the same way.

The webhook's URL and credentials are encrypted in ``sealed`` and are opaque to this module.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import IntEnum
from typing import Final

from bridge.entries import PushBody
from bridge.journal import TERMINAL, Draft, Kind
from bridge.jsontext import write

PUSHES: Final = (Kind.PUSH, Kind.PUSHED)

SHOWN: Final[frozenset[Kind]] = frozenset({Kind.EVENT, *TERMINAL} - {Kind.REPLY, Kind.EXPIRED})
"""Entry kinds that carry a task event. A ``reply`` is a plain message, so it has no task to report on."""

_RESTING_KINDS: Final = (SHOWN - {Kind.EVENT}) | {Kind.SUSPENDED, Kind.REVIEW}
_STOPS_CHILDREN: Final = (Kind.FAILED, Kind.CANCELED, Kind.REJECTED)


class DeliveryStatus(IntEnum):
    """The delivery status of a task's push notifications, derived from entry kinds alone."""

    NO_RECEIVERS = 0  # the task never had a receiver
    DELIVERED = 1
    PENDING = 2  # a delivery may be pending


def next_delivery_status(before: DeliveryStatus, kind: Kind) -> DeliveryStatus:
    """Returns the delivery status after one more entry.

    While a task runs, its owner delivers the events. Once it ends or waits, some may still be pending.
    """
    if kind in PUSHES:
        return DeliveryStatus.PENDING if kind is Kind.PUSH else DeliveryStatus.DELIVERED
    return DeliveryStatus.PENDING if before and kind in _RESTING_KINDS else before


@dataclass(frozen=True, slots=True)
class Receiver:
    """A webhook to which a task's events are posted.

    Attributes:
        id: the configuration's id, as clients know it.
        host: the webhook's host, for display.
        sealed: the client's whole configuration, encrypted.
        after: journal position of the last delivered event, or of the registration before the first delivery.
        lost: the reason why delivery was given up; "" while it continues.
        final: delivery is not retried even when the task ends.
    """

    id: str
    host: str
    sealed: str
    after: int
    lost: str = ""
    final: bool = False


@dataclass(frozen=True, slots=True)
class Outbox:
    """The receivers of one task.

    Attributes:
        standing: the delivery status.
        receivers: receivers by id, the most recently set last.
        shown: position of the newest event since the first receiver was set; 0 if there is none.
        has_children: it has child tasks that are to be canceled if it fails or is canceled.
        cancels_children: that has happened, and they have not been canceled yet.
    """

    standing: DeliveryStatus = DeliveryStatus.NO_RECEIVERS
    receivers: Mapping[str, Receiver] = field(default_factory=dict)
    shown: int = 0
    has_ended: bool = False
    has_children: bool = False
    cancels_children: bool = False

    @property
    def is_pending(self) -> bool:
        """Whether anything is left to send."""
        return self.cancels_children or bool(self.pending_receivers)

    @property
    def pending_receivers(self) -> list[Receiver]:
        """The receivers with pending events. Once the task ends, abandoned ones are retried unless ``final``."""
        return [
            each
            for each in self.receivers.values()
            if each.after < self.shown and (not each.lost or (self.has_ended and not each.final))
        ]

    def takes(self, body: PushBody, maximum: int) -> bool:
        """Returns whether a change keeps the number of receivers within ``maximum``."""
        config = body.get("set")
        return config is None or config["id"] in self.receivers or len(self.receivers) < maximum

    def is_applied(self, body: PushBody) -> bool:
        """Returns whether a client's change (``setting`` or ``deletion``) is already in effect."""
        if "set" in body:
            existing = self.receivers.get(body["set"]["id"])
            return existing is not None and existing.sealed == body["set"]["sealed"]
        return body["deleted"] not in self.receivers

    def after_entry(self, seq: int, kind: Kind, *, has_notice: bool = False) -> Outbox:
        """Returns the outbox after an entry other than ``push`` or ``pushed``. A review's notice is an event."""
        is_shown = has_notice or kind in SHOWN
        if not is_shown and kind not in _RESTING_KINDS:
            return self
        return Outbox(
            next_delivery_status(self.standing, kind),
            self.receivers,
            seq if is_shown else self.shown,
            self.has_ended or kind in TERMINAL,
            self.has_children,
            self.has_children and kind in _STOPS_CHILDREN,
        )

    def after_push_entry(self, seq: int, kind: Kind, body: PushBody) -> Outbox:
        """Returns the outbox after a ``push`` or ``pushed`` entry.

        Raises:
            KeyError, TypeError, ValueError: the body is malformed.
        """
        receivers, standing = dict(self.receivers), next_delivery_status(self.standing, kind)
        if "children" in body:
            return replace(self, standing=standing, has_children=body["children"] is True, cancels_children=False)
        if "set" in body:
            config = body["set"]
            before = receivers.pop(config["id"], None)
            # A receiver that is set again keeps its position, even if it had been given up.
            after = before.after if before else seq
            receivers[config["id"]] = Receiver(config["id"], config["host"], config["sealed"], after)
        elif "deleted" in body:
            receivers.pop(body["deleted"], None)
        elif body.get("forgotten") is True:
            receivers.clear()
        elif "id" in body and (receiver := receivers.get(body["id"])):
            lost, final = str(body.get("lost", "")), body.get("final") is True
            receivers[receiver.id] = replace(
                receiver, after=int(body.get("after", receiver.after)), lost=lost, final=final
            )
        return replace(self, standing=standing, receivers=receivers)

    def draft(self, seq: int, body: PushBody) -> Draft:
        """Returns the entry for a change: ``push`` if deliveries are pending after it, else ``pushed``.

        ``seq`` is the position that the entry will have.
        """
        after = self.after_push_entry(seq, Kind.PUSH, body)
        return Draft(Kind.PUSH if after.is_pending else Kind.PUSHED, write(body))


def setting(id_: str, host: str, sealed: str) -> PushBody:
    """Returns the entry body that adds a receiver or replaces the one with this id."""
    return {"set": {"id": id_, "host": host, "sealed": sealed}}


def with_default_id(change: PushBody, id_: str) -> PushBody:
    """Returns a ``setting`` body with ``id_`` filled in if the client gave no id."""
    return {"set": {**change["set"], "id": change["set"]["id"] or id_}}


def deletion(id_: str) -> PushBody:
    """Returns the entry body that removes a receiver."""
    return {"deleted": id_}


def delivery(id_: str, after: int) -> PushBody:
    """Returns the entry body that records delivery to a receiver up to position ``after``."""
    return {"id": id_, "after": after}


def loss(id_: str, reason: str, *, final: bool) -> PushBody:
    """Returns the entry body that gives up delivery to a receiver.

    Unless it is ``final``, delivery is tried again when the task ends.
    """
    return {"id": id_, "lost": reason, "final": final}
