"""The bodies of the ``call`` entries that make up a step, as records. ``ledger`` lists all phases.

Each field holds the body's JSON member of the same name, or its default if the member is missing.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

from bridge.jsontext import Json
from bridge.step_kinds import StepKind, kind_of_entry


class Miss(NamedTuple):
    """How a call differs from the ``nearest`` recording: at which JSON ``paths``, and in ``words``."""

    nearest: int = 0
    paths: Sequence[str] = ()
    words: str = ""


class Intent(NamedTuple):
    """An ``intent`` or ``held`` entry. ``bridge.steps.records.Recording`` explains the fields not listed here.

    Attributes:
        call: its step: the position of that step's first entry.
        reason: why it is held.
        replaces: an earlier try of the same call, in whose place this one is sent.
        retries: an earlier try of the same call, after which this one is sent.
        outdated: the recordings that are no longer replayed, because this call has new instructions.
        copied: in a fork, facts about the original's entry.
        child: the facts about the agent that it sends a message to.
        ids, server_ids, varying: its fresh values that the run has not journalled yet; see ``identity.fresh``.
        started: see ``identity.start_values``.
        request: see ``requests``.
        checkpoint, exact, signed, spliced, has_token, has_tools: see ``bridge.resume.loops``.
        is_books: it writes only the application's bookkeeping.
        was_guarded: it is repeatable only because a resumed run has taken it for bookkeeping.
    """

    phase: str = ""
    call: int = 0
    run: int = 0
    kind: StepKind = StepKind.HTTP
    target: str = ""
    label: str = ""
    api: str = ""
    model: str = ""
    key: str = ""
    masked_key: str = ""
    header_keys: Sequence[str] | None = None
    caller_keys: Sequence[str] | None = None
    outline: Json | None = None
    effect: str = ""
    idempotency_key: str = ""
    key_run: int | None = None
    reason: str = ""
    miss: Miss | None = None
    tries: int = 1
    replaces: int = 0
    retries: int = 0
    outdated: Sequence[int] = ()
    parent: int = 0
    session: str = ""
    origin: str = ""
    optional: bool = False
    withheld: bool = False
    copied: Json | None = None
    child: Json | None = None
    message_ids: Sequence[str] = ()
    ids: Mapping[str, str] = {}
    server_ids: Mapping[str, str] = {}
    varying: Sequence[str] = ()
    started: Mapping[str, str] = {}
    request: Json | None = None
    checkpoint: str = ""
    exact: tuple[Any, str] | None = None
    signed: bool = False
    spliced: bool = False
    has_token: bool = False
    has_tools: bool = False
    is_books: bool = False
    was_guarded: bool = False

    @classmethod
    def of(cls, body: Mapping[str, Any]) -> Intent:
        """Reads an entry's body."""
        miss = _read(Miss, body["miss"]) if "miss" in body else None
        return _read(cls, body, kind=kind_of_entry(body), miss=miss)


class Result(NamedTuple):
    """An entry about the end of one try: ``answer``, ``failed``, ``replayed`` or ``delivered``.

    Attributes:
        run: the run that received the result, if the entry names one.
        usage: a model's input and output tokens.
        again: the usage that an earlier ``answer`` entry of the same stream has already counted.
        meter: see ``bridge.calls.spend``.
        omitted: why the answer is not stored.
        late: the agent had hung up before the answer arrived.
        optional: it is a copied answer that no run has to ask for.
        left_nothing: the command has changed no file.
        reason: why the try has failed.
        unknown: its effect may still have happened.
        ends: how the failure reached the agent; the entry then holds what the agent was given.
        hides_try: the target refused this try, but an earlier try, unknown to this run, may have taken effect.
        failure: the replay gave the recorded failure.
        awaits_delivery: a ``delivered`` entry follows the replay once the agent has the answer.
        session, own_key, message_ids, varying, parent: those of the call that has taken the recording.
    """

    phase: str = ""
    call: int = 0
    run: int | None = None
    status: int = 0
    usage: Sequence[int] | None = None
    again: Sequence[int] | None = None
    meter: Mapping[str, Any] = {}
    caller_keys: Sequence[str] = ()
    encloses: int = 0
    omitted: str | None = None
    late: bool = False
    optional: bool = False
    left_nothing: bool = False
    reason: str = ""
    unknown: bool = False
    ends: str | None = None
    hides_try: bool = False
    failure: bool = False
    awaits_delivery: bool = False
    session: str = ""
    own_key: str = ""
    message_ids: Sequence[str] = ()
    varying: Sequence[str] = ()
    parent: int = 0

    @classmethod
    def of(cls, body: Mapping[str, Any]) -> Result:
        """Reads an entry's body."""
        return _read(cls, body)

    @property
    def is_stored(self) -> bool:
        """Whether the entry holds its answer."""
        return self.omitted is None


_Record = TypeVar("_Record", Miss, Intent, Result)


def _read(record: type[_Record], body: Mapping[str, Any], **parsed: Any) -> _Record:
    known = record._field_defaults
    return record(**{name: value for name, value in body.items() if name in known} | parsed)
