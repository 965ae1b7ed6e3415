"""Framing of peer messages: requests, replies and subscription items, several to a frame.

Messages are sent in two lanes, *urgent* and *ordered*. Long messages always use the ordered lane and are split
into parts, so a journal entry of many megabytes cannot delay a lease renewal.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import reduce
from operator import attrgetter, or_
from typing import Annotated, Any, Generic, NamedTuple, TypeVar

from msgspec import Meta, MsgspecError, Raw, Struct, defstruct
from msgspec.msgpack import Decoder, Encoder
from msgspec.structs import astuple

from sidecar.base.resources.limits import ANSWER_BYTES_CEILING

# -----------------------------------------------------------------------------------------------------------------
# MessagePack codecs with typed, bounded fields: the basis of all peer wire formats.
#
# Input that does not match its schema raises ``Malformed`` at decoding, so an oversized number or an unsafe name
# never reaches a store or an entry header.


UInt63 = Annotated[int, Meta(ge=0, le=2**63 - 1)]
"""A count or position that fits a store's 64-bit integer."""

SafeText = Annotated[str, Meta(pattern=r"\A[A-Za-z0-9._:-]*\Z", max_length=256)]
"""A name that is safe in an entry header or a fence without escaping."""

Text = Annotated[str, Meta(max_length=8192)]
Digest = Annotated[bytes, Meta(min_length=32, max_length=32)]

T = TypeVar("T")
Shape = TypeVar("Shape")

_encode = Encoder().encode


class Malformed(Exception):
    """Input that does not match its schema. It had no effect.

    Args:
        code: stable error code, used as a metric label.
        detail: human-readable description.
    """

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(f"{code}: {detail}")
        self.code, self.detail = code, detail


def unchanged(value: T) -> T:
    """Returns its argument; for types that need no packing or unpacking."""
    return value


class Codec(Generic[T]):
    """Encoder and decoder for one type.

    Args:
        shape: the wire schema, with field types and bounds.
        pack: converts a record to a value of that schema.
        unpack: converts a decoded value to a record; may raise ``Malformed`` for checks that span fields.
    """

    def __init__(
        self, shape: Any, pack: Callable[[T], object] = unchanged, unpack: Callable[[Any], T] = unchanged
    ) -> None:
        self.shape, self.pack, self.unpack = shape, pack, unpack
        self._decoder: Decoder[Any] = Decoder(shape)

    def read(self, data: bytes | Raw) -> T:
        """Decodes a record.

        Raises:
            Malformed: the data does not match the schema.
        """
        return self.unpack(decode_or_raise(self._decoder, data))


def decode_or_raise(decoder: Decoder[Shape], data: bytes | Raw) -> Shape:
    """Decodes data, translating every decoder error to ``Malformed``.

    Raises:
        Malformed: the data does not match the schema.
    """
    try:
        return decoder.decode(data)
    except (MsgspecError, RecursionError, ValueError) as error:
        raise Malformed("malformed", str(error)) from None


class Packed(Struct, array_like=True, gc=False):
    """Base class of the wire structs, which are encoded as arrays."""


def struct(make: Callable[..., T], tag: int | None = None, /, **fields: Any) -> Codec[T]:
    """Returns the codec of a record that travels as an array of its attributes.

    Args:
        make: builds the record from the decoded fields, in order.
        tag: precedes the fields, and tells the members of a ``one_of`` apart.
        fields: each attribute's schema or codec.
    """
    array, values_of = array_of(tag, **fields), attrgetter(*fields)
    return Codec(
        array.shape, lambda record: array.pack(values_of(record)), lambda packed: make(*array.unpack(packed))
    )


def array_of(tag: int | None = None, /, **fields: Any) -> Codec[Any]:
    """Returns the codec of a tuple with these fields. The arguments are those of ``struct``."""
    schema = [(name, kind.shape if isinstance(kind, Codec) else kind) for name, kind in fields.items()]
    nested = [(place, kind) for place, kind in enumerate(fields.values()) if isinstance(kind, Codec)]
    head = () if tag is None else (tag,)

    def pack(record: tuple[Any, ...]) -> object:
        values = [*record]
        for place, codec in nested:
            values[place] = codec.pack(values[place])
        return (*head, *values)

    def unpack(packed: Packed) -> tuple[Any, ...]:
        values = [*astuple(packed)]
        for place, codec in nested:
            values[place] = codec.unpack(values[place])
        return tuple(values)

    return Codec(defstruct("Fields", schema, bases=(Packed,), tag=tag, frozen=True), pack, unpack)


def list_of(item: Codec[T], length_max: int | None = None) -> Codec[list[T]]:
    """Returns the codec of a list."""
    shape = Annotated[list[item.shape], Meta(max_length=length_max)]  # type: ignore[name-defined]
    return Codec(shape, lambda items: [*map(item.pack, items)], lambda packed: [*map(item.unpack, packed)])


def optional(codec: Codec[T]) -> Codec[T | None]:
    """Returns the codec of a value that may be None."""
    return Codec(
        codec.shape | None,
        lambda record: None if record is None else codec.pack(record),
        lambda packed: None if packed is None else codec.unpack(packed),
    )


def one_of(codecs: dict[type, Codec[Any]]) -> Codec[Any]:
    """Returns the codec of a union, given a tagged ``struct`` for each of its types."""
    by_shape = {codec.shape: codec for codec in codecs.values()}
    return Codec(
        reduce(or_, by_shape),
        lambda record: codecs[type(record)].pack(record),
        lambda packed: by_shape[type(packed)].unpack(packed),
    )


NAME: Codec[str] = Codec(Text)
"""A task id, or another name."""


# -----------------------------------------------------------------------------------------------------------------
# Message types and frames.


PART_BYTES = 64 << 10
"""Messages above this size are split. A smaller value delays other traffic less but adds overhead."""

FRAME_BYTES_MAX = 4 * PART_BYTES + (4 << 10)
"""Maximum frame size: under two parts per lane, plus encoding overhead."""

MESSAGES_MAX = 16384
"""Maximum number of messages in one frame."""

MESSAGE_BYTES_MAX = 2 * ANSWER_BYTES_CEILING + (96 << 20)
"""Maximum message size.

The largest message starts the journal of a task that an earlier release adopted from its agent: it holds the first
message, the whole Task and the task view.
"""

PIECES_AHEAD = 4
"""Flow-control window of a subscription: items that may be sent before the subscriber consumes any."""

Kind = Annotated[str, Meta(pattern=r"\A[a-z_]+\Z", max_length=32)]


class Request(Packed, tag=1):
    """A request. ``kind`` determines the format of ``body``."""

    id: UInt63
    kind: Kind
    body: Raw


class Answer(Packed, tag=2):
    """A successful reply, which also marks the end of a subscription."""

    id: UInt63
    body: Raw


class Failed(Packed, tag=3):
    """An error reply. The request's outcome is unknown.

    Attributes:
        code: a code from ``errors``, or one of the few that the peer port generates itself.
        text: human-readable description.
    """

    id: UInt63
    code: SafeText
    text: Text


class Pushed(Packed, tag=4):
    """One item of a subscription."""

    id: UInt63
    body: Raw


class Credit(Packed, tag=5):
    """Flow-control credit: the subscriber has consumed an item, so another may be sent."""

    id: UInt63


class Stop(Packed, tag=6):
    """Cancellation of a request or subscription by its sender."""

    id: UInt63


class Part(Packed, tag=7):
    """One part of a long message in the ordered lane. ``more`` is false on the last part."""

    more: bool
    data: bytes


Message = Request | Answer | Failed | Pushed | Credit | Stop
_frame_decoder: Decoder[list[Message | Part]] = Decoder(list[Message | Part])
_message_decoder: Decoder[Message] = Decoder(Message)


def encode_request(request_id: int, kind: str, body: object) -> bytes:
    """Encodes a request. ``body`` is already packed by a codec."""
    return _encode((1, request_id, kind, body))


def answer(request_id: int, body: object) -> bytes:
    """Encodes a successful reply."""
    return _encode((2, request_id, body))


def encode_failure(request_id: int, code: str, text: str) -> bytes:
    """Encodes an error reply."""
    return _encode((3, request_id, code, text[:1000]))


def encode_push(request_id: int, body: object) -> bytes:
    """Encodes a subscription item."""
    return _encode((4, request_id, body))


def credit(request_id: int) -> bytes:
    """Encodes a flow-control credit."""
    return _encode((5, request_id))


def stop(request_id: int) -> bytes:
    """Encodes the cancellation of a request."""
    return _encode((6, request_id))


class QueuedMessage(NamedTuple):
    """A message waiting to be sent.

    Attributes:
        data: the encoded message.
        sent: called once the whole message has been handed to the connection.
    """

    data: bytes
    sent: Callable[[], None] | None


class SendQueue:
    """The send queue, with an urgent and an ordered lane.

    Attributes:
        bytes_queued: number of bytes waiting.
    """

    def __init__(self) -> None:
        self._urgent: deque[QueuedMessage] = deque()
        self._ordered: deque[QueuedMessage] = deque()
        self._offset = 0  # of the first ordered message, which is being sent in parts
        self.bytes_queued = 0

    def put(self, data: bytes, *, urgent: bool = False, sent: Callable[[], None] | None = None) -> None:
        """Queues a message.

        Args:
            data: the encoded message.
            urgent: lets it overtake ordered messages; ignored for a message longer than one part.
            sent: called once the whole message has been handed to the connection.
        """
        lane = self._urgent if urgent and len(data) <= PART_BYTES else self._ordered
        lane.append(QueuedMessage(data, sent))
        self.bytes_queued += len(data)

    def frame(self) -> tuple[bytes, list[QueuedMessage]] | None:
        """Returns the next frame's payload and the messages that it completes, or None if nothing is queued."""
        if not self._urgent and not self._ordered:
            return None
        picked: list[bytes] = []
        whole: list[QueuedMessage] = []
        for lane in (self._urgent, self._ordered):
            size = 0
            while lane and size < PART_BYTES and len(picked) < MESSAGES_MAX:
                if len(lane[0].data) > PART_BYTES:
                    picked.append(self._part(whole, PART_BYTES - size))
                else:
                    whole.append(lane.popleft())
                    picked.append(whole[-1].data)
                    self.bytes_queued -= len(picked[-1])
                size += len(picked[-1])
        return _array_head(len(picked)) + b"".join(picked), whole

    def _part(self, whole: list[QueuedMessage], room: int) -> bytes:
        data, begin = self._ordered[0].data, self._offset
        piece = memoryview(data)[begin : begin + room]
        self.bytes_queued -= len(piece)
        self._offset += len(piece)
        more = self._offset < len(data)
        if not more:
            whole.append(self._ordered.popleft())
            self._offset = 0
        return _encode((7, more, piece))


class Reassembler:
    """Decodes frame payloads and reassembles long messages.

    Attributes:
        part_bytes: bytes received so far as parts of long messages.
    """

    def __init__(self, message_bytes_max: int = MESSAGE_BYTES_MAX) -> None:
        self._max = message_bytes_max
        self._parts: list[bytes] = []
        self._size = 0
        self.part_bytes = 0

    def messages(self, payload: bytes) -> list[Message]:
        """Returns the messages that a frame completes, in order.

        Raises:
            Malformed: the payload is invalid, or a message exceeds the size limit.
        """
        complete: list[Message] = []
        for each in decode_or_raise(_frame_decoder, payload):
            if isinstance(each, Part):
                self._size += len(each.data)
                self.part_bytes += len(each.data)
                if self._size > self._max:
                    raise Malformed("too_large", f"a message of more than {self._max} bytes")
                self._parts.append(each.data)
                if not each.more:
                    data, self._parts, self._size = b"".join(self._parts), [], 0
                    complete.append(decode_or_raise(_message_decoder, data))
            else:
                complete.append(each)
        return complete


def _array_head(count: int) -> bytes:
    # Write the MessagePack array header by hand, because the elements are already encoded.
    return bytes((0x90 | count,)) if count < 16 else b"\xdc" + count.to_bytes(2, "big")
