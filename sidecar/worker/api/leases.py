"""The claims that a service holds for its workers, each with a lease of its own.

The service's session owns the journal, and the journal records the worker's lease
(``bridge.lifecycle.work.Lease``). A service that receives the lease's fence can therefore continue the claim,
whichever process began it, without using an attempt. Entries carry the id of the request that wrote them, so a
repeat is recognised there too.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, field
from typing import Any, Final, NoReturn, cast
from weakref import WeakValueDictionary

from bridge.consensus.quorum import Refused
from bridge.entries import parse_entry
from bridge.journal import Fence, Kind
from bridge.lifecycle.states import State
from bridge.lifecycle.work import Work, task_of_work
from sidecar.base.errors import Fenced, Held, ResultRejected, StoreError, StoreUnavailable
from sidecar.base.ports import BlockingStore
from sidecar.base.util.caches import BoundedDict
from sidecar.worker import validation
from sidecar.worker.handoffs.approval import expire
from sidecar.worker.handoffs.claims import CLAIM_TRIES, claim_drafts, claim_handoff
from sidecar.worker.handoffs.context import TaskContext
from sidecar.worker.handoffs.effects import Effect
from sidecar.worker.handoffs.queries import inspect_fold, status_of, unknown
from sidecar.worker.ledger import AwaitingApproval, UnknownOutcome
from sidecar.worker.storage.fences import claim_request
from sidecar.worker.storage.journal import OwnedHandoff, ended_error
from sidecar.worker.storage.store import Store

log = logging.getLogger(__name__)

TICK_S: Final = 0.1
PAUSE_S: Final = 1.0
"""The most that one pause of this process counts against leases, because it could not serve renewals meanwhile."""

LOST_SEEN_MAX: Final = 100_000


@dataclass(slots=True)
class HeldClaim:
    """A worker's claim, as this service holds it.

    Attributes:
        context: writes the journal.
        fence: the number that the worker presents.
        lease_s: how long the worker may be silent.
        effects: the effects that the worker has begun and not ended, by step.
    """

    context: TaskContext
    fence: int
    lease_s: float
    effects: dict[str, Effect] = field(default_factory=dict)


class Leases:
    """The claims of one service. Thread-safe; the requests for one handoff run one at a time.

    Args:
        store: a store that is not remote.
        grace_s: how long a worker has to reach another service after this one has gone.
    """

    def __init__(self, store: Store, grace_s: float) -> None:
        self._store, self._grace_s = store, grace_s
        self._claims: dict[str, HeldClaim] = {}
        self._left_s: dict[str, float] = {}
        self._lost_seen_at = BoundedDict[tuple[str, Fence], float](LOST_SEEN_MAX)
        self._turns: WeakValueDictionary[str, threading.RLock] = WeakValueDictionary()
        self._lock, self._closed = threading.Lock(), threading.Event()
        threading.Thread(target=self._expire_forever, name="dhp-leases", daemon=True).start()

    def close(self) -> None:
        """Closes the store. With a grace period, the claims are left for another service to continue."""
        self._closed.set()
        for claim in [*self._claims.values()] if self._grace_s else ():
            claim.context.hold.end_reason = "its service has stopped"
        self._store.close()

    def lock_for(self, handoff: str) -> AbstractContextManager[Any]:
        """Returns the reentrant lock under which a handoff's requests run."""
        with self._lock:
            return self._turns.setdefault(validation.identity(handoff), threading.RLock())

    def claim(
        self, handoff: str, worker_id: str, lease_s: float, stall_s: float | None, request: str, *, resuming: bool
    ) -> HeldClaim:
        """Claims a handoff, or returns the claim that the same request made before. Raises as ``worker.claim``."""

        def inspect(work: Work) -> tuple[int, bool]:
            return work.requests.get(request, 0), self.is_reserved(work)

        with self.lock_for(handoff):
            position, reserved = inspect_fold(self._store, handoff, inspect)
            if position:
                fence = self._store.voter.read(task_of_work(handoff), position - 1)[0].fence.n
                self.run(handoff, fence, "", lambda claim: claim.context.heartbeat())
                return self._claims[handoff]
            if reserved:
                message = f"handoff {handoff[:12]}: its worker has lost its sidecar and may be reconnecting"
                raise Held(message, "wait for it with recover(…, wait_s=…)")
            terms = {"seconds": lease_s, "stall_s": stall_s, "grace_s": min(self._grace_s, lease_s)}
            extra_fields = {"lease": terms, **({"request": request} if request else {})}
            try:
                state = State.SUSPENDED if resuming else None
                return self._keep(
                    claim_handoff(
                        self._store, handoff, worker_id, stall_s, resuming=state, extra_fields=extra_fields
                    )
                )
            except StoreError:
                self._left_s.setdefault(handoff, lease_s)  # the claim may have been written
                raise

    def is_reserved(self, work: Work) -> bool:
        """Returns whether a handoff's service was lost within the grace period, so its worker may reconnect."""
        lease = work.lease
        if (
            lease is None
            or not lease.grace_s
            or work.requester
            or status_of(self._store, work)["status"] != "orphaned"
        ):
            return False
        now = time.monotonic()
        return now - self._lost_seen_at.setdefault((work.handoff.task_id, lease.writer), now) < lease.grace_s

    def run(self, handoff: str, fence: int, request: str, action: Callable[[HeldClaim], object]) -> int:
        """Renews a claim and carries out a request on it, unless the journal shows that this was done before.

        Args:
            handoff: the handoff's id.
            fence: the number that the worker presents.
            request: the request's id, or "" if it has none.
            action: makes the calls. It runs again if another service wrote to the journal meanwhile.

        Returns:
            The position of the request's last entry; 0 if it wrote none.

        Raises:
            Fenced: the fence is not that of the current claim.
            AwaitingApproval: the claim's approval request is pending.
            SidecarError: any that ``action`` raises.
        """
        turn = self.lock_for(handoff)
        self._renew(handoff, fence)  # before waiting for the lock
        with turn:
            try:
                for _ in range(CLAIM_TRIES):
                    if (position := self._try_once(handoff, fence, request, action)) is not None:
                        return position
            finally:
                self._renew(handoff, fence)
                if (claim := self._claims.get(handoff)) is not None and not claim.context.hold.live:
                    del self._claims[handoff]
        message = f"handoff {handoff[:12]}: other processes keep writing to it"
        raise StoreUnavailable(message, "send the request again")

    def _try_once(
        self, handoff: str, fence: int, request: str, action: Callable[[HeldClaim], object]
    ) -> int | None:
        """Makes one try of ``run``. Returns None if the claim must first be continued, or another writer won."""
        if self._closed.is_set():
            raise StoreUnavailable("the worker service has stopped", "use another sidecar, or try again")
        claim = self._claims.get(handoff)
        if claim is None or claim.fence != fence or not claim.context.hold.live:
            work = self._store.take_fold(task_of_work(handoff))
            if request in work.requests:
                return self._earlier_result(work, request)
            self._check(handoff, fence, work)
            self._continue(work)
            return None
        hold = claim.context.hold
        with suppress(Fenced), hold.serving(request):
            if request in hold.work.requests:
                return self._earlier_result(hold.work, request)
            before = hold.work.handoff.tip
            action(claim)
            return 0 if hold.work.handoff.tip == before else hold.work.handoff.tip.seq
        return None

    def _earlier_result(self, work: Work, request: str) -> int:
        """Returns the position that a request reached the first time, or raises the error that it recorded."""
        entry = self._store.voter.read(work.handoff.task_id, work.requests[request] - 1)[0]
        body = parse_entry(entry)
        if "refused" in body:
            hint = "complete it again with a result that satisfies output_schema"
            raise ResultRejected(f"handoff {work.handoff.handoff_id[:12]}: {body['refused']}", hint)
        if entry.kind is Kind.REVIEW and "asked" not in body:
            raise UnknownOutcome(body["effects"][0]["step"], body["effects"][0]["key"])
        if entry.kind is Kind.FAILED and body["reason"] != "worker":
            raise ended_error(work)
        return entry.seq

    def _check(self, handoff: str, fence: int, work: Work) -> None:
        """Raises unless the journal allows the claim with this fence to write."""
        if not work.handoff.tip.seq:
            raise unknown(handoff)
        name = f"handoff {handoff[:12]}"
        if work.lease is None or work.lease.fence != fence:
            found = status_of(self._store, work)["status"]
            reason = "it was released, or its lease expired" if found == "orphaned" else f"it is now {found}"
            message = f"{name}: the worker with fence {fence} does not own it: {reason}"
            self._refuse(work, Fenced(message, "claim it again to continue"))
        if work.handoff.terminal is not None:
            self._refuse(work, ended_error(work))
        expire(self._store, work)
        if work.handoff.review is not None:
            self._refuse(work, AwaitingApproval(f"{name} waits for an approval", "continue once it is answered"))

    def _refuse(self, work: Work, error: Exception) -> NoReturn:
        self._store.cache_fold(work)
        raise error

    def _continue(self, work: Work) -> None:
        """Takes the journal's lease over from the service that wrote last, unless the journal has grown."""
        store, folded, lease = self._store, work.handoff, work.lease
        assert lease is not None
        terms = {
            "fence": lease.fence,
            "seconds": lease.seconds,
            "stall_s": lease.stall_s,
            "grace_s": lease.grace_s,
        }
        drafts = claim_drafts(work, folded.owner, "continued", {"lease": terms}, resuming=True)
        fence, tip = Fence(folded.fence.n + 1, store.voter.session), folded.tip
        self._left_s[folded.handoff_id] = lease.seconds  # first, in case the outcome stays unknown
        with store.claiming(folded.task_id):
            for _ in range(CLAIM_TRIES):
                build = claim_request(folded, fence, drafts)
                answer = cast("BlockingStore", store.voter).seize(lambda build=build: build)  # type: ignore[misc]
                if not isinstance(answer, Refused):
                    work.read_on(build[1].entries)
                    if folded.terminal is not None:  # a cap was exceeded meanwhile
                        self._refuse(work, ended_error(work))
                    context = TaskContext(store, OwnedHandoff(store.voter, work, lease.stall_s), _never)
                    store.keep(context.hold)
                    self._keep(context)
                    return
                if answer.promised.n < fence.n or answer.tip.seq > tip.seq:
                    return
                fence = Fence(answer.promised.n + 1, fence.session)  # promised to a candidate that never wrote

    def _keep(self, context: TaskContext) -> HeldClaim:
        lease = context.hold.work.lease
        assert lease is not None
        claim = self._claims[context.handoff] = HeldClaim(context, lease.fence, lease.seconds)
        self._left_s[context.handoff] = lease.seconds
        return claim

    def _renew(self, handoff: str, fence: int) -> None:
        claim = self._claims.get(handoff)
        if claim is None or claim.fence != fence:
            return
        with self._lock:
            if claim.context.hold.work.handoff.state is State.RUNNING:
                self._left_s[handoff] = claim.lease_s
            else:
                self._left_s.pop(handoff, None)

    def _expire_forever(self) -> None:
        last = time.monotonic()
        while not self._closed.wait(TICK_S):
            before, last = last, time.monotonic()
            with self._lock:
                for handoff in [*self._left_s]:
                    self._left_s[handoff] -= min(last - before, PAUSE_S)
                due = [handoff for handoff, left_s in self._left_s.copy().items() if left_s <= 0]
            for handoff in due:
                try:
                    self._expire(handoff)
                except Exception as error:  # noqa: BLE001 - the other leases must still expire
                    log.warning("handoff %s: cannot end its expired lease; will retry: %s", handoff[:12], error)
                    self._left_s[handoff] = PAUSE_S

    def _expire(self, handoff: str) -> None:
        """Orphans a handoff if this service's session still owns it."""
        with self.lock_for(handoff):
            if self._closed.is_set() or self._left_s.get(handoff, 1) > 0:
                return
            if (claim := self._claims.get(handoff)) is not None:
                with suppress(Fenced):
                    detail = f"Its worker was silent for {claim.lease_s:g} s."
                    claim.context.hold.let_go(Kind.ORPHANED, "lease_expired", detail)
                del self._claims[handoff]
            work = self._store.take_fold(task_of_work(handoff))
            is_own = (
                work.handoff.state is State.RUNNING and work.handoff.fence.session == self._store.voter.session
            )
            if is_own and work.lease is not None:  # written with an unknown outcome, or outbid by a failed claim
                self._continue(work)
                self._left_s[handoff] = 0
                return
            with self._lock:
                del self._left_s[handoff]


def _never() -> NoReturn:
    raise AssertionError("a service's context never waits for an approval")
