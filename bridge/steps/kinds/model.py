"""A call to a model, which costs money each time it is sent."""

from __future__ import annotations

from bridge.calls.identity.keys import Call
from bridge.calls.identity.start_values import places_in
from bridge.jsontext import Json
from bridge.steps.history import History
from bridge.steps.kinds import http
from bridge.steps.model import Step

IS_TOOL = False

outcome, render = http.outcome, http.render


def describe(call: Call) -> Step:
    """See ``KindRules.describe``."""
    return http.describe(call)._replace(is_paid=True)


def start_members(history: History, call: Call) -> Json:
    """Returns the member with which a re-run recognizes a call although its process has started later."""
    places = history.starts.unlisted(places_in(call.content["body"], call.fresh)) if call.may_show_start else {}
    return {"started": places} if places else {}
