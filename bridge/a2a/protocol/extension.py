"""The durability extension: the metadata that a participating agent and the sidecar exchange.

All values (*marks*) travel in ``metadata`` under keys that begin with the extension's URI, so other peers relay
them unread. This module removes an agent's marks before clients see the event, validates them, and builds the
marks for agents. It also removes marks from client requests, so a client cannot forge a resume. An invalid mark is
dropped and reported; it does not break the stream.

Agent to sidecar, on a status or artifact event, in the metadata of the event, of its artifact or of its message:

- ``/checkpoint``: any JSON state but null; covers all output up to and including its event.
- ``/effect``: ``{step, phase, key?, result?}`` or a list of them; phase is ``intended``, ``done`` or ``unknown``.
- ``/spend``: ``{usd?, tokens?, steps?}``.
- ``/continues``: true means that this event appends to an existing artifact. The agent's SDK never saw that
  artifact, so it allows only ``append=false``.
- ``/carrier``: true means that this event is a repeated status sent only to carry marks. Clients never see it.

Sidecar to agent, on the message that starts, continues or resumes a run: ``/run`` (see ``run_metadata``). Sidecar
to clients that activated the extension: ``/status`` (see ``current_owner``). Sidecar to all clients:
``/withdrawn`` and ``/order`` (see ``listing``), ``/forgotten``, ``/restored``, ``/asked-again``,
``/unprotected-files``, ``/displaced-files``, ``/unrecorded``, ``/unread`` and ``/review`` (see ``notices``).
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from bridge.jsontext import Json

URI = "urn:dhp:a2a:durable-handoff:v1"
CHECKPOINT = URI + "/checkpoint"
EFFECT = URI + "/effect"
SPEND = URI + "/spend"
CONTINUES = URI + "/continues"
CARRIER = URI + "/carrier"
RUN = URI + "/run"
STATUS = URI + "/status"
WITHDRAWN = URI + "/withdrawn"
ORDER = URI + "/order"
FORGOTTEN = URI + "/forgotten"
UNREAD = URI + "/unread"
REVIEW = URI + "/review"
RESTORED = URI + "/restored"
UNSAVED_FILES = URI + "/unsaved-files"
IGNORED_FILES = URI + "/ignored-files"
DISPLACED_FILES = URI + "/displaced-files"
ASKED_AGAIN = URI + "/asked-again"
UNPROTECTED_FILES = URI + "/unprotected-files"
UNRECORDED = URI + "/unrecorded"

BOUND_NOTICES = {
    "forgotten": FORGOTTEN, "restored": RESTORED, "files": UNPROTECTED_FILES, "unrecorded": UNRECORDED,
}  # fmt: skip
"""The members of a ``bound`` entry that hold a notice, with the notice's key in the task's metadata."""

PHASES = ("intended", "done", "unknown")
SPENT = ("usd", "tokens", "steps")


@dataclass(frozen=True, slots=True)
class Marks:
    """The durability extension's metadata (marks) on one agent event: checkpoint, effects and spending.

    Attributes:
        checkpoint: the run's state; None if the event carries none.
        effects: ``{step, phase, key?, result?}`` in order.
        spend: usage since the previous spend mark: any of ``usd``, ``tokens`` and ``steps``.
        bare: the event only carries marks and adds nothing to the task (``/carrier``, or an empty append).
        problems: descriptions of invalid marks that were dropped, for the log.
    """

    checkpoint: Any = None
    effects: tuple[Json, ...] = ()
    spend: Mapping[str, float] | None = None
    bare: bool = False
    problems: tuple[str, ...] = ()


NO_MARKS = Marks()


def take(event: Json) -> tuple[Marks, Json]:
    """Removes the extension's marks from an agent's event and parses them.

    Args:
        event: a StreamResponse; changed in place if it has any key of the extension.

    Returns:
        The marks (the ``NO_MARKS`` object if there are none) and ``event``.
    """
    update = event.get("artifactUpdate")
    if update is not None:
        content = update.get("artifact") or {}
    else:
        update = event.get("statusUpdate")
        if update is None:
            for holder in _holders(event):
                _strip(holder)
            # Keep ``/continues``: it tells ``run_reconciler`` that the artifact lacks its beginning.
            for artifact in (event.get("task") or {}).get("artifacts") or ():
                _strip(artifact, except_key=CONTINUES)
            return NO_MARKS, event
        content = (update.get("status") or {}).get("message") or {}
    if "metadata" not in update and "metadata" not in content:
        return NO_MARKS, event
    found: Json = {}
    for holder in (content, update):
        found |= _strip(holder)
    if not found:
        return NO_MARKS, event
    if found.get(CONTINUES) is True and "artifact" in update:
        update["append"] = True
    return _read(found, bare=found.get(CARRIER) is True or _is_bare(update)), event


def clean(params: Json) -> Json:
    """Returns client parameters without the extension's keys, so that a client cannot forge a resume.

    Args:
        params: the parameters of a send. Not changed.

    Returns:
        ``params`` itself if there is nothing to remove.
    """
    for name in ("message", "metadata"):
        part = params.get(name) or {}
        metadata = part if name == "metadata" else part.get("metadata")
        if isinstance(metadata, dict) and any(key.startswith(URI) for key in metadata):
            remaining = {key: value for key, value in metadata.items() if not key.startswith(URI)}
            params = {**params, name: remaining if name == "metadata" else {**part, "metadata": remaining}}
    return params


def run_metadata(attempt: int, fence: int, task: str, resume: Json | None = None) -> Json:
    """Builds the value of the ``/run`` mark.

    Args:
        attempt: 1 for the first run of the task, 2 after the first takeover.
        fence: the fence number under which this run's output is journalled.
        task: the public task id, the same in every attempt.
        resume: ``{checkpoint?, receipts, delivered}``; None if there is no earlier progress. Its presence tells
            the agent that the client's message is not new.
    """
    run: Json = {"attempt": attempt, "fence": fence, "task": task}
    if resume is not None:
        run["resume"] = resume
    return run


def _holders(event: Json) -> Iterable[Json]:
    # A Task repeats the agent's stored data: old marks merged into its metadata, and received messages with their
    # ``/run``. None of these marks is new.
    message = event.get("message")
    if message is not None:
        yield message
    task = event.get("task")
    if task is not None:
        yield task
        yield (task.get("status") or {}).get("message") or {}
        yield from task.get("history") or ()


def _strip(holder: Json, *, except_key: str = "") -> Json:
    metadata = holder.get("metadata")
    if not isinstance(metadata, dict):
        return {}
    found = {key: value for key, value in metadata.items() if key.startswith(URI)}
    for key in found:
        if key != except_key:
            del metadata[key]
    if found and not metadata:
        del holder["metadata"]
    return found


def _is_bare(update: Json) -> bool:
    artifact = update.get("artifact")
    if artifact is None or not update.get("append") or update.get("lastChunk"):
        return False
    return not any(value for name, value in artifact.items() if name != "artifactId")


def _read(found: Json, *, bare: bool) -> Marks:
    problems: list[str] = []
    effects: list[Json] = []
    raw = found.get(EFFECT)
    for each in raw if isinstance(raw, list) else [] if raw is None else [raw]:
        effect = _effect(each)
        if effect is None:
            problems.append(f"{EFFECT}: not an object of the form {{step, phase, key?, result?}}")
        else:
            effects.append(effect)
    spend = None
    if found.get(SPEND) is not None:
        spend = _spend(found[SPEND])
        if spend is None:
            problems.append(f"{SPEND}: not an object {{usd?, tokens?, steps?}} of non-negative numbers")
    return Marks(found.get(CHECKPOINT), tuple(effects), spend, bare, tuple(problems))


def _effect(value: Any) -> Json | None:
    if not isinstance(value, dict) or value.get("phase") not in PHASES:
        return None
    step, key = value.get("step"), value.get("key")
    if not isinstance(step, str) or not step or not (key is None or isinstance(key, str)):
        return None
    return {name: value[name] for name in ("step", "phase", "key", "result") if value.get(name) is not None}


def _spend(value: Any) -> dict[str, float] | None:
    if not isinstance(value, dict):
        return None
    spent = {name: value[name] for name in SPENT if value.get(name) is not None}
    for amount in spent.values():
        if isinstance(amount, bool) or not isinstance(amount, int | float) or not 0 <= amount < math.inf:
            return None
    return spent or None
