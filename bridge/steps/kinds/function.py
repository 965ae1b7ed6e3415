"""The call of a ``@recorded`` function. An exception is an answer, and a cancellation is a hang-up."""

from __future__ import annotations

from bridge.steps.kinds import http

IS_TOOL = True
REPLAYS_FAILURES = False  # the only other failure is the death of the function's process

describe, outcome, render = http.describe, http.outcome, http.render
