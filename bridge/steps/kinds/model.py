"""A call to a model. It is paid for, and its prompt may quote local output that varies between runs."""

from __future__ import annotations

from bridge.calls.identity.frames import Frames, Result
from bridge.calls.identity.keys import Call, key_without_fresh, recorded_keys
from bridge.calls.identity.local_output import LocalOutput
from bridge.calls.identity.start_values import places_in
from bridge.jsontext import Json
from bridge.steps.history import History
from bridge.steps.kinds import http
from bridge.steps.model import Step
from bridge.steps.orders import orders_in
from bridge.steps.records import Recording

IS_TOOL = False

outcome, render = http.outcome, http.render


def describe(call: Call) -> Step:
    """See ``KindRules.describe``."""
    return http.describe(call)._replace(is_paid=True)


def start_members(history: History, call: Call) -> Json:
    """Returns the member with which a re-run recognizes a call although its process has started later."""
    places = history.starts.unlisted(places_in(call.content["body"], call.fresh)) if call.may_show_start else {}
    return {"started": places} if places else {}


def steady_members(output: LocalOutput, call: Call) -> Json:
    """Returns the members with which a re-run recognizes a call although its local output varies."""
    steady, values = output.without_values(call)
    return {"steady_key": key_without_fresh(steady), "local_values": values} if values else {}


def differing_locally(history: History, output: LocalOutput, call: Call) -> tuple[list[Recording], list[str]]:
    """Returns the recordings that differ from an unmatched call only in local output, and its values."""
    step = describe(call)
    known = [each for each in history.unused.values() if each.steady_key and each.run != history.run]
    if not known or history.find(step):
        return [], []
    steady, values = output.without_values(call)
    keys = recorded_keys(steady, history.varying, history.starts.earlier) if values else ()
    return [
        each
        for each in known
        if each.steady_key in keys and each.has_headers_of(step) and history.may_replay(each)
    ], values


def new_frames() -> Frames:
    """Returns the ``Frames`` for one run."""
    return Frames(lambda arguments: orders_in("application/json", arguments.encode(errors="replace")).calls)


def frame_members(output: LocalOutput, frames: Frames, call: Call) -> Json:
    """Returns the members with which a re-run recognizes a call although the frames of its commands vary."""
    bare, results = frames.without_values(output.without_values(call)[0])
    return {"frame_key": key_without_fresh(bare), **frames.members(results)} if results else {}


def differing_in_frames(
    history: History, output: LocalOutput, frames: Frames, call: Call
) -> tuple[list[Recording], list[str], list[Result]]:
    """Like ``differing_locally``, if the frames differ too. It also returns the call's framed results."""
    step = describe(call)
    known = [each for each in history.unused.values() if each.frame_key and each.run != history.run]
    if not known or history.find(step):
        return [], [], []
    steady, values = output.without_values(call)
    bare, results = frames.without_values(steady)
    keys = recorded_keys(bare, history.varying, history.starts.earlier)
    found = [each for each in known if each.frame_key in keys and each.has_headers_of(step)]
    return [*filter(history.may_replay, found)], values, results
