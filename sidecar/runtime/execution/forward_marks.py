"""The journal's marks of unprompted messages, from which the next owner of a living run learns what to send."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from bridge.a2a.reconciliation.shown import ShownOutput
from bridge.journal import Draft, Kind
from bridge.lifecycle.answered import Forwarding, ForwardStage, draft, encode, input_key
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import State
from bridge.run.state import Request, RequestKind
from sidecar.records import Json


def mark(shown: ShownOutput, body: Json, stage: ForwardStage) -> Draft:
    """Moves the message of an ``input`` entry to a stage, and returns the entry that the caller must journal."""
    record = Forwarding(input_key(body), stage)
    shown.apply(Kind.ANSWERED, encode(record))
    return draft(record)


def marked(handoff: Handoff, unasked: Sequence[Json]) -> Iterator[tuple[Request, ForwardStage]]:
    """Yields the unprompted messages of the newest run's turn. ``unasked`` is ``ShownOutput.unasked``."""
    replays = {input_key(body): body for body in unasked}  # a re-run recognises these objects in its queue
    newest = {input_key(body): at for at, body in zip(handoff.input_positions, handoff.inputs, strict=True)}
    for at, body in zip(handoff.input_positions, handoff.inputs, strict=True):
        key = input_key(body)
        stage = handoff.forwards.get(key)
        if stage is None and at in handoff.due and handoff.state is not State.SUSPENDED:
            is_unprompted = at < handoff.cut or key in replays
            stage = "sent" if is_unprompted else None  # before 0.5.0 there were no marks
        if stage is None or handoff.was_refused(body):
            continue
        if at != newest[key]:  # an equal message counts as new only after the response to this one
            stage = "settled"
        yield Request(RequestKind.FOLLOW, replays.get(key, body), position=at, unasked=True), stage
