"""Wire formats of the journal protocol: fences, entries, claims, appends and their replies.

Structs are encoded as arrays, so a later version may append fields with defaults and stay compatible in both
directions. Hashes are sent as 32 raw bytes. Field types and bounds are validated on decoding.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import field

from bridge.journal import NO_FENCE, Entry, Fence, Kind, Tip
from bridge.quorum import Append, Appended, Claim, Granted, Refusal, Refused
from bridge.session import Renewal
from sidecar.peers.packing import Codec, Digest, Packed, Plain, Text, Whole, as_it_is


class FencePacked(Packed):
    """Wire format of a ``Fence``."""

    n: Whole
    session: Plain

    def record(self) -> Fence:
        """Converts to a ``Fence``."""
        return Fence(self.n, self.session)


class TipPacked(Packed):
    """Wire format of a ``Tip``."""

    fence: FencePacked
    seq: Whole
    hash: Digest

    def record(self) -> Tip:
        """Converts to a ``Tip``."""
        return Tip(self.fence.record(), self.seq, self.hash.hex())


class EntryPacked(Packed):
    """Wire format of an ``Entry``: header and body."""

    seq: Whole
    n: Whole
    session: Plain
    kind: Kind
    at: Whole
    body_hash: Digest
    prev: Digest
    hash: Digest
    body: bytes | None

    def record(self) -> Entry:
        """Converts to an ``Entry``."""
        return Entry(
            self.seq,
            Fence(self.n, self.session),
            self.kind,
            self.at,
            self.body_hash.hex(),
            self.prev.hex(),
            self.hash.hex(),
            self.body,
        )


class ClaimPacked(Packed):
    """Wire format of a ``Claim``."""

    task: Plain
    fence: FencePacked
    candidate: Plain
    seen: FencePacked = field(default_factory=lambda: FencePacked(*NO_FENCE))


class AppendPacked(Packed):
    """Wire format of an ``Append``."""

    task: Plain
    fence: FencePacked
    after_seq: Whole
    after_hash: Digest
    entries: list[EntryPacked]
    committed: Whole


class RenewalPacked(Packed):
    """Wire format of a lease ``Renewal``."""

    member: Text
    incarnation: Whole
    session: Plain


class GrantedPacked(Packed, tag=1):
    """Wire format of ``Granted``, the reply to a successful claim."""

    tip: TipPacked
    committed: Whole


class AppendedPacked(Packed, tag=2):
    """Wire format of ``Appended``, the reply to a successful append."""

    fence: FencePacked
    seq: Whole
    hash: Digest
    committed: Whole


class RefusedPacked(Packed, tag=3):
    """Wire format of ``Refused``, the reply to a rejected claim or append."""

    reason: Refusal
    promised: FencePacked
    tip: TipPacked
    committed: Whole


def entry_packed(entry: Entry) -> object:
    """Packs an entry for encoding."""
    seq, (n, session), kind, at, body_hash, prev, digest, body = entry
    return (seq, n, session, kind, at, _raw(body_hash), _raw(prev), _raw(digest), body)


def tip_packed(tip: Tip) -> object:
    """Packs a tip for encoding."""
    return (tip.fence, tip.seq, _raw(tip.hash))


def entries_packed(entries: Sequence[Entry]) -> object:
    """Packs entries for encoding."""
    return [entry_packed(entry) for entry in entries]


def claim_packed(claim: Claim) -> object:
    """Packs a claim for encoding."""
    return (claim.task, claim.fence, claim.candidate, claim.seen)


def claim_of(packed: ClaimPacked) -> Claim:
    """Converts a decoded claim to a ``Claim``."""
    return Claim(packed.task, packed.fence.record(), packed.candidate, packed.seen.record())


def append_packed(append: Append) -> object:
    """Packs an append for encoding."""
    after_hash, entries = _raw(append.after_hash), entries_packed(append.entries)
    return (append.task, append.fence, append.after_seq, after_hash, entries, append.committed)


def append_of(packed: AppendPacked) -> Append:
    """Converts a decoded append to an ``Append``. The voter verifies the hash chain before storing it."""
    entries, after_hash = [each.record() for each in packed.entries], packed.after_hash.hex()
    return Append(packed.task, packed.fence.record(), packed.after_seq, after_hash, entries, packed.committed)


def renewal_packed(renewal: Renewal) -> object:
    """Packs a renewal for encoding."""
    return tuple(renewal)


def renewal_of(packed: RenewalPacked) -> Renewal:
    """Converts a decoded renewal to a ``Renewal``."""
    return Renewal(packed.member, packed.incarnation, packed.session)


def _answer_packed(answer: Granted | Appended | Refused) -> object:
    match answer:
        case Granted():
            return (1, tip_packed(answer.tip), answer.committed)
        case Appended():
            return (2, answer.fence, answer.seq, _raw(answer.hash), answer.committed)
        case Refused():
            return (3, answer.reason, answer.promised, tip_packed(answer.tip), answer.committed)


def _refused(packed: RefusedPacked) -> Refused:
    return Refused(packed.reason, packed.promised.record(), packed.tip.record(), packed.committed)


def _claim_answer(packed: GrantedPacked | RefusedPacked) -> Granted | Refused:
    if isinstance(packed, RefusedPacked):
        return _refused(packed)
    return Granted(packed.tip.record(), packed.committed)


def _append_answer(packed: AppendedPacked | RefusedPacked) -> Appended | Refused:
    if isinstance(packed, RefusedPacked):
        return _refused(packed)
    return Appended(packed.fence.record(), packed.seq, packed.hash.hex(), packed.committed)


def _prefix(packed: list[EntryPacked] | None) -> tuple[Entry, ...] | None:
    return None if packed is None else tuple([each.record() for each in packed])


def _raw(digest: str) -> bytes:
    return bytes.fromhex(digest)


CLAIM_ANSWER: Codec[Granted | Refused] = Codec(GrantedPacked | RefusedPacked, _answer_packed, _claim_answer)
APPEND_ANSWER: Codec[Appended | Refused] = Codec(AppendedPacked | RefusedPacked, _answer_packed, _append_answer)
PREFIX: Codec[tuple[Entry, ...] | None] = Codec(
    list[EntryPacked] | None, lambda entries: None if entries is None else entries_packed(entries), _prefix
)
ENTRIES: Codec[list[Entry]] = Codec(
    list[EntryPacked], entries_packed, lambda packed: [each.record() for each in packed]
)
YES: Codec[bool] = Codec(bool, as_it_is, as_it_is)
NOTHING: Codec[None] = Codec(None, as_it_is, as_it_is)
OPAQUE: Codec[bytes] = Codec(bytes, as_it_is, as_it_is)
