"""An HTTP request that no other kind describes."""

from __future__ import annotations

from typing import Final

from bridge.calls.content.answers import operator_answer
from bridge.calls.identity.keys import Call
from bridge.calls.stored.ledger import is_server_failure
from bridge.jsontext import Json
from bridge.steps.model import Outcome, Step

IS_TOOL = False

_TRANSIENT: Final = frozenset({401, 403, 407, 408, 425, 429})
_KEY_IN_USE: Final = frozenset({409, 423})


def describe(call: Call) -> Step:
    """See ``KindRules.describe``."""
    return Step(
        call.target, call.label, call.effect, call.key, call.masked_key, call.other_keys, call.header_keys,
        call.caller_keys, call.own_key, call.session, fresh=call.fresh, is_retry=call.is_retry,
        keys_without=call.keys_without, parent=call.parent, kind=call.kind, text=call.text,
        path=str(next(iter(call.address), "")), principal_keys=call.principal_keys, server=call.server,
        differences=call.differences,
    )  # fmt: skip


def outcome(status: int, *, key_may_be_in_use: bool = False) -> Outcome:
    """See ``KindRules.outcome``. A refusal that would be the same the next time, such as 404, is an answer."""
    if is_server_failure(status) or (key_may_be_in_use and status in _KEY_IN_USE):
        return Outcome.UNKNOWN
    return Outcome.FAILED if status in _TRANSIENT or status >= 500 else Outcome.ANSWERED


def render(call: Call, result: object) -> Json:
    """See ``KindRules.render``."""
    return operator_answer(call.api, result)
