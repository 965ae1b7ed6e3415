"""``TaskContext`` for a remote store: each call is a request to a sidecar, which runs the local library.

The rules are all applied there. This side runs the worker's callbacks, and remembers what needs no request.
"""

# ruff: noqa: D102, SLF001 - ``TaskContext`` describes the members, and an effect is a part of its context

from __future__ import annotations

import secrets
import threading
from contextlib import suppress
from copy import deepcopy
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, NoReturn, cast

from bridge.jsontext import parse, write
from sidecar.base.errors import BadInput, BudgetExhausted, Ended, Fenced, ResultRejected, StoreError, WorkError
from sidecar.worker import validation
from sidecar.worker.handoffs.context import AwaitAnswer, TaskContext
from sidecar.worker.handoffs.effects import Effect
from sidecar.worker.handoffs.queries import export
from sidecar.worker.ledger import UnknownOutcome
from sidecar.worker.storage.store import Store
from sidecar.worker.threads import pause

if TYPE_CHECKING:
    from sidecar.worker.storage.client import Client, Json

POLL_S: Final = 0.1
_ENDING_OPERATIONS: Final = ("complete", "fail", "release", "suspend")
_COUNTS: Final = ("note_step", "note_spend")


class RemoteContext(TaskContext):
    """A claim that a sidecar holds for this worker. ``TaskContext`` describes the members; there is no ``hold``.

    Args:
        store: a remote store.
        operation: ``claim`` or ``resume``, which is carried out.
        handoff, worker_id, stall_s: see ``claim``.
    """

    def __init__(self, store: Store, operation: str, handoff: str, worker_id: str, stall_s: float | None) -> None:
        self._store, client = store, cast("Client", store.remote)
        claim = client.call(
            operation, handoff=handoff, worker_id=worker_id, lease_s=client.lease_s, stall_s=stall_s
        )
        self.handoff, self.worker_id, self.fence = handoff, worker_id, claim["fence"]
        self.hid, self.kind = handoff, claim["task_kind"]
        self._client, self._attempt = client, claim["attempt"]
        self._inputs, self._checkpoint = write(claim["inputs"]), write(claim["resume_from"])
        self._steps: set[str] = set()
        self._unanswered: list[tuple[str, Json, str]] = []
        self._lock = threading.RLock()
        every_s = min(client.lease_s, client.lease_s if stall_s is None else stall_s) / 4
        self._renewal = client.keep(self, {"handoff": handoff, "fence": self.fence}, every_s)

    def __exit__(self, kind: type[BaseException] | None, value: object, traceback: TracebackType | None) -> None:
        if self._renewal not in self._client.renewals:
            return
        reason = "its worker left it unfinished" if kind is None else validation.failure(value)
        try:
            with suppress(Fenced, WorkError):
                self._send("release", reason=reason, failed=kind is not None)
        except StoreError as error:
            if not isinstance(value, BaseException):
                raise
            value.add_note(f"the handoff could not be given up: {error}")
        finally:
            self._client.renewals.discard(self._renewal)

    @property
    def inputs(self) -> Any:
        return parse(self._inputs)

    @property
    def attempt(self) -> int:
        return int(self._attempt)

    @property
    def last_checkpoint(self) -> Any:
        return parse(self._checkpoint)

    def checkpoint(self, state: Any) -> int:
        text = validation.checkpoint(state)
        with self._lock:
            position: int = self._send("checkpoint", state=state)["position"]
            self._checkpoint = text
        return position

    def heartbeat(self) -> None:
        self._send("heartbeat")

    def note_step(self, count: int = 1) -> None:
        self._send("note_step", count=validation.amount("steps", count, whole=True))

    def note_spend(self, usd: float) -> None:
        self._send("note_spend", usd=validation.amount("usd", usd))

    def note_activity(self, digest: str = "") -> None:  # noqa: ARG002
        self._renewal.active = True

    def complete(self, result: Any) -> None:
        try:
            self._send("complete", result=result)
        except ResultRejected as error:
            self._attempt += not error.final
            raise

    def fail(self, reason: str) -> None:
        self._send("fail", reason=validation.text("reason", reason))

    def release(self, reason: str = "") -> None:
        self._send("release", reason=validation.text("reason", reason, empty=True))

    def suspend(self, reason: str = "") -> bytes:
        self._send("suspend", reason=validation.text("reason", reason, empty=True))
        return export(self._store, self.handoff)

    def _request_approval(
        self, action: str, details: Any, action_class: str | None, wait_s: float
    ) -> AwaitAnswer | None:
        request = {"action": action, "details": details, "action_class": action_class, "wait_s": wait_s}

        def await_answer(context: TaskContext) -> None:
            while cast("RemoteContext", context)._send("request_approval", **request)["state"] == "pending":
                pause(POLL_S)

        return await_answer if self._send("request_approval", **request)["state"] == "pending" else None

    def require_capability(self, domain: str, resource: str) -> None:
        self._send("require_capability", domain=domain, resource=resource)

    def stop_shipping(self) -> None:
        self.heartbeat()  # a remote store ships nothing

    def _take_back(self) -> None:
        with suppress(Fenced, WorkError, StoreError):
            self._send("release", unused=True)
        self._client.renewals.discard(self._renewal)

    def _effect(self, step: str, key: str | None) -> Effect:
        return _RemoteEffect(self, step, key)

    def _send(self, operation: str, **arguments: Any) -> Json:
        """Sends a request under the claim's fence. The repeat of a call that got a store error keeps its key."""
        with self._lock:
            earlier = next((each for each in self._unanswered if each[:2] == (operation, arguments)), None)
            # As in a local store, any other call supersedes the unanswered ones, except those that count.
            self._unanswered = [each for each in self._unanswered if each is not earlier and each[0] in _COUNTS]
            key = earlier[2] if earlier else secrets.token_hex(16)
            try:
                answer = self._client.send(operation, {**self._renewal.claim, **arguments}, key)
            except StoreError:
                self._unanswered.append((operation, deepcopy(arguments), key))
                raise
            except (Fenced, Ended, BudgetExhausted, UnknownOutcome):
                if not self._steps:  # an effect in progress may still record its receipt
                    self._client.renewals.discard(self._renewal)
                raise
            if operation in _ENDING_OPERATIONS:
                self._client.renewals.discard(self._renewal)
            return answer


class _RemoteEffect(Effect):
    """``Effect`` for a remote store, which describes the members. The sidecar journals a new effect's intent."""

    def __init__(self, context: RemoteContext, step: str, key: str | None) -> None:
        self._context, self._step = context, validation.name("step", step)
        with context._lock:
            if step in context._steps:
                raise BadInput(f"effect {step!r}: another thread is running it", "give each effect its own name")
            reply = context._send("begin_effect", step=step, key=key)
            context._steps.add(step)
        self.key, state = reply["key"], reply["state"]
        self._result, self._checkpoint_due = write(reply["result"]), reply["checkpoint_due"]
        self.has_receipt, self.open, self._running = state == "done", state == "open", state != "done"

    def __exit__(self, *_: object) -> None:
        try:
            if self._running:
                with suppress(Fenced, WorkError, StoreError):  # the call's own exception takes precedence
                    self._end("abandon_effect", outcome="raised")
        finally:
            self._context._steps.discard(self._step)

    def review(self) -> NoReturn:
        self._end("abandon_effect", outcome="unknown")
        raise UnknownOutcome(self._step, self.key)

    def intend(self) -> None:
        if self.open:
            self._context._send("begin_effect", step=self._step, again=True)

    def _revoke(self) -> None:
        self._end("abandon_effect", outcome="not_done")

    def _store_receipt(self, checkpoint: bytes | None, *, due: bool) -> None:
        fields = {"checkpoint_due": True} if due else {"checkpoint": checkpoint and parse(checkpoint)}
        with self._context._lock:
            self._end("record_effect", result=self.result, **fields)
            self._context._checkpoint = checkpoint or self._context._checkpoint

    def _end(self, operation: str, **arguments: Any) -> None:
        self._running = False
        self._context._send(operation, step=self._step, **arguments)
