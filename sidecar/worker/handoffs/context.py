"""``TaskContext``: the API through which a worker operates on a handoff that it owns.

Each call is durable when it returns, or raises and has changed nothing. Writes are refused once the handoff has
another owner, has ended or has exceeded a cap. This module turns calls into journal entries; ``journal`` writes
them.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from types import TracebackType
from typing import Any, Self

from bridge.journal import Draft, Kind
from bridge.jsontext import parse, write
from bridge.lifecycle.work import NOTHING_TO_PARSE
from sidecar.base.errors import ApprovalRequired, BadInput, CapabilityDenied, Ended, ResultRejected, SidecarError
from sidecar.worker import validation
from sidecar.worker.handoffs.approval import Request, wait
from sidecar.worker.handoffs.contract import problem
from sidecar.worker.handoffs.effects import Effect, check, check_settled
from sidecar.worker.handoffs.queries import export
from sidecar.worker.ledger import NOT_DONE, Receipts
from sidecar.worker.storage.journal import OwnedHandoff
from sidecar.worker.storage.store import Store

AwaitAnswer = Callable[["TaskContext"], None]
"""Takes the context as an argument: a reference cycle would delay the release of a context that is dropped."""


class TaskContext:
    """A handoff that this worker owns, until it is completed, failed, released or lost.

    Use it in a ``with`` statement: leaving the block early releases the handoff at once, so that another worker
    can continue from the last checkpoint. The lease is renewed in the background. Threads may share a context.

    Attributes:
        handoff, hid: the handoff's id, 64 hex digits.
        kind: the task kind given to ``dispatch``.
        worker_id: the name given to the claim.
        fence: the number of this ownership; writes under an earlier one are refused.
        hold: the underlying ``OwnedHandoff``, exposed for ``AsyncTaskContext``.
    """

    _requested: tuple[str, AwaitAnswer] | None = None

    def __init__(self, store: Store, hold: OwnedHandoff, reclaim: Callable[[], TaskContext]) -> None:
        self._store, self.hold, self._reclaim = store, hold, reclaim
        folded, self._inherited = hold.work.handoff, len(hold.work.marks)
        self.handoff, self.worker_id, self.fence = folded.handoff_id, folded.owner, hold.fence.n
        self.hid, self.kind = self.handoff, hold.work.intent["kind"]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, value: object, traceback: TracebackType | None) -> None:
        if kind is None:
            self.hold.let_go(Kind.ORPHANED, "released", "its worker left it unfinished")
            return
        try:
            self.hold.let_go(Kind.ORPHANED, "worker_failed", validation.failure(value))
        except Exception as error:  # noqa: BLE001 - the worker's own exception takes precedence
            if isinstance(value, BaseException):
                value.add_note(f"the handoff could not be given up: {error}")

    @property
    def inputs(self) -> Any:
        """A copy of the inputs given to ``dispatch``."""
        return parse(write(self.hold.work.intent["inputs"]))

    @property
    def attempt(self) -> int:
        """The attempt number, from 1. Each new run and each rejected result adds one."""
        return self.hold.work.handoff.attempts

    @property
    def last_checkpoint(self) -> Any:
        """The latest checkpoint by any worker, or None if there is none."""
        return self.hold.work.checkpoint  # no lock: an event loop must not wait for another thread's disk write

    def checkpoint(self, state: Any) -> int:
        """Records the state that a later worker needs to continue from here.

        Args:
            state: any JSON value except None. It is written in full each time, so keep it small.

        Returns:
            The journal position of the checkpoint.

        Raises:
            BadInput: the state is not JSON or is larger than 16 MiB.
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        text = b'{"state":' + validation.checkpoint(state) + b',"receipts":[]}'
        return self.hold.write(Kind.STEP, NOTHING_TO_PARSE, text)

    def effect(
        self,
        step: str,
        call: Callable[[str], Any],
        *,
        key: str | None = None,
        reconcile: Callable[[str], Any] | None = None,
        checkpoint: Callable[[Any], Any] | None = None,
    ) -> Any:
        """Performs a side effect that must not happen twice, such as a payment.

        Args:
            step: the effect's name, unique in the handoff and the same in every attempt.
            call: performs the effect. Takes the idempotency key to pass to the external service; returns a JSON
                value or ``NOT_DONE``.
            key: the idempotency key; by default derived from the handoff and the step.
            reconcile: called with the key if an earlier attempt began the effect and left no receipt. Returns the
                effect's result, or ``NOT_DONE`` if it did not happen or is safe to repeat. Adapters supply their
                own.
            checkpoint: builds a checkpoint from the result, which is recorded atomically with the receipt.

        Returns:
            The result of ``call``, from this attempt or an earlier one.

        Raises:
            UnknownOutcome: an earlier attempt left no receipt and there is no ``reconcile``. The handoff waits for
                an operator.
            NoReceipt: ``call`` ran, but its result is not JSON.
            BadInput: an argument is invalid; nothing was called.
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
            Exception: any that ``call`` raises, after which the next attempt reconciles the effect; or any that
                ``checkpoint`` raises, after which the receipt is kept and the next attempt builds the checkpoint.
        """
        check(call, reconcile, checkpoint)
        with self._effect(step, key) as effect:
            if effect.has_receipt:
                return effect.stored_result(checkpoint)
            if effect.open:
                reconciler = reconcile or getattr(call, "reconcile", None)
                found = effect.review() if reconciler is None else reconciler(effect.key)
                if found is not NOT_DONE:
                    return effect.done(found, checkpoint)
            effect.intend()
            return effect.done(call(effect.key), checkpoint)

    def heartbeat(self) -> None:
        """Checks that this worker still owns the handoff. The lease is renewed without this call.

        Raises:
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        with self.hold.lock:
            self.hold.confirm()

    def note_step(self, count: int = 1) -> None:
        """Counts steps against ``max_steps``. The worker decides what a step is.

        Raises:
            BadInput: ``count`` is not a non-negative integer.
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        self.hold.write(Kind.SPEND, {"steps": validation.amount("steps", count, whole=True)})

    def note_spend(self, usd: float) -> None:
        """Counts spend against ``max_spend_usd``. Spend beyond the cap is recorded and ends the handoff.

        Raises:
            BadInput: ``usd`` is not a non-negative number.
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        self.hold.write(Kind.SPEND, {"usd": validation.amount("usd", usd)})

    def note_activity(self, digest: str = "") -> None:  # noqa: ARG002
        """Resets the claim's ``stall_s`` timer. Writes nothing, and ignores dhp-protocol's ``digest``."""
        self.hold.active()

    def complete(self, result: Any) -> None:
        """Ends the handoff with a result. Repeating the call with the same result is not an error.

        Args:
            result: a JSON value that satisfies the contract's schema.

        Raises:
            ResultRejected: the result violates the schema. Another may be submitted while attempts remain.
            NotNow: an effect is in progress, or an earlier owner shipped the handoff and this one does not.
            TransportError: the host that the handoff is shipped to is unreachable. Call again later.
            UnknownOutcome: an earlier attempt left an effect without a receipt.
            BadInput: the result is not JSON or is larger than 16 MiB.
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        text = validation.json("result", result)
        plain, hold = parse(text), self.hold
        with hold.lock:
            mismatch = problem(hold.work.intent["contract"]["output_schema"], plain)
            try:
                hold.check()
            except Ended:
                if "result" in hold.work.end and write(hold.work.end["result"]) == write(plain):
                    return
                raise
            check_settled(hold, self._inherited)
            if mismatch:
                self._reject(mismatch)
            hold.end(Kind.COMPLETED, {"result": plain})

    def fail(self, reason: str) -> None:
        """Ends the handoff as failed; no worker will retry it.

        Raises:
            BadInput: ``reason`` is not valid text.
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        self.hold.leave(Kind.FAILED, "worker", validation.text("reason", reason))

    def release(self, reason: str = "") -> None:
        """Releases the handoff, so that another worker can continue from the last checkpoint.

        Raises:
            BadInput: ``reason`` is not valid text.
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        self.hold.leave(Kind.ORPHANED, "released", validation.text("reason", reason, empty=True))

    def suspend(self, reason: str = "") -> bytes:
        """Suspends the handoff until ``resume`` is called, on this store or, with the export, on another.

        Returns:
            The exported journal.

        Raises:
            BadInput: ``reason`` is not valid text.
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        self.hold.leave(Kind.SUSPENDED, "suspended", validation.text("reason", reason, empty=True))
        return export(self._store, self.handoff)

    def stop_shipping(self) -> None:
        """Lets the handoff complete without the host that it was shipped to. That host must never ingest it.

        Raises:
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        self.hold.ship_through(None)
        self._store.mirrors.pop(self.hold.work.handoff.task_id, None)

    def require_approval(
        self, action: str, details: Any = None, *, action_class: str | None = None, wait_s: float = 300.0
    ) -> None:
        """Blocks until a person approves an action. An approval is remembered across attempts.

        The handoff is in review meanwhile. If the worker is killed, the request stays open until ``wait_s`` has
        passed.

        Args:
            action: a short description of the action.
            details: a JSON value. Different details make a different request.
            action_class: the kind of action, such as ``destructive``. If the dispatch lists the classes that need
                approval (``approvals``), any other class is allowed at once.
            wait_s: the timeout. A request that times out is denied.

        Raises:
            ApprovalDenied: the request was denied or timed out.
            BadInput: a name is invalid, or ``details`` is not JSON.
            NotNow: an effect is in progress.
            Held: another worker claimed the handoff after the answer.
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        if await_answer := self._request_approval(action, details, action_class, wait_s):
            await_answer(self)

    def require_capability(self, domain: str, resource: str) -> None:
        """Checks that the dispatcher allowed a resource. Call it before using the resource.

        Args:
            domain: the kind of resource, such as ``network``.
            resource: its name, such as ``api.example.com``. It is allowed if the dispatch's ``capabilities`` list
                it, or ``*``, for the domain.

        Raises:
            CapabilityDenied: the resource is not listed.
            BadInput: a name is invalid.
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        validation.name("domain", domain)
        validation.name("resource", resource)
        with self.hold.lock:
            self.hold.confirm()
            allowed = self.hold.work.intent["contract"].get("capabilities", {}).get(domain, ())
        if resource not in allowed and "*" not in allowed:
            message = f"handoff {self.handoff[:12]}: {domain} {resource!r} is not among its capabilities"
            raise CapabilityDenied(message, "add the capability when you dispatch the handoff")

    # dhp-protocol's calls, for programs that were written for it (docs/reference/dhp-protocol.md).

    def record_effect(self, step_id: str, result: Any) -> bool:
        """Records the receipt of an effect that has happened, and returns False if the step has one already.

        Prefer ``effect``, which also notices a crash between the effect and its receipt. Raises as that does.
        """
        validation.json("result", result)
        with self._effect(step_id, None) as effect:
            if not effect.has_receipt:
                effect.done(result, None)
            return not effect.has_receipt

    def effect_done(self, step_id: str) -> Any:
        """Returns the result in a step's receipt, or None if it has none. Raises as ``heartbeat``."""
        validation.name("step_id", step_id)
        self.heartbeat()
        if remote := self._store.remote:
            return remote.call("effect", handoff=self.handoff, step=step_id)["result"]
        return parse(write(Receipts(self.hold.work.marks).results().get(step_id)))

    def request_approval(self, action_class: str, details: Any, timeout_s: float = 300.0) -> str:
        """The first half of ``require_approval``. Returns "" if the action may go ahead.

        Unless the dispatch lists the classes that need approval, they are ``financial`` and ``destructive``.

        Raises:
            ApprovalRequired: the request is pending; call ``await_approval`` next. Others as ``require_approval``.
        """
        remote, request = self._store.remote, Request(action_class, details)
        intent = remote.call("intent", handoff=self.handoff) if remote else self.hold.work.intent
        if action_class not in intent["contract"].get("approvals", ("financial", "destructive")):
            self.heartbeat()
        elif await_answer := self._request_approval(action_class, details, action_class, timeout_s):
            approval_id = f"{self.handoff}-{request.id}"
            self._requested = approval_id, await_answer
            self._store.requested.append(approval_id)
            raise ApprovalRequired(f"this {action_class} action waits for approval: {approval_id}")
        return ""

    def await_approval(self, approval_id: str, poll_s: float = 1.0) -> bool:  # noqa: ARG002
        """The second half of ``require_approval``: returns True, or raises as that does. ``poll_s`` is ignored."""
        if self._requested is None or self._requested[0] != approval_id:
            message = f"{validation.short_repr(approval_id)} is not this worker's latest approval request"
            raise BadInput(message, "give the approval_id of the ApprovalRequired error")
        self._requested[1](self)
        return True

    def start_heartbeat(self, interval_s: float | None = None) -> Self:  # noqa: ARG002
        """Does nothing: the lease is always renewed in the background."""
        return self

    def stop_heartbeat(self) -> None:
        """Does nothing. To give the handoff up, call ``release``."""

    def _request_approval(
        self, action: str, details: Any, action_class: str | None, wait_s: float
    ) -> AwaitAnswer | None:
        """Puts an approval request, and returns the call that waits for its answer; None if none is needed."""
        request, until = Request(action, details), time.monotonic() + validation.seconds("wait_s", wait_s)
        requester = self.hold

        def await_answer(context: TaskContext) -> None:
            if context.hold is requester:
                wait(context._store, context.handoff, until)
                reclaimed = context._reclaim()
                reclaimed.hold.worked_on(context)  # before ``reclaimed`` is garbage-collected
                context.hold, context.fence = reclaimed.hold, reclaimed.fence
            request.is_approved(context.hold.work)

        return await_answer if request.submit(requester, action_class, wait_s) else None

    def _effect(self, step: str, key: str | None) -> Effect:
        return Effect(self.hold, step, key)

    def _take_back(self) -> None:
        hold = self.hold
        with hold.lock, suppress(SidecarError):  # already lost or ended, or the write is retried in the background
            hold.check()
            details = {"reason": "not_wanted", "by": self.worker_id, "unsent": True}
            hold.end(Kind.ORPHANED if (hold.work.handoff.bound or {}).get("fresh") else Kind.SUSPENDED, details)

    def _reject(self, mismatch: str) -> None:
        hold, name = self.hold, self.handoff[:12]
        bound = {"endpoint": self.worker_id, "task": "", "context": "", "fresh": True, "refused": mismatch}
        if hold.work.exhausted_cap and Draft(Kind.BOUND, write(bound)) not in hold.unconfirmed:
            hold.end(Kind.FAILED, {"reason": "max_attempts", "detail": f"The last result was refused: {mismatch}"})
            raise ResultRejected(
                f"handoff {name}: {mismatch}", "no attempt is left: it is a dead letter", final=True
            )
        hold.write(Kind.BOUND, bound)
        raise ResultRejected(
            f"handoff {name}: {mismatch}", "call complete() again with a result that satisfies output_schema"
        )
