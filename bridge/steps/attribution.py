"""Decides which run has asked for a step, from the evidence of ``bridge.calls.identity.attribution``.

A token names the run. Without one, a call belongs to the only run at the agent, or to the only run whose message
it holds. The text of a call may put its token in doubt, but never gives the call to another run.

A run that the sidecar has given up may still be at work, and its calls are refused. It counts as a run until the
agent says that it has ended, for at most ten minutes after its last call. If the sidecar gets that task back, it
runs it again, because a refusal may have made the run fail.

A run that has finished may still work in the background. ``suspects_of_late_call`` tells that work from a stopped
run's.

A rehearsal sends nothing, and soon ends. So a live run's doubtful effect waits for it: see ``awaits_rehearsals``.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum
from typing import Any, Final, NamedTuple

from bridge.calls.identity.attribution import is_run_token, quoted_run
from bridge.calls.identity.keys import Call
from bridge.calls.services.apis import MODELS
from bridge.steps.history import History
from bridge.steps.model import Step

REFUSED_KEY: Final = "refused effect "
"""With a task's id, it names the stored time at which an effect that may be that task's was first refused."""


class Suspect(NamedTuple):
    """A run that may be at work at the agent.

    Attributes:
        messages: the client's messages that it was sent.
        may_send: it is active, its task is owned here, and it is no rehearsal.
        is_zombie: the sidecar has given it up.
        canceled_at: the time at which it was canceled, if the agent says that it has ended.
    """

    token: str
    messages: Sequence[Mapping[str, Any]]
    may_send: bool = True
    is_zombie: bool = False
    canceled_at: float | None = None


class Finished(NamedTuple):
    """A run that has ended its task or its turn by itself.

    Attributes:
        at: the time of that, on the clock of ``Suspect.canceled_at``.
        token_is_shared: a call of another run has carried its token.
    """

    task: str
    run: Suspect
    at: float
    token_is_shared: bool = False


class Doubt(StrEnum):
    """Why a call's token is no evidence. The values label the metric ``calls.unattributed``."""

    NO_TOKEN = ""
    NO_RUN = "no_run"
    FINISHED = "run_finished"  # a worker that the run began may now serve another
    INVALID = "invalid_header"
    AMBIGUOUS = "ambiguous"


class Certain(NamedTuple):
    """This run has made the call."""

    token: str


class Uncertain(NamedTuple):
    """Any of these runs may have made the call, or none. It may go out."""

    tokens: Sequence[str]
    reason: Doubt


class Refused(NamedTuple):
    """The call may be that of a run which must not send it."""


def doubt_of_unknown(token: str) -> Doubt:
    """Returns the doubt about a token that names no active run."""
    return Doubt.FINISHED if is_run_token(token) else Doubt.INVALID


def contradicts_token(call: Call, run: Suspect, active: Iterable[Suspect]) -> bool:
    """Returns whether a call with a run's token holds only another run's message.

    ``active`` is read only if the call lacks its own run's message, so most calls cost the same beside many runs.
    """
    is_evidence = call.api in MODELS or (call.effect.guarded and call.child is None)
    return is_evidence and not _quoted(call, [run]) and _quoted(call, [*active]) is not None


def confirms_token(call: Call, run: Suspect, candidates: Iterable[Suspect]) -> bool:
    """Returns whether a call with a doubtful token holds its run's message. An effect must hold no other's."""
    found = _quoted(call, [run, *(candidates if call.effect.guarded else ())])
    return found is not None and found.token == run.token


def awaits_rehearsals(call: Call, run: Suspect, active: Iterable[Suspect]) -> bool:
    """Returns whether a call with a run's doubtful token waits until the rehearsals among the runs have ended.

    The run's worker may be making the effect for one of them. A turn that ends well has not waited for it.
    """
    return call.effect.guarded and run.may_send and _quoted(call, [*active]) is None


def may_be_rehearsed(step: Step, history: History, *, has_ended: bool) -> bool:
    """Returns whether a rehearsal's history has an effect that such a call may repeat.

    A rehearsal that has ended without one of its effects may have left it to the worker, in a changed form.
    """
    left = history.unused_effects() if has_ended else ()
    return history.find(step) is not None or any(each.has_operation_of(step) for each in left if not each.origin)


def suspects_of_late_call(
    call: Call, candidates: Sequence[Suspect], named: Finished | None, recent: Sequence[Finished], *, is_sure: bool
) -> list[Suspect]:
    """Returns the candidates without the stopped runs that have not made a call, because a finished run has.

    Only the hook's word clears a run whose effect another run may repeat. A canceled run is also cleared by the
    call's text, and by the token of a run that outlasted it: that token counted while its run was active.

    Args:
        call: one whose token is missing, or names no active run.
        candidates: the runs that may be at work.
        named: the finished run whose token it has.
        recent: the runs that have just finished.
        is_sure: the hook has set that token, and has no doubt about it.
    """
    if all(each.may_send for each in candidates):
        return [*candidates]
    finished = [each.run for each in (*recent, named) if each is not None]
    quotes_finished = _quoted(call, [*finished, *candidates]) in finished

    def is_cleared(suspect: Suspect) -> bool:
        if quotes_finished and suspect.canceled_at is not None:
            return True
        if named is None or named.token_is_shared or contradicts_token(call, named.run, [suspect]):
            return False
        return is_sure or (suspect.canceled_at is not None and suspect.canceled_at < named.at)

    return [each for each in candidates if each.may_send or not is_cleared(each)]


def without_token(
    call: Call, doubt: Doubt, candidates: Sequence[Suspect], *, only: str = "", may_send: bool = True
) -> Certain | Uncertain | Refused:
    """Returns the origin of a call whose token is missing or in doubt.

    Args:
        call: the call.
        doubt: why its token is no evidence.
        candidates: the runs that may be at work.
        only: the token of the only run that may be found for certain, or "" for any.
        may_send: False while this sidecar's lease has lapsed.
    """
    if not candidates:
        return Uncertain((), doubt or Doubt.NO_RUN)
    is_guarded, has_finished = call.effect.guarded, doubt is Doubt.FINISHED
    is_alone = len(candidates) == 1 and not (has_finished and is_guarded)
    found = candidates[0] if is_alone else _quoted(call, candidates)
    is_contradicted = doubt is Doubt.AMBIGUOUS and is_guarded and not is_alone
    if found and not is_contradicted and only in ("", found.token) and not (has_finished and found.is_zombie):
        return Certain(found.token)
    # The call may be any candidate's, so it goes out only if that is harmless for all of them.
    live = [each.token for each in candidates if each.may_send]
    if (is_guarded and len(live) < len(candidates)) or not may_send or not (live or has_finished):
        return Refused()
    return Uncertain(live, doubt or Doubt.AMBIGUOUS)


def _quoted(call: Call, runs: Sequence[Suspect]) -> Suspect | None:
    token = quoted_run({each.token: each.messages for each in runs}, call.body)
    return next((each for each in runs if each.token == token), None)
