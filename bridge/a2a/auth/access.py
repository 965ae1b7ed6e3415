"""The rules for who may use a task when the agent authenticates callers and the sidecar does not.

The agent decides whenever it can. If it is down or has forgotten the task, the journal decides: the task is open
to the credentials that the agent has accepted for it. Those are in the ``dispatched`` entry and in *grants*, which
are ``answered`` entries with the messageId ``credentials``.

In this module, a task's *owner* is the caller that created it. The sidecar that holds its fence is the ``holder``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from enum import Enum, StrEnum, auto
from typing import Any, NamedTuple

from bridge.a2a.auth.credentials import Credentials
from bridge.a2a.protocol.faults import ERRORS, REFUSALS
from bridge.a2a.task.journal_fold import message_of
from bridge.journal import Kind
from bridge.jsontext import Json, objects_in
from bridge.lifecycle import answered
from bridge.lifecycle.envelope import is_random_uuid
from bridge.lifecycle.states import State

# -----------------------------------------------------------------------------------------------------------------
# The part of a journal that decides access.


OPEN: Json = answered.encode(answered.OpenToAll())
"""The grant to callers without credentials."""

GRANTS_MAX = 16
GRANT_EVERY_MS = 60_000
"""The interval between grants of a task that has many: some clients sign every request."""

FOLDED = frozenset({Kind.DISPATCHED, Kind.CLAIMED, Kind.BOUND, Kind.ANSWERED})
UNIQUE_ID_CHARACTERS = 16
"""A shorter task id may be a number, which an agent uses again after a restart."""


@dataclass(frozen=True, slots=True)
class TaskAccess:
    """A task's creator, and the run about which the agent can be asked.

    Attributes:
        tenant, principal: the caller that made the task.
        owner: the credentials of the first message; None if they were not stored or cannot be decrypted.
        lost: they were stored, but cannot be decrypted.
        granted: other credentials that the agent has accepted for the task, oldest first.
        granted_at: the time of the last grant, in Unix milliseconds.
        open: the agent serves the task to callers without credentials.
        message_id: the id of the first message.
        group: the group of agents that the task belongs to.
        holder: the name of the sidecar that claimed the task last.
        host, endpoint: the sidecar and the agent that have the run.
        agent_task, agent_context: the run's ids at that agent; "" while unknown.
        state: the handoff's state.
    """

    tenant: str = ""
    principal: str = ""
    owner: Credentials | None = None
    lost: bool = False
    granted: tuple[Credentials, ...] = ()
    granted_at: int = 0
    open: bool = False
    message_id: str = ""
    group: str = ""
    holder: str = ""
    host: str = ""
    endpoint: str = ""
    agent_task: str = ""
    agent_context: str = ""
    state: State = State.ABSENT

    @property
    def anonymous(self) -> bool:
        """Whether the task was made without credentials."""
        return self.owner is not None and not self.owner.exact

    @property
    def public(self) -> bool:
        """Whether the agent has accepted a caller without credentials for the task."""
        return self.open or self.anonymous

    @property
    def between_runs(self) -> bool:
        """Whether no agent knows the task now, but one soon will."""
        starting = self.state is State.RUNNING and not self.agent_task
        return starting or self.state in (State.DISPATCHED, State.CLAIMED, State.ORPHANED)

    @property
    def reusable_id(self) -> bool:
        """Whether the agent may number its tasks, so that after a restart the run's id names another task."""
        return len(self.agent_task) < UNIQUE_ID_CHARACTERS

    def is_run(self, found: AgentTask | None) -> bool:
        """Returns whether a task that the agent shows under the run's id is that run."""
        if found is None or (found.context and self.agent_context not in ("", found.context)):
            return False
        return not (self.reusable_id and found.messages and self.message_id) or self.message_id in found.messages

    def takes_grant(self, now_ms: int) -> bool:
        """Returns whether another grant may be journalled now."""
        return len(self.granted) < GRANTS_MAX or now_ms - self.granted_at >= GRANT_EVERY_MS


def advance(
    access: TaskAccess, kind: Kind, body: Any, credentials_in: Callable[[Json], Credentials | None]
) -> TaskAccess:
    """Applies an entry of a kind in ``FOLDED``.

    ``credentials_in`` decrypts the credentials in a body, and returns None if they are unknown.
    """
    if kind is Kind.DISPATCHED:
        key, owner = body["key"], credentials_in(body)
        return TaskAccess(
            key["tenant"],
            key["principal"],
            owner,
            lost=owner is None and ("headers" in body or "digests" in body),
            message_id=(message_of(body) or {}).get("messageId") or "",
            group=body.get("group") or "",
        )
    if kind is Kind.CLAIMED:
        return replace(access, holder=body["owner"])
    if kind is Kind.BOUND:
        run = {"agent_task": body.get("task", ""), "agent_context": body.get("context", "")}
        return replace(access, host=access.holder, endpoint=body.get("endpoint", ""), **run)
    record = answered.decode(body)
    if isinstance(record, answered.OpenToAll):
        return replace(access, open=True)
    is_grant = isinstance(record, answered.CredentialsAccepted | answered.CredentialsInForce)
    credentials = credentials_in(body) if is_grant else None
    if credentials is None or not credentials.exact:
        return access
    granted = (*(each for each in access.granted if each != credentials), credentials)[-GRANTS_MAX:]
    return replace(access, granted=granted, granted_at=body.get("at", access.granted_at))


# -----------------------------------------------------------------------------------------------------------------
# The agent's answers.


class Answer(StrEnum):
    """The agent's decision about a caller's access, as its response shows it."""

    FOUND = "found"
    MISSING = "missing"  # the task is forgotten or hidden from the caller, or the operation is not implemented
    REFUSED = "refused"
    SILENT = "silent"  # no response, or one that asks to try again


class AgentTask(NamedTuple):
    """The facts that identify one of the agent's tasks: its context, and the ids of the client's messages."""

    context: str
    messages: tuple[str, ...]


_NOT_FOUND = re.compile(r"task\b.{0,80}\bnot[ _]?found|(no such|unknown) task", re.IGNORECASE)
_REFUSAL = re.compile(
    r"auth|token|credential|forbidden|permission|denied|api.?key|not allowed|revoked|log.?in|scope", re.IGNORECASE
)
_UNSUPPORTED = {ERRORS[name].jsonrpc for name in ("MethodNotFound", "PushNotificationNotSupported")}
_NOT_IMPLEMENTED = (404, 405, 501)


def answer_of_failure(status: int, error: Mapping[str, Any] | None) -> Answer:
    """Classifies a failed request.

    JSON-RPC has no code for refused credentials, and agents use any, so the error's text decides.

    Args:
        status: the HTTP status; 0 if there was none.
        error: the JSON-RPC error, if there was one.
    """
    if status in REFUSALS:
        return Answer.REFUSED
    if status in (429, 502, 503, 504) or (error is None and status not in _NOT_IMPLEMENTED):
        return Answer.SILENT
    code, text = (error or {}).get("code"), str((error or {}).get("message", ""))
    if code in _UNSUPPORTED or _NOT_FOUND.search(text):
        return Answer.MISSING
    return Answer.REFUSED if code in (401, 403, -32401, -32403) or _REFUSAL.search(text) else Answer.MISSING


def tasks_in(result: Json) -> dict[str, AgentTask]:
    """Returns the tasks in a Task or a ListTasksResponse, by id. Malformed parts are skipped."""
    found = {}
    for task in objects_in(result.get("tasks", [result])):
        user_messages = (each for each in objects_in(task.get("history")) if each.get("role") == "ROLE_USER")
        messages = tuple(str(each.get("messageId")) for each in user_messages)
        found[str(task.get("id"))] = AgentTask(str(task.get("contextId") or ""), messages)
    return found


# -----------------------------------------------------------------------------------------------------------------
# The decisions.


class CallerRelation(Enum):
    """The relation of a caller's credentials to those that the journal records."""

    OWNER = auto()  # they include those of the first message
    GRANTED = auto()  # they include some that the agent has accepted since
    UNRESTRICTED = auto()  # the task needs none, or its creator's were never stored
    SAME_SUBJECT = auto()  # they differ from the owner's only in a JWT that claims the same subject
    UNRELATED = auto()

    @property
    def is_recognised(self) -> bool:
        """Whether the caller may use the task when the agent cannot say."""
        return self in (CallerRelation.OWNER, CallerRelation.GRANTED, CallerRelation.UNRESTRICTED)


def caller_relation(access: TaskAccess, presented: Credentials) -> CallerRelation:
    """Compares a caller's credentials with a task's."""
    owner = access.owner
    if owner is not None and owner.is_subset_of(presented) and (owner.exact or not presented.exact):
        return CallerRelation.OWNER
    if any(each.is_subset_of(presented) for each in access.granted):
        return CallerRelation.GRANTED
    if access.public or (owner is None and not access.lost):
        return CallerRelation.UNRESTRICTED
    # No further credential is allowed here, because that might be the one which the agent accepts.
    if owner is not None and owner.subjects == presented.salted(owner.salt).subjects:
        return CallerRelation.SAME_SUBJECT
    return CallerRelation.UNRELATED


def is_creator(access: TaskAccess, presented: Credentials, verified: Credentials) -> bool:
    """Returns whether an authenticated caller may use a task from before the sidecar authenticated callers.

    The agent is not asked, because it now sees the sidecar's credentials.

    ``verified`` are those ``presented`` credentials whose JWT the sidecar has verified.
    """
    if access.owner is None:
        return not access.lost
    return any(
        each.subjects <= verified.salted(each.salt).subjects or each.is_subset_of(presented)
        for each in (access.owner, *access.granted)
    )


class Verdict(Enum):
    """The decision about a request."""

    ALLOW = auto()
    HIDE = auto()  # answer as for a task that does not exist
    REFUSE = auto()  # pass on the agent's refusal
    UNKNOWN = auto()  # only the agent could tell, and it does not respond
    IF_VERIFIED = auto()  # allow if the agent verifies JWTs, which proves the claimed subject; else hide
    IF_FORGOTTEN = auto()  # allow if the agent does not show the task to anonymous callers either; else hide


def decide(access: TaskAccess, standing: CallerRelation, answer: Answer) -> Verdict:
    """Decides a request from the journal's knowledge and the agent's answer to the caller's credentials."""
    if answer is Answer.FOUND:
        return Verdict.ALLOW
    if answer is Answer.REFUSED:
        return Verdict.REFUSE
    if answer is Answer.SILENT:
        return Verdict.ALLOW if standing.is_recognised else Verdict.UNKNOWN
    if standing is CallerRelation.UNRESTRICTED and access.anonymous:
        return Verdict.IF_FORGOTTEN
    if standing is CallerRelation.SAME_SUBJECT:
        return Verdict.IF_VERIFIED
    return Verdict.ALLOW if standing.is_recognised else Verdict.HIDE


def may_repeat(message_id: str, *, same_content: bool, identified: bool, durable: bool) -> bool:
    """Returns whether a message may count as a retry of an earlier one with the same id and an accessible task.

    Args:
        message_id: the id of both.
        same_content: they are equal.
        identified: both are known to come from one caller, who is not anonymous.
        durable: the caller activated the durability extension, and so promises not to reuse ids.
    """
    return (same_content or identified) if durable else (same_content and is_random_uuid(message_id))
