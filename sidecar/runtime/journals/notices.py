"""Texts for log lines and status messages about orphaned runs, dead letters and finished tasks.

A task's end is logged once, after its commit.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterable, Sequence

from bridge.a2a.protocol.faults import A2AFault
from bridge.entries import TerminalBody, parse_entry
from bridge.journal import Entry, Kind
from bridge.lifecycle.handoff import Handoff, attempts_delta
from bridge.lifecycle.recovery import Reattach, Resume
from sidecar.base.util.command_line import counted

log = logging.getLogger(__name__)

_RELEASED_TEXT = "released to another sidecar, or to this one when its agent is back"
_RETRY = "released, to be retried here or by another sidecar"
_NEXT = {
    "agent_gone": f"its agent is gone; {_RELEASED_TEXT}",
    "agent_hangs": f"its agent hangs; {_RELEASED_TEXT}",
    "store_outage": f"its agent has given up a call while the store was down; {_RETRY}",
    "stale_rows": f"rows of its open transaction have changed; {_RETRY}",
    "cli_killed": f"its agent's CLI was killed; {_RETRY}",
    "no_agent_here": "this sidecar has no agent; released to another sidecar that has one",
    "resume_failed": f"its agent did not resume it; {_RETRY}",
    "owner_failed": f"the sidecar hit an internal error; {_RETRY}",
    "drain": "this sidecar is shutting down; released to another one",
    "operator": "an operator is moving it; released to the next owner",
}
_CAUSES = {
    "agent_gone": "the agent died",
    "agent_hangs": "the agent hung",
    "store_outage": "the store was down",
    "stale_rows": "rows of an open transaction had changed",
    "cli_killed": "the agent's CLI was killed",
    "resume_failed": "the agent did not resume it",
    "run_forgotten": "the agent forgot it",
    "owner_failed": "the sidecar failed",
    "drain": "the sidecar shut down",
    "operator": "an operator moved it",
}
_ERROR = b'{"error":'

BEGINNING_UNKNOWN = (
    "The agent has lost this task. It began before the sidecar was added, and the agent kept no record of its "
    "first message, so it cannot be run again: send the message again as a new task."
)
"""Status text of an adopted task that cannot be rerun."""

ENDLESS = "The agent's output exceeds the journal size limit for one task (journal.task_bytes_max)."
"""Status text of a task that exceeded the journal size limit."""

CREDENTIALS = (
    "The agent no longer accepts the credentials of this task. To resume it, send any message to the task with "
    "valid credentials."
)
"""Status text of a task that waits for new credentials."""

OBSERVED = (
    "The agent has lost this task, and its sidecar only observes (mode = observe), so the task is not run again."
)

UNVERIFIED = (
    "The message was not run: the gateway that took it did not prove that it authenticated the caller. It needs "
    "the group's release, auth options and key."
)

NOT_BEGUN = {
    "unacknowledged": "The message waited too long to begin (journal.unacknowledged_s): send it again.",
    "no_agent": "No agent of the group is reachable: send the message again later.",
    "unreachable": "The agent of sidecar {sidecar} is not reachable: send the message again later.",
}
"""Error texts for a message that reached no agent, keyed by the reason from ``bridge.lifecycle.recovery``."""


def retryable(code: str) -> dict[str, str]:
    """Returns the metadata of an error after which the same message may be sent again."""
    return {"code": code, "retryable": "true"}


def task_ended_error(task_id: str, state: str) -> A2AFault:
    """Returns the error for an operation on a task that has ended."""
    return A2AFault("UnsupportedOperation", f"Task {task_id} is in terminal state {state}", {"taskId": task_id})


def orphaned_message(reason: str) -> str:
    """Returns the log text for an orphaned handoff: the reason and the next step."""
    return f"{_NEXT.get(reason, _RETRY)} ({reason})"


def loss_reasons(entries: Iterable[Entry]) -> list[str]:
    """Returns the reason why each run was orphaned, with "" where no entry records one."""
    found: list[str] = []
    for entry in entries:
        if entry.body is None or entry.kind not in (Kind.BOUND, Kind.ORPHANED):
            continue
        body = parse_entry(entry)
        begun = attempts_delta(entry.kind, body)
        if begun > 0:
            found.append("")
        elif begun < 0:
            del found[-1:]
        elif entry.kind is Kind.ORPHANED and found:
            found[-1] = found[-1] or str(body.get("reason") or "")
    return found


def takeover_line(handoff: Handoff, decision: Reattach | Resume) -> str:
    """Returns the log line of a takeover, with the work that the journal saves."""
    if isinstance(decision, Reattach):
        return "taken over; looking for its run at the agent"
    if handoff.fork and decision.run == 1:
        return f"begins as a fork of task {handoff.fork['task']}"
    saved = ["the work up to its last checkpoint"] if decision.cut else []
    if (calls := handoff.calls) is not None and calls.recorded:
        tokens = f" ({calls.tokens:,} tokens)" if calls.tokens else ""
        saved.append(f"{calls.recorded} recorded call{'' if calls.recorded == 1 else 's'}{tokens}")
    return f"taken over as run {decision.run}; saved: {' and '.join(saved) or 'its message and its output so far'}"


def dead_letter_message(count: int, lost: Sequence[str]) -> str:
    """Returns the status text of a dead letter.

    ``lost`` is the result of ``loss_reasons``.
    """
    causes = Counter(_CAUSES.get(each, "the run was lost") for each in lost)
    if len(causes) == 1:
        summary = f"{next(iter(causes))} in {'it' if count == 1 else 'each of them'}"
    else:
        summary = ", ".join(f"{cause} in {times} of them" for cause, times in causes.items())
    return f"Given up after {counted(count, 'run')}{': ' if summary else ''}{summary}. The full journal is kept."


def log_task_end(handoff: Handoff, entries: Iterable[Entry]) -> None:
    """Logs how the task ended, if its terminal entry is among ``entries``."""
    for entry in entries:
        if entry.kind is handoff.terminal:
            level, text = _end(handoff, entry)
            extra = {"task": handoff.task_id, "fence": entry.fence.n}
            log.log(level, "task %s: %s", handoff.task_id, text, extra=extra)


def _end(handoff: Handoff, entry: Entry) -> tuple[int, str]:
    kind, body, after = entry.kind, entry.body or b"{}", f"after {counted(handoff.attempts, 'run')}"
    if kind is Kind.EXPIRED or (kind is Kind.REPLY and body.startswith(_ERROR)):
        error = parse_entry(entry, TerminalBody).get("error") or {}
        message = (handoff.dispatched.get("key") or {}).get("messageId")
        outcome = "refused" if kind is Kind.EXPIRED else f"answered with error {error.get('code')} {after}"
        return logging.WARNING, f"message {message} was {outcome}: {str(error.get('message'))[:200]}"
    if kind is Kind.REPLY:
        return logging.INFO, f"answered with a message {after}"
    if kind in (Kind.FAILED, Kind.REJECTED):
        reason = parse_entry(entry, TerminalBody).get("reason")
        return logging.WARNING, f"{kind} {after}: {reason}" if reason else f"{kind} by its agent {after}"
    return logging.INFO, f"{kind} {after}"


def not_found(task: str) -> A2AFault:
    """Returns the error for a task that does not exist or belongs to another caller."""
    return A2AFault("TaskNotFound", f"Task {task} was not found", {"taskId": task})
