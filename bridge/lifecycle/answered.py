"""The typed records that journals store as ``answered`` entries.

``answered`` is the one kind that every release accepts in every state and that changes none, so it carries all the
records that need no transition. Only ``ResponseSent`` and ``InputRefused`` put a message's id into
``messageId``. The others put a fixed tag there, which older releases require. A client may choose such a tag as
its message's id, so ``decode`` looks at the other fields first.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import Final, Literal

from bridge.journal import Draft, Kind
from bridge.jsontext import Json, write

ForwardStage = Literal["held", "sent", "settled"]

GRANT: Final = "credentials"
"""The tag of the three records about credentials."""


@dataclass(frozen=True, slots=True)
class ResponseSent:
    """A client was sent the response to its message, so the same messageId now starts a new message."""

    message_id: str
    generation: int = 0


@dataclass(frozen=True, slots=True)
class InputRefused:
    """The agent refused a later message.

    Attributes:
        position: of its ``input`` entry; 0 for a replayed message.
        error: the JSON-RPC error for its sender.
        withdrawn: the message leaves the task's history.
    """

    message_id: str
    position: int
    error: Json
    withdrawn: bool = True


@dataclass(frozen=True, slots=True)
class Forwarding:
    """The delivery stage of an unprompted message in the newest run. An agent's history may show it too late.

    Attributes:
        input: the message's ``input_key``.
        stage: "held" until it is sent. "sent" is durable before the request. "settled" once the agent has
            responded, and any further output belongs to the run's own stream.
    """

    input: str
    stage: ForwardStage


def input_key(body: Json) -> str:
    """Names an input's message. An id can be reused, and a position can change until it is committed."""
    return f"{body.get('digest', '')} {body['id']}"


@dataclass(frozen=True, slots=True)
class CredentialsAccepted:
    """The agent showed the task to a caller with other credentials.

    Attributes:
        at: Unix time in milliseconds.
        stored: the entry fields that hold the credentials, encrypted or as digests.
    """

    at: int | None
    stored: Json


@dataclass(frozen=True, slots=True)
class CredentialsInForce:
    """From now on the task runs with these encrypted headers."""

    headers: str


@dataclass(frozen=True, slots=True)
class OpenToAll:
    """The agent shows the task to callers without credentials."""


@dataclass(frozen=True, slots=True)
class ContextReserved:
    """The entry's commit reserves the task's context for its authenticated caller."""


@dataclass(frozen=True, slots=True)
class HeadersReceived:
    """The agent's HTTP response had headers or cookies worth keeping.

    Attributes:
        position: of the message that it answers; 0 for the first.
        response: its status and encrypted headers, for that message's sender.
        cookies: all cookies of the task, encrypted; None if they are unchanged.
    """

    position: int = 0
    response: Json | None = None
    cookies: str | None = None


@dataclass(frozen=True, slots=True)
class ClientsReleased:
    """The responses that wait for this turn end here, although the task stays open."""


@dataclass(frozen=True, slots=True)
class Stopping:
    """The sidecar shuts down while the run goes on, so losing the run costs no attempt.

    An ``orphaned`` entry would declare the run lost, and the sidecar's next start could not reattach to it.
    """


@dataclass(frozen=True, slots=True)
class InboxItemConsumed:
    """The entry's commit deletes an inbox item that left no entry of its own.

    Attributes:
        item: an operator's order, an item that came after the task's end, or a message that is already journalled.
    """

    item: Literal["order", "late", "repeated"]


@dataclass(frozen=True, slots=True)
class SenderLost:
    """The first message's sender was cut off without the id. With ``has_rival``, an equal message has come."""

    has_rival: bool = False


@dataclass(frozen=True, slots=True)
class SenderBack:
    """The sender that was cut off at the session ``lost`` is back. See ``bridge.lifecycle.sender.Sender``."""

    lost: str
    session: str = ""
    blocks: bool = False
    request: str = ""


@dataclass(frozen=True, slots=True)
class Sending:
    """The message of a run that ``announces`` it is about to be sent. Until then, no agent can have begun it."""


@dataclass(frozen=True, slots=True)
class Hooked:
    """The hook watches the newest run. With ``outlives``, the agent goes on if its sidecar dies."""

    outlives: bool = False


@dataclass(frozen=True, slots=True)
class Unobserved:
    """An agent without the hook had connections to these addresses while the newest run was at work."""

    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Inherited:
    """The unrecorded uses of the tasks that a fork repeats. With ``has_gap``, one of them was not observed."""

    uses: tuple[tuple[str, str], ...]
    has_gap: bool


Record = (
    ResponseSent | InputRefused | CredentialsAccepted | CredentialsInForce | OpenToAll | ContextReserved
    | HeadersReceived | ClientsReleased | Stopping | InboxItemConsumed | Hooked | Unobserved | Inherited
    | Forwarding | Sending | SenderLost | SenderBack
)  # fmt: skip

_FIXED: Final[dict[Record, Json]] = {
    OpenToAll(): {"messageId": GRANT, "open": True},
    ContextReserved(): {"messageId": "context"},
    ClientsReleased(): {"messageId": "paused", "paused": True},
    Stopping(): {"messageId": "stopping", "planned": True},
    SenderLost(): {"messageId": "sender-lost"},
    SenderLost(has_rival=True): {"messageId": "sender-lost-rival"},
    Sending(): {"messageId": "sending"},
    Hooked(): {"messageId": "hooked"},
    Hooked(outlives=True): {"messageId": "hooked-outlives"},
    InboxItemConsumed("order"): {"messageId": "order"},
    InboxItemConsumed("late"): {"messageId": "late"},
    InboxItemConsumed("repeated"): {"messageId": "repeated"},
}
_BY_TAG: Final = {body["messageId"]: record for record, body in _FIXED.items()}


def draft(record: Record) -> Draft:
    """Returns the journal entry for a record."""
    return Draft(Kind.ANSWERED, write(encode(record)))


def encode(record: Record) -> Json:
    """Returns the stored body of a record. Names and order of the fields are those of every release."""
    match record:
        case ResponseSent(message_id, generation):
            return {"messageId": message_id, "generation": generation}
        case InputRefused(message_id, position, error, withdrawn):
            body = {"messageId": message_id, "input": position, "error": error}
            return {**body, "withdrawn": True} if withdrawn else body
        case Forwarding(key, stage):
            return {"messageId": "forwarding", "of": key, "stage": stage}
        case CredentialsAccepted(at, stored):
            return {"messageId": GRANT, "at": at, **stored}
        case CredentialsInForce(headers):
            return {"messageId": GRANT, "sent": True, "headers": headers}
        case HeadersReceived(position, response, cookies):
            answer = {} if response is None else {"input": position, "response": response}
            return {"messageId": "response", **answer, **({} if cookies is None else {"cookies": cookies})}
        case Unobserved(addresses):
            return {"messageId": "unobserved", "addresses": [*addresses]}
        case Inherited(uses, has_gap):
            return {"messageId": "inherited", "uses": [[*each] for each in uses], "gap": has_gap}
        case SenderBack():
            return {"messageId": "sender-back", "sender": asdict(record)}
        case _:
            return {**_FIXED[record]}


def decode(body: Json) -> Record:
    """Returns the record that the body of an ``answered`` entry holds."""
    tag = body.get("messageId", "")
    if "error" in body:
        return InputRefused(tag, body.get("input", 0), body["error"], bool(body.get("withdrawn")))
    if "generation" in body:
        return ResponseSent(tag, body["generation"])
    if tag == GRANT and not body.get("open"):
        if body.get("sent"):
            return CredentialsInForce(body["headers"])
        return CredentialsAccepted(body.get("at"), {k: v for k, v in body.items() if k not in ("messageId", "at")})
    if "sender" in body:
        return SenderBack(**body["sender"])
    if "stage" in body:
        return Forwarding(body["of"], body["stage"])
    if "addresses" in body:
        return Unobserved(tuple(body["addresses"]))
    if "uses" in body:
        return Inherited(tuple((verb, name) for verb, name in body["uses"]), body["gap"])
    if tag == "response":
        return HeadersReceived(body.get("input", 0), body.get("response"), body.get("cookies"))
    return _BY_TAG.get(tag) or ResponseSent(tag)
