"""MessagePack codecs with typed, bounded fields: the basis of all peer wire formats.

Input that does not match its schema raises ``Malformed`` at decoding, so an oversized number or an unsafe name
never reaches a store or an entry header.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any, Generic, TypeVar

from msgspec import Meta, MsgspecError, Raw, Struct
from msgspec.msgpack import Decoder, Encoder

Whole = Annotated[int, Meta(ge=0, le=2**63 - 1)]
"""A count or position that fits a store's 64-bit integer."""

Plain = Annotated[str, Meta(pattern=r"\A[A-Za-z0-9._:-]*\Z", max_length=256)]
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


class Codec(Generic[T]):
    """Encoder and decoder for one type.

    Args:
        shape: the wire schema, with field types and bounds.
        pack: converts a record to a value of that schema.
        unpack: converts a decoded value to a record; may raise ``Malformed`` for checks that span fields.
    """

    def __init__(self, shape: Any, pack: Callable[[T], object], unpack: Callable[[Any], T]) -> None:
        self.pack, self.unpack = pack, unpack
        self._decoder: Decoder[Any] = Decoder(shape)

    def write(self, record: T) -> bytes:
        """Encodes a record."""
        return _encode(self.pack(record))

    def read(self, data: bytes | Raw) -> T:
        """Decodes a record.

        Raises:
            Malformed: the data does not match the schema.
        """
        return self.unpack(decoded(self._decoder, data))


def decoded(decoder: Decoder[Shape], data: bytes | Raw) -> Shape:
    """Decodes data, translating every decoder error to ``Malformed``.

    Raises:
        Malformed: the data does not match the schema.
    """
    try:
        return decoder.decode(data)
    except (MsgspecError, RecursionError, ValueError) as error:
        raise Malformed("malformed", str(error)) from None


def as_it_is(record: T) -> T:
    """Returns its argument; for types that need no packing or unpacking."""
    return record


class Packed(Struct, array_like=True, gc=False):
    """Base class of the wire structs, which are encoded as arrays."""


NAME: Codec[str] = Codec(Text, as_it_is, as_it_is)
"""A task id, or another name."""
