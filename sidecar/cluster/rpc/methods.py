"""The table of peer RPC methods: name, request codec, reply codec and lane.

Client and server share this table. An unknown method gets the reply *unsupported* and has no effect, so newer
versions can probe for features. Methods may be added, but the meaning of an existing one must not change.

A request's ``to`` is the id of the voter that it is meant for (``bridge.consensus.voterid``). ``stub.PeerLink``
describes each method.
"""

from __future__ import annotations

from typing import Annotated, Generic, NamedTuple, TypeVar

from msgspec import Meta

from bridge.consensus.quorum import Append, Appended, Claim, Granted, Refused
from bridge.consensus.session import Renewal
from bridge.journal import Entry, Tip
from bridge.lifecycle.queue import QueuePage, QueueQuery, QueueSize
from sidecar.base.records import AppendMetadata, HandoffRow, KeyRow, SessionCard, TaskView, ViewPage
from sidecar.cluster.rpc import messages
from sidecar.cluster.rpc.messages import (
    NOTHING,
    OPAQUE,
    ReportedSession,
    TaskCount,
    TaskPosition,
    TaskQuery,
    TaskStart,
)
from sidecar.cluster.transport.framing import NAME, Codec, SafeText, Text, UInt63, array_of, list_of, optional

CARD_BYTES_MAX = 4 << 20
"""Four times the limit on a card read from an agent, because numbers may grow when they are re-encoded."""

ShortDigest = Annotated[bytes, Meta(max_length=32)]
AgentCard = Annotated[bytes, Meta(max_length=CARD_BYTES_MAX)]

A = TypeVar("A")
B = TypeVar("B")


class RpcMethod(NamedTuple, Generic[A, B]):
    """One RPC method.

    Attributes:
        name: its name on the wire.
        request: codec of the request.
        reply: codec of the reply, or of each pushed item.
        urgent: the request may overtake others; non-urgent requests arrive in order.
        bulky: the reply may be large.
    """

    name: str
    request: Codec[A]
    reply: Codec[B]
    urgent: bool = True
    bulky: bool = False


AppendRequest = tuple[str, Append, AppendMetadata]
_CLAIM = array_of(to=SafeText, claim=messages.CLAIM)

PRE_VOTE: RpcMethod[tuple[str, Claim], Granted | Refused] = RpcMethod("pre_vote", _CLAIM, messages.CLAIM_ANSWER)
CLAIM: RpcMethod[tuple[str, Claim], Granted | Refused] = RpcMethod(
    "claim", _CLAIM, messages.CLAIM_ANSWER, urgent=False
)
APPEND: RpcMethod[AppendRequest, Appended | Refused] = RpcMethod(
    "append",
    array_of(to=SafeText, append=messages.APPEND, metadata=messages.METADATA),
    messages.APPEND_ANSWER,
    urgent=False,
)
READ_PREFIX: RpcMethod[tuple[str, str, Tip, int], tuple[Entry, ...] | None] = RpcMethod(
    "read_prefix",
    array_of(to=SafeText, task=SafeText, tip=messages.TIP, after=UInt63),
    messages.PREFIX,
    bulky=True,
)
RENEW: RpcMethod[tuple[str, Renewal, SessionCard], bool] = RpcMethod(
    "renew", array_of(to=SafeText, renewal=messages.RENEWAL, card=messages.CARD), Codec(bool)
)
RELEASE: RpcMethod[tuple[str, Renewal], None] = RpcMethod(
    "release", array_of(to=SafeText, renewal=messages.RENEWAL), NOTHING, urgent=False
)
ROW_OF: RpcMethod[str, HandoffRow | None] = RpcMethod("row", NAME, optional(messages.ROW))
VIEW_OF: RpcMethod[str, TaskView | None] = RpcMethod("view", NAME, optional(messages.VIEW), bulky=True)
KEYS_OF: RpcMethod[str, list[KeyRow]] = RpcMethod("keys", NAME, messages.KEYS)
ENTRIES_OF: RpcMethod[tuple[str, int, int, int], list[Entry]] = RpcMethod(
    "entries", array_of(task=SafeText, after=UInt63, limit=UInt63, bytes_max=UInt63), messages.ENTRIES, bulky=True
)
LIST: RpcMethod[TaskQuery, ViewPage] = RpcMethod("list", messages.QUERY, messages.PAGE, bulky=True)
COUNT_OF: RpcMethod[TaskCount, int] = RpcMethod("count", messages.COUNT, Codec(UInt63))
TAIL: RpcMethod[tuple[str, int], list[Entry]] = RpcMethod(
    "tail", array_of(task=SafeText, after=UInt63), messages.ENTRIES
)
DELIVER: RpcMethod[tuple[str, str, bytes], bytes] = RpcMethod(
    "deliver", array_of(task=SafeText, kind=SafeText, body=bytes), OPAQUE, urgent=False
)
CARD: RpcMethod[tuple[str, bytes], bytes | None] = RpcMethod(
    "card", array_of(group=Text, digest=ShortDigest), Codec(AgentCard | None), bulky=True
)
BEHIND: RpcMethod[list[TaskPosition], list[str]] = RpcMethod("behind", messages.TASK_POSITIONS, messages.TASK_IDS)
TASKS_AFTER: RpcMethod[int, list[TaskStart]] = RpcMethod("begun", Codec(UInt63), messages.TASK_STARTS)
CHANGES: RpcMethod[None, str] = RpcMethod("news", NOTHING, NAME)
SESSIONS: RpcMethod[None, list[ReportedSession]] = RpcMethod("sessions", NOTHING, messages.SESSION_REPORTS)
AT_WORK: RpcMethod[tuple[list[str], str, str], list[HandoffRow]] = RpcMethod(
    "at_work",
    array_of(but_of=list[SafeText], promised=SafeText, after=SafeText),
    list_of(messages.ROW, messages.ROWS_MAX),
    bulky=True,
)
QUEUE_PAGE: RpcMethod[QueueQuery, QueuePage] = RpcMethod("queue", Codec(QueueQuery), Codec(QueuePage), bulky=True)
QUEUE_SIZE: RpcMethod[str, QueueSize] = RpcMethod("queue_size", NAME, Codec(QueueSize))
GOSSIP: RpcMethod[bytes, bytes] = RpcMethod("gossip", OPAQUE, OPAQUE)
EXTENSION: RpcMethod[tuple[str, bytes], bytes] = RpcMethod("other", array_of(kind=SafeText, payload=bytes), OPAQUE)
