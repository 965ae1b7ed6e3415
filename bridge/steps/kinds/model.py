"""A call to a model, which costs money each time it is sent."""

from __future__ import annotations

from bridge.calls.identity.keys import Call
from bridge.steps.kinds import http
from bridge.steps.model import Step

IS_TOOL = False

outcome, render = http.outcome, http.render


def describe(call: Call) -> Step:
    """See ``KindRules.describe``."""
    return http.describe(call)._replace(is_paid=True)
