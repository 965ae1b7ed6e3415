"""The operations of the worker service: JSON in, JSON out.

The signatures and docstrings of ``WorkerService``'s operations are also the OpenAPI document (``openapi``). The
worker library checks the values, so every adapter refuses the same input with the same error.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import cache
from itertools import islice
from pathlib import Path
from typing import Any, Final, Literal, Protocol, TypedDict, cast, get_args

from bridge.journal import Kind
from bridge.jsontext import parse, write
from bridge.lifecycle.approval import NO_APPROVER, question_of
from bridge.lifecycle.work import Work, task_of_work
from sidecar import worker
from sidecar.base.errors import BadInput, Ended, StoreCorrupt
from sidecar.base.ports import BlockingStore
from sidecar.base.records import Json
from sidecar.worker import validation
from sidecar.worker.api.leases import HeldClaim, Leases
from sidecar.worker.handoffs import approval
from sidecar.worker.handoffs.claims import retry_while_held, take_back
from sidecar.worker.handoffs.effects import Effect, checkpoint_due
from sidecar.worker.handoffs.intents import DISPATCHER
from sidecar.worker.handoffs.queries import Status, inspect_fold, status_of
from sidecar.worker.ledger import DONE, NOT_DONE, AwaitingApproval, Receipts
from sidecar.worker.storage.routes import ROUTES
from sidecar.worker.storage.store import Store

Unfinished = Literal["dispatched", "claimed", "running", "orphaned", "suspended", "review"]
Outcome = Literal["not_done", "raised", "unknown"]

LEASE_S: Final = 30.0
LEASE_RANGE_S: Final = (0.5, 86_400)
WAIT_MAX_S: Final = 3600
LISTED_MAX: Final = 1000

_REQUEST: Final[ContextVar[str]] = ContextVar("request", default="")
"""The id of the request being served, if its sender may repeat it."""


class Service(Protocol):
    """A worker service, in this process or behind a URL."""

    def call(self, operation: str, /, **arguments: Any) -> Json:
        """Carries out one of ``WorkerService``'s operations and returns its answer, or raises ``SidecarError``."""
        ...

    def close(self) -> None:
        """Closes the service. One in this process releases its claims."""
        ...


def open_service(where: str | Path) -> Service:
    """Returns the service for anything that ``Store`` opens. Raises the errors of ``Store``."""
    store = Store(where)
    return store.remote or WorkerService(store)


class Dispatched(TypedDict):
    """The handoff's id."""

    handoff: str


class Claimed(TypedDict):
    """A claim. Present `fence` with every later request, and send one at least every `lease_s` seconds."""

    handoff: str
    fence: int
    worker_id: str
    attempt: int
    task_kind: str
    inputs: Json
    resume_from: Any
    lease_s: float


class Written(TypedDict):
    """The journal position of the request's last entry, which is durable; 0 if it wrote none."""

    position: int


class Listed(Status):
    """A handoff's status and kind."""

    task_kind: str


class Listing(TypedDict):
    """A page of handoffs, and whether more follow."""

    handoffs: list[Listed]
    more: bool


class Checkpoint(TypedDict):
    """The latest checkpoint, or null."""

    checkpoint: Any


class Journal(TypedDict):
    """A journal, with one JSON entry per line."""

    journal: str


class EffectState(TypedDict):
    """An effect that is `new`, `open` (begun, and without a receipt) or `done`, with its `result`.

    `checkpoint_due` means that the receipt was recorded without the checkpoint that belongs to it.
    """

    state: Literal["new", "open", "done"]
    key: str
    result: Any
    checkpoint_due: bool


class Receipt(TypedDict):
    """The result in the effect's receipt, and whether this request recorded it."""

    result: Any
    recorded: bool


class Approval(TypedDict):
    """An approval request's id and state, and the name under which it was answered."""

    request: str
    state: Literal["pending", "approved", "denied", "expired"]
    by: str


class AskedApproval(Approval):
    """An approval request, with the action that it asks for."""

    action: str


class WorkerService:
    """The ``Service`` of a store that this process has opened. Thread-safe.

    Args:
        store: the store; the service closes it.
        grace_s: see ``Leases``. With 0, the claims end with this process.
    """

    def __init__(self, store: Store, grace_s: float = 0.0) -> None:
        self.store, self._leases = store, Leases(store, grace_s)

    def call(self, operation: str, /, **arguments: Any) -> Json:
        """See ``Service``."""
        try:
            signature_of(operation).bind(self, **arguments)
        except TypeError as error:
            names = ", ".join([*signature_of(operation).parameters][1:]) or "none"
            raise BadInput(f"{operation}: {error!s:.200}", f"its arguments are: {names}") from None
        answer: Json = getattr(self, operation)(**arguments)
        return answer

    def call_once(self, request: str, operation: str, arguments: Json, uid: int | None = None) -> Json:
        """Like ``call``, but a later call with the same ``request`` id is a repeat, and is not applied again.

        A handoff that it dispatches belongs to the user ``uid``.
        """
        before, dispatcher = _REQUEST.set(request), DISPATCHER.set(uid)
        try:
            return self.call(operation, **arguments)
        finally:
            _REQUEST.reset(before)
            DISPATCHER.reset(dispatcher)

    def dispatcher(self, handoff: str) -> int | None:
        """Returns the user that has dispatched a handoff without being an operator, or None."""
        return inspect_fold(self.store, handoff, lambda work: work.handoff.dispatched.get("uid"))

    def close(self) -> None:
        """See ``Service``."""
        self._leases.close()

    # --- without a claim --------------------------------------------------------------------------------------

    def health(self) -> Json:
        """Checks that the store can be read, and counts the `handoffs` that have not ended."""
        self.store.voter.read(task_of_work("0" * 64))  # in a cluster, this needs a majority
        return {"status": "ok", "handoffs": len(cast("BlockingStore", self.store.voter).open_work())}

    def dispatch(  # noqa: PLR0913 - each argument is part of the intent
        self, *, task_kind: str, inputs: Json | None = None, output_schema: Json | bool | None = None,
        budget: dict[str, float] | None = None, deadline: str | None = None, key: str | None = None,
        parent: str | None = None, capabilities: dict[str, list[str]] | None = None,
        approvals: list[str] | None = None,
    ) -> Dispatched:  # fmt: skip
        """Creates a handoff. The same arguments return the same handoff; give another `key` to run it again."""
        handoff = worker.dispatch(
            self.store, task_kind, inputs, output_schema, budget, deadline=deadline, key=key, parent=parent,
            capabilities=capabilities, approvals=approvals,
        )  # fmt: skip
        return {"handoff": handoff}

    def status(self, *, handoff: str) -> Status:
        """Returns a handoff's status, and its result once it is completed."""
        return inspect_fold(self.store, handoff, self._status)

    def intent(self, *, handoff: str) -> Json:
        """Returns what was dispatched: `kind`, `inputs`, `contract` and `parent`."""
        intent: Json = inspect_fold(self.store, handoff, lambda work: parse(write(work.intent)))
        return intent

    def last_checkpoint(self, *, handoff: str) -> Checkpoint:
        """Returns a handoff's latest checkpoint."""
        return {"checkpoint": worker.last_checkpoint(self.store, handoff)}

    def export(self, *, handoff: str) -> Journal:
        """Returns a handoff's journal."""
        return {"journal": worker.export(self.store, handoff).decode()}

    def receive(self, *, journal: str) -> Dispatched:
        """Imports a journal that was exported from another store."""
        if not isinstance(journal, str):
            raise BadInput(f"journal: {validation.short_repr(journal)} is not text", "give what export returned")
        return {"handoff": worker.receive(self.store, journal.encode(errors="replace"))}

    # --- claims -----------------------------------------------------------------------------------------------

    def claim(
        self, *, handoff: str, worker_id: str, lease_s: float = LEASE_S, stall_s: float | None = None
    ) -> Claimed:
        """Claims a handoff that has no live owner.

        It is orphaned after `lease_s` seconds without a request, or `stall_s` seconds without progress.
        """
        return self._claim(handoff, worker_id, lease_s, stall_s, resuming=False)

    def recover(
        self, *, handoff: str, worker_id: str, wait_s: float = 0.0, lease_s: float = LEASE_S,
        stall_s: float | None = None,
    ) -> Claimed:  # fmt: skip
        """Waits up to `wait_s` seconds for a handoff's owner to die or release it, and claims it."""
        wait_s = _check_range("wait_s", validation.seconds("wait_s", wait_s), 0, WAIT_MAX_S)
        return retry_while_held(lambda: self._claim(handoff, worker_id, lease_s, stall_s, resuming=False), wait_s)

    def resume(
        self, *, handoff: str, worker_id: str, lease_s: float = LEASE_S, stall_s: float | None = None
    ) -> Claimed:
        """Claims a suspended handoff without using an attempt, and any other one like `claim`."""
        return self._claim(handoff, worker_id, lease_s, stall_s, resuming=True)

    def heartbeat(self, *, handoff: str, fence: int) -> Written:
        """Renews the lease, as every request with a fence does, and checks that the claim still holds."""
        with suppress(AwaitingApproval):
            self._run(handoff, fence, lambda claim: claim.context.heartbeat())
        return {"position": 0}

    def checkpoint(self, *, handoff: str, fence: int, state: Any) -> Written:
        """Records the state from which a later worker continues: any JSON value except null."""
        validation.checkpoint(state)
        return self._run(handoff, fence, lambda claim: claim.context.checkpoint(state))

    def note_step(self, *, handoff: str, fence: int, count: int = 1) -> Written:
        """Counts steps against `max_steps`."""
        validation.amount("count", count, whole=True)
        return self._run(handoff, fence, lambda claim: claim.context.note_step(count))

    def note_spend(self, *, handoff: str, fence: int, usd: float) -> Written:
        """Counts spend against `max_spend_usd`."""
        validation.amount("usd", usd)
        return self._run(handoff, fence, lambda claim: claim.context.note_spend(usd))

    def note_activity(self, *, handoff: str, fence: int) -> Written:
        """Reports progress, which restarts the claim's `stall_s`."""

        def note(claim: HeldClaim) -> None:
            claim.context.note_activity()
            claim.context.heartbeat()

        return self._run(handoff, fence, note)

    def require_capability(self, *, handoff: str, fence: int, domain: str, resource: str) -> Written:
        """Fails with `capability_denied` unless the dispatch allowed a resource."""
        validation.name("domain", domain)
        validation.name("resource", resource)
        return self._run(handoff, fence, lambda claim: claim.context.require_capability(domain, resource))

    def complete(self, *, handoff: str, fence: int, result: Any) -> Written:
        """Ends the handoff with a result that satisfies its `output_schema`. A repeat is not an error."""
        text = validation.json("result", result)
        try:
            return self._run(handoff, fence, lambda claim: claim.context.complete(result))
        except Ended:
            end = inspect_fold(self.store, handoff, lambda work: work.end)
            if "result" not in end or write(end["result"]) != write(parse(text)):
                raise
        return {"position": 0}

    def fail(self, *, handoff: str, fence: int, reason: str) -> Written:
        """Ends the handoff as failed; no worker will retry it."""
        validation.text("reason", reason)
        return self._run(handoff, fence, lambda claim: claim.context.fail(reason))

    def release(
        self, *, handoff: str, fence: int, reason: str = "", failed: bool = False, unused: bool = False
    ) -> Written:
        """Lets another worker continue.

        `failed` records that the worker met an error. `unused` takes back a claim on which no work was begun.
        """
        validation.text("reason", reason, empty=True)
        cause = "worker_failed" if _flag("failed", failed) else "released"
        if _flag("unused", unused):
            return self._run(handoff, fence, _take_back)
        return self._run(handoff, fence, lambda claim: claim.context.hold.leave(Kind.ORPHANED, cause, reason))

    def suspend(self, *, handoff: str, fence: int, reason: str = "") -> Written:
        """Pauses the handoff until `resume`, here or, after `export` and `receive`, in another store."""
        validation.text("reason", reason, empty=True)
        return self._run(
            handoff, fence, lambda claim: claim.context.hold.leave(Kind.SUSPENDED, "suspended", reason)
        )

    # --- effects ----------------------------------------------------------------------------------------------

    def effect(self, *, handoff: str, step: str) -> EffectState:
        """Returns what the journal knows about an effect."""
        validation.name("step", step)

        def inspect(work: Work) -> EffectState:
            receipts = Receipts(work.marks)
            done, key = receipts.done(step), receipts.open_key(step)
            keys = (mark["key"] for mark in reversed(work.marks) if mark["step"] == step and mark.get("key"))
            return {
                "state": "done" if done else "new" if key is None else "open",
                "key": key or next(keys, f"{handoff}/{step}"),
                "result": parse(write(receipts.result(step))) if done else None,
                "checkpoint_due": checkpoint_due(work, step),
            }

        return inspect_fold(self.store, handoff, inspect)

    def begin_effect(
        self, *, handoff: str, fence: int, step: str, key: str | None = None, again: bool = False
    ) -> EffectState:
        """Journals the intent to perform an effect. Perform it, under `key`, only if the answer is `new`.

        If it is `open`, find out whether it happened: then record it, or begin it `again`. End a `new` or `open`
        effect with `record_effect` or `abandon_effect`.
        """
        validation.name("step", step)
        if key is not None:
            validation.name("key", key)
        _flag("again", again)

        def begin(claim: HeldClaim) -> None:
            claim.context.heartbeat()
            _end_effect(claim, step)
            effect = claim.effects[step] = Effect(claim.context.hold, step, key)
            if effect.has_receipt:
                _end_effect(claim, step)
            elif again or not effect.open:
                effect.intend()

        with self._leases.lock_for(handoff):
            intended = self._run(handoff, fence, begin)["position"]
            found = self.effect(handoff=handoff, step=step)
        return {**found, "state": "new"} if intended and found["state"] == "open" else found

    def record_effect(
        self, *, handoff: str, fence: int, step: str, result: Any, checkpoint: Any = None,
        checkpoint_due: bool = False,
    ) -> Receipt:  # fmt: skip
        """Records an effect's receipt and, atomically, a checkpoint. A step's first receipt is never replaced."""
        validation.name("step", step)
        validation.json("result", result)
        validation.json("checkpoint", checkpoint)
        _flag("checkpoint_due", checkpoint_due)
        state = None if checkpoint is None else lambda _: checkpoint

        def record(claim: HeldClaim) -> None:
            with claim.effects.pop(step, None) or Effect(claim.context.hold, step, None) as effect:
                if not effect.has_receipt:
                    effect.done(result, state, due=checkpoint_due)
                elif not checkpoint_due:
                    claim.context.heartbeat()
                    effect.stored_result(state)

        recorded = self._run(handoff, fence, record)["position"] > 0
        return {"result": self.effect(handoff=handoff, step=step)["result"], "recorded": recorded}

    def abandon_effect(self, *, handoff: str, fence: int, step: str, outcome: Outcome) -> Written:
        """Ends an effect without a receipt.

        `not_done`: it did not happen. `raised`: it may have, and stays open. `unknown`: only an operator can find
        out, so the handoff goes to review and the request fails with `unknown_outcome`.
        """
        validation.name("step", step)
        _choice("outcome", outcome, Outcome)

        def abandon(claim: HeldClaim) -> None:
            with claim.effects.pop(step, None) or Effect(claim.context.hold, step, None) as effect:
                if effect.open and outcome == "unknown":
                    effect.review()
                elif effect.open and outcome == "not_done":
                    effect.done(NOT_DONE, None)
                else:
                    claim.context.heartbeat()

        return self._run(handoff, fence, abandon)

    # --- approvals --------------------------------------------------------------------------------------------

    def request_approval(
        self, *, handoff: str, fence: int, action: str, details: Any = None, action_class: str | None = None,
        wait_s: float = 300.0,
    ) -> Approval:  # fmt: skip
        """Asks a person to approve an action within `wait_s` seconds, and returns at once.

        Repeat the request until it is `approved` or fails with `approval_denied`. The fence stays valid.
        """
        request = approval.Request(action, details)
        validation.seconds("wait_s", wait_s)
        if action_class is not None:
            validation.name("action_class", action_class)
        try:
            submitted = self._run(
                handoff, fence, lambda claim: request.submit(claim.context.hold, action_class, wait_s)
            )
        except AwaitingApproval:
            if self.status(handoff=handoff)["request"] not in (request.id, ""):
                raise
            return {"request": request.id, "state": "pending", "by": ""}
        return {"request": request.id, "state": "pending" if submitted["position"] else "approved", "by": ""}

    def approval(self, *, handoff: str, request: str) -> AskedApproval:
        """Returns the state of an approval request."""
        validation.name("request", request)

        def found(mark: Json, state: Any, by: str = "") -> AskedApproval:
            return {"request": request, "state": state, "by": by, "action": approval.action_of(mark)}

        def inspect(work: Work) -> AskedApproval:
            question, mark = question_of(work.handoff), approval.answer_to(work, request)
            if question is not None and question.request == request:
                expired = question.expired(validation.now_ms())
                return found((work.handoff.review or {})["effects"][0], "expired" if expired else "pending")
            if mark is None:
                message = f"handoff {handoff[:12]} has no approval request {request!r}"
                raise BadInput(message, "give the id that request_approval or status returned")
            if mark["by"] == NO_APPROVER:
                return found(mark, "expired")
            return found(mark, "approved" if mark["phase"] == DONE else "denied", mark["by"])

        return inspect_fold(self.store, handoff, inspect)

    def approve(self, *, handoff: str, request: str, approver: str) -> Approval:
        """Approves the pending request. The approver's name must differ from the worker's."""
        return self._answer(handoff, request, approver, approved=True)

    def deny(self, *, handoff: str, request: str, approver: str) -> Approval:
        """Denies the pending request."""
        return self._answer(handoff, request, approver, approved=False)

    # --- helpers ----------------------------------------------------------------------------------------------

    def _answer(self, handoff: str, request: str, approver: str, *, approved: bool) -> Approval:
        validation.name("approver", approver)
        with self._leases.lock_for(handoff):
            approval.answer(self.store, handoff, approver, request, approved=approved, once=_REQUEST.get())
        return {"request": request, "state": "approved" if approved else "denied", "by": approver}

    def _claim(
        self, handoff: str, worker_id: str, lease_s: float, stall_s: float | None, *, resuming: bool
    ) -> Claimed:
        validation.claimant(worker_id, stall_s)
        lease_s = _check_range("lease_s", validation.seconds("lease_s", lease_s), *LEASE_RANGE_S)
        claim = self._leases.claim(handoff, worker_id, lease_s, stall_s, _REQUEST.get(), resuming=resuming)
        context = claim.context
        return {
            "handoff": handoff, "fence": claim.fence, "worker_id": worker_id, "attempt": context.attempt,
            "task_kind": context.kind, "inputs": context.inputs, "resume_from": context.last_checkpoint,
            "lease_s": claim.lease_s,
        }  # fmt: skip

    def _run(self, handoff: str, fence: int, action: Callable[[HeldClaim], object]) -> Written:
        if type(fence) is not int or not 0 < fence < 1 << 63:
            raise BadInput(
                f"fence: {validation.short_repr(fence)} is not a fence", "give the number that claim returned"
            )
        return {"position": self._leases.run(handoff, fence, _REQUEST.get(), action)}

    def _status(self, work: Work) -> Status:
        found = status_of(self.store, work)
        return {**found, "status": "running"} if self._leases.is_reserved(work) else found

    def _list_item(self, task: str) -> Listed | None:
        """Returns None for a journal that is damaged, which ``review list`` shows, or is gone."""
        with suppress(StoreCorrupt):
            work = self.store.take_fold(task)
            if work.handoff.tip.seq:
                found = cast("Listed", {**self._status(work), "task_kind": work.intent["kind"]})
                self.store.cache_fold(work)
                return found
        return None

    def list(  # last, because it hides the built-in name in this class
        self, *, status: Unfinished | None = None, task_kind: str | None = None, limit: int = 100, offset: int = 0
    ) -> Listing:
        """Lists the handoffs that have not ended, oldest first. `dispatched` and `orphaned` ones need a worker."""
        states = get_args(Unfinished) if status is None else [_choice("status", status, Unfinished)]
        if task_kind is not None:
            validation.name("task_kind", task_kind)
        limit = int(_check_range("limit", validation.amount("limit", limit, whole=True), 1, LISTED_MAX))
        offset = int(validation.amount("offset", offset, whole=True))
        listed = filter(None, map(self._list_item, cast("BlockingStore", self.store.voter).open_work()))
        wanted = (each for each in listed if each["status"] in states and task_kind in (None, each["task_kind"]))
        page = [*islice(wanted, offset, offset + limit + 1)]
        return {"handoffs": page[:limit], "more": len(page) > limit}


@cache
def signature_of(operation: str) -> inspect.Signature:
    """Returns an operation's signature, with ``self``. Raises ``BadInput`` if there is no such operation."""
    if operation not in ROUTES:
        raise BadInput(
            f"{validation.short_repr(operation)} is not an operation", f"use one of {', '.join(ROUTES)}"
        )
    return inspect.signature(getattr(WorkerService, operation))


def _take_back(claim: HeldClaim) -> None:
    claim.context.heartbeat()
    take_back(claim.context)


def _end_effect(claim: HeldClaim, step: str) -> None:
    if (effect := claim.effects.pop(step, None)) is not None:
        effect.__exit__()


def _check_range(label: str, value: float, minimum: float, maximum: float) -> float:
    if not minimum <= value <= maximum:
        raise BadInput(f"{label}: {value} is out of range", f"give a number from {minimum} to {maximum}")
    return value


def _flag(label: str, value: object) -> bool:
    if not isinstance(value, bool):
        raise BadInput(f"{label}: {validation.short_repr(value)} is neither true nor false")
    return value


def _choice(label: str, value: object, choices: object) -> object:
    if value not in get_args(choices):
        raise BadInput(
            f"{label}: {validation.short_repr(value)} is unknown", f"give one of {', '.join(get_args(choices))}"
        )
    return value
