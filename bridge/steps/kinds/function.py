"""The call of a ``@recorded`` function. An exception is an answer, and a cancellation is a hang-up."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

from bridge.calls.identity import keys
from bridge.calls.identity.fresh import FRESH_HEADER
from bridge.calls.identity.keys import FUNCTIONS, Call, CallContext, CallRules, Effect
from bridge.steps.kinds import http

IS_TOOL = True
REPLAYS_FAILURES = False  # the only other failure is the death of the function's process

_NAME_MAX: Final = 79

describe, outcome, render = http.describe, http.outcome, http.render


def identify(name: str, arguments: bytes, fresh: str, context: CallContext, *, repeatable: bool) -> Call:
    """Identifies a call. Only its decorator makes a function repeatable, whatever the operator has declared.

    Args:
        name: the function's.
        arguments: a JSON object. Its member ``state`` has the agent's objects, which may hold secrets by any name.
        fresh: as in the header ``DHP-Fresh``.
        context: has the keys for digests.
        repeatable: as declared.
    """
    # Stored keys are those of an HTTP request of this form.
    name, path = re.sub(r"[^\w.<>]", "_", name, flags=re.ASCII), "/repeatable" if repeatable else "/"
    headers = {"content-type": "application/json", "x-function": name, FRESH_HEADER: fresh}
    call = keys.describe(FUNCTIONS, "POST", path, headers, arguments, rules=CallRules(), context=context)
    effect = Effect.REPEATABLE if repeatable else Effect.ONCE
    return replace(call, label=f"POST {FUNCTIONS}#{name[:_NAME_MAX]}", effect=effect, private=("state",))
