"""What a worker has in its hands while it works on a handoff.

Each call either stands on disk when it returns, or raises and has changed nothing; every one that writes refuses
once somebody else owns the handoff, it has ended, or a cap is passed. This file turns a worker's words into
entries; it must not know how they are written (``hold``).
"""

from __future__ import annotations

import time
from collections.abc import Callable
from types import TracebackType
from typing import Any, Self

from bridge.journal import Draft, Kind, to_line
from bridge.jsontext import parse, write
from bridge.work import NOTHING_TO_PARSE
from sidecar.errors import CapabilityDenied, Ended, NotNow, ResultRejected
from sidecar.worker import given
from sidecar.worker.approval import Request, needed, wait
from sidecar.worker.contract import problem
from sidecar.worker.effect import Effect, check, check_settled
from sidecar.worker.hold import Hold
from sidecar.worker.ledger import NOT_DONE
from sidecar.worker.store import Store


class TaskContext:
    """A handoff that this worker owns, until it is completed, failed, released or lost.

    Use it in a ``with`` statement: a block that is left before the end gives the handoff up at once, so that
    another worker goes on from the last checkpoint. While it is owned, heartbeats are sent in the background.
    Threads may share it.

    Attributes:
        handoff: the 64-hex id of the handoff.
        worker_id: as given at the claim.
        fence: number of this ownership; what an earlier one writes is refused.
        hold: what is behind it, for the twin of this class.
    """

    def __init__(self, store: Store, hold: Hold, again: Callable[[], TaskContext]) -> None:
        self._store, self._voter, self.hold, self._again = store, store.voter, hold, again
        folded, self._inherited = hold.work.handoff, len(hold.work.marks)
        self.handoff, self.worker_id, self.fence = folded.handoff_id, folded.owner, hold.fence.n

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, value: object, traceback: TracebackType | None) -> None:
        if kind is None:
            self.hold.let_go(Kind.ORPHANED, "released", "its worker left it unfinished")
            return
        try:
            self.hold.let_go(Kind.ORPHANED, "worker_failed", given.failure(value))
        except Exception as error:  # noqa: BLE001  (what the worker failed with is what counts)
            if isinstance(value, BaseException):
                value.add_note(f"the handoff could not be given up: {error}")

    @property
    def kind(self) -> str:
        """Of work, as it was dispatched."""
        return self.hold.work.intent["kind"]

    @property
    def inputs(self) -> Any:
        """As they were dispatched."""
        return parse(write(self.hold.work.intent["inputs"]))

    @property
    def attempt(self) -> int:
        """1 for the first run of the handoff; a new run and a refused result count one each."""
        return self.hold.work.handoff.attempts

    @property
    def last_checkpoint(self) -> Any:
        """The state that was recorded last, by whichever worker; None before the first."""
        return self.hold.work.checkpoint  # without its lock: an event loop must not wait for somebody's disk write

    def checkpoint(self, state: Any) -> int:
        """Record what a later worker needs to go on from here.

        Args:
            state: any JSON value but None. It is written in full each time: keep it small.

        Returns:
            The journal position of the checkpoint.

        Raises:
            BadInput: it is not JSON, or larger than 16 MiB. Fenced, Ended, BudgetExhausted, StoreError: see them.
        """
        text = b'{"state":' + given.checkpoint(state) + b',"receipts":[]}'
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
        """Do something that must not happen twice: pay, send, create.

        Args:
            step: name of the effect, the same in every attempt, and unique in the handoff.
            call: does it. Gets the key, to hand on to the other side; returns a JSON value, or ``NOT_DONE``.
            key: how the other side recognises a repeat; made of the handoff and the step if left out.
            reconcile: asked with the key when an earlier attempt began the effect and left no receipt. Returns its
                result, or ``NOT_DONE`` where it did not happen or may be repeated. Adapters bring their own.
            checkpoint: makes a checkpoint from the result; it is recorded with the receipt, both or neither.

        Returns:
            What ``call`` returned, now or in an earlier attempt.

        Raises:
            UnknownOutcome: begun earlier, no receipt, and nobody to ask: the handoff waits for an operator.
            NoReceipt: it was called, and what it returned is no JSON. What ``call`` raises: the next attempt will
                ask whether it happened. What ``checkpoint`` raises: the receipt stands, and the next attempt makes
                the checkpoint.
            BadInput: nothing was called. Fenced, Ended, BudgetExhausted, StoreError: see them.
        """
        check(call, reconcile, checkpoint)
        with Effect(self.hold, step, key) as effect:
            if effect.known:
                return effect.taken(checkpoint)
            if effect.open:
                ask = reconcile or getattr(call, "reconcile", None)
                found = effect.review() if ask is None else ask(effect.key)
                if found is not NOT_DONE:
                    return effect.done(found, checkpoint)
            effect.intend()
            return effect.done(call(effect.key), checkpoint)

    def heartbeat(self) -> None:
        """Find out whether this worker still owns the handoff. Not needed to keep it: that is done for you.

        Raises:
            Fenced, Ended, BudgetExhausted, StoreError: see them.
        """
        with self.hold.lock:
            self.hold.confirm()

    def note_step(self, count: int = 1) -> None:
        """Count steps against ``max_steps``. What a step is, is yours to say.

        Raises:
            BadInput: no whole number from 0. Fenced, Ended, BudgetExhausted, StoreError: see them.
        """
        self._note({"steps": given.amount("steps", count, whole=True)})

    def note_spend(self, usd: float) -> None:
        """Count money against ``max_spend_usd``. What is spent beyond it is recorded, and ends the handoff.

        Raises:
            BadInput: no number from 0. Fenced, Ended, BudgetExhausted, StoreError: see them.
        """
        self._note({"usd": given.amount("usd", usd)})

    def note_activity(self) -> None:
        """Say that something is getting on, where the claim was given a ``stall_s``. Writes nothing."""
        self.hold.active()

    def complete(self, result: Any) -> None:
        """End the handoff with its result. The same result again is no error.

        Args:
            result: JSON value that satisfies the contract's schema.

        Raises:
            ResultRejected: it does not; as long as attempts are left, another result may follow.
            NotNow: an effect is under way. UnknownOutcome: an earlier attempt has left one open.
            BadInput: it is not JSON, or larger than 16 MiB. Fenced, Ended, BudgetExhausted, StoreError: see them.
        """
        text = given.json("result", result)
        plain, hold = parse(text), self.hold
        with hold.lock:
            wrong = problem(hold.work.intent["contract"]["output_schema"], plain)
            try:
                hold.check()
            except Ended:
                if "result" in hold.work.end and write(hold.work.end["result"]) == write(plain):
                    return
                raise
            check_settled(hold, self._inherited)
            if wrong:
                self._reject(wrong)
            hold.end(Kind.COMPLETED, {"result": plain})

    def fail(self, reason: str) -> None:
        """End the handoff without a result: nobody is to try again.

        Raises:
            BadInput: no text. Fenced, Ended, BudgetExhausted, StoreError: see them.
        """
        self.hold.leave(Kind.FAILED, "worker", given.text("reason", reason))

    def release(self, reason: str = "") -> None:
        """Give the handoff up, so that another worker goes on from the last checkpoint.

        Raises:
            BadInput: no text. Fenced, Ended, BudgetExhausted, StoreError: see them.
        """
        self.hold.leave(Kind.ORPHANED, "released", given.text("reason", reason, empty=True))

    def suspend(self, reason: str = "") -> bytes:
        """Put the handoff to rest, to go on with ``resume``, at this store or from the export at another.

        Returns:
            Its journal, as an export.

        Raises:
            BadInput: no text. Fenced, Ended, BudgetExhausted, StoreError: see them.
        """
        task = self.hold.work.handoff.task_id
        self.hold.leave(Kind.SUSPENDED, "suspended", given.text("reason", reason, empty=True))
        return b"".join(to_line(task, entry) + b"\n" for entry in self._voter.read(task))

    def require_approval(
        self, action: str, details: Any = None, *, action_class: str | None = None, wait_s: float = 300.0
    ) -> None:
        """Have a person allow something before it is done; what was allowed once is not asked again.

        The handoff waits meanwhile, and a worker that is killed then leaves it waiting until ``wait_s`` is over.

        Args:
            action: what is to be done, in a few words.
            details: JSON value; with other details it is another request.
            action_class: what kind of action it is, ``destructive``, say. Where the dispatch has listed those that
                need a person's word (``approvals``), others are allowed at once.
            wait_s: for an answer. Silence is a no.

        Raises:
            ApprovalDenied: it is not allowed. BadInput: no names, or no JSON. NotNow: an effect of the handoff is
                under way. Held: another worker went on with it after the answer. Fenced, Ended, BudgetExhausted,
                StoreError: see them.
        """
        request, until = Request(action, details), time.monotonic() + given.seconds("wait_s", wait_s)
        with self.hold.lock:
            self.hold.confirm()
            if not needed(self.hold.work, action_class) or request.answered(self.hold.work):
                return
            if self.hold.effects:
                told = f"handoff {self.handoff[:12]}: effect {min(self.hold.effects)!r} is under way"
                raise NotNow(told, "ask before it begins: while a handoff waits, no receipt can be written")
            request.put(self.hold, wait_s)
        wait(self._store, self.handoff, until)
        again = self._again()
        again.hold.worked_on(self)  # before ``again`` is forgotten
        self.hold, self.fence = again.hold, again.fence
        request.answered(self.hold.work)

    def require_capability(self, domain: str, resource: str) -> None:
        """Refuse what the dispatcher has not allowed. Call it before anything is touched.

        Args:
            domain: ``network``, say.
            resource: ``api.example.com``, say. Allowed are those that ``capabilities`` of the dispatch lists, and
                all where it lists ``*``.

        Raises:
            CapabilityDenied: it is not listed. BadInput: no names. Fenced, Ended, BudgetExhausted, StoreError: see
                them.
        """
        given.name("domain", domain)
        given.name("resource", resource)
        with self.hold.lock:
            self.hold.confirm()
            allowed = self.hold.work.intent["contract"].get("capabilities", {}).get(domain, ())
        if resource not in allowed and "*" not in allowed:
            told = f"handoff {self.handoff[:12]}: {domain} {resource!r} is not among its capabilities"
            raise CapabilityDenied(told, "name it when the handoff is dispatched")

    def _note(self, noted: dict[str, Any]) -> None:
        self.hold.write(Kind.SPEND, noted, noted=noted)

    def _reject(self, wrong: str) -> None:
        hold, name = self.hold, self.handoff[:12]
        again = {"endpoint": self.worker_id, "task": "", "context": "", "fresh": True, "refused": wrong}
        if hold.work.over and Draft(Kind.BOUND, write(again)) not in hold.unheard:
            hold.end(Kind.FAILED, {"reason": "max_attempts", "detail": f"The last result was refused: {wrong}"})
            raise ResultRejected(f"handoff {name}: {wrong}", "no attempt is left: it is a dead letter", final=True)
        hold.write(Kind.BOUND, again)
        raise ResultRejected(f"handoff {name}: {wrong}", "complete it with another result")
