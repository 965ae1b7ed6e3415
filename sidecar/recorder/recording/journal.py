"""One run's journal as the proxy uses it: appends ``call`` entries, awaits their commits and reads them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from copy import deepcopy
from http import HTTPStatus

from bridge.calls.services.children import Progress
from bridge.calls.spend import Spend, unmetered
from bridge.calls.stored.deltas import Text
from bridge.calls.stored.ledger import (
    CallLedger,
    CallPhase,
    step_of,
)
from bridge.calls.stored.passages import is_passage, set_apart
from bridge.calls.stored.requests import StoredRequest, StoredRequests
from bridge.calls.stored.storage import PRIVATE
from bridge.entries import PushBody, parse_entry
from bridge.journal import CONTENT_BEGINS, Entry, Kind, is_bulk
from bridge.jsontext import write
from bridge.lifecycle.push import Outbox
from bridge.lifecycle.states import TRANSITIONS
from bridge.steps.history import READ_KINDS, History
from sidecar.base.errors import SecretUnreadable, SidecarError
from sidecar.base.ports import Clock, EntryReader, Sealer
from sidecar.base.records import Json
from sidecar.base.telemetry.prices import list_price
from sidecar.runtime.agent_state.runs import CALL_WAIT_S, Run
from sidecar.runtime.journals.journal import OwnedJournal, entries_of, read_pages

COMMIT_S = 5.0
"""After this wait for its intent, a call is sent only if its agent still waits: it must not follow a retry."""
NOTE_COMMIT_S = 1.0
ADDRESSES_MAX = 64
FURTHER_ADDRESSES = "further addresses"
"""Stands for those beyond ``ADDRESSES_MAX``, so that declaring the first ones hides none."""

_CHARACTER_BYTES = 2
"""About the most that a character of a request takes in an entry, which escapes it once more."""


class CallRefused(SidecarError):
    """The proxy does not send a call. The agent gets ``status``, and retries only after a 503."""

    code = "call_refused"

    def __init__(self, reason: str, message: str, status: int = HTTPStatus.CONFLICT) -> None:
        super().__init__(message)
        self.reason, self.status = reason, status

    @property
    def error(self) -> Json:
        """The refusal as the agent gets it."""
        return {
            "type": self.code,
            "code": self.reason,
            "message": f"dhp-sidecar refused this call: {self.message}",
        }


def fenced() -> CallRefused:
    """Returns the refusal for a run that this sidecar no longer owns."""
    return CallRefused("fenced", "this run has been stopped, or another sidecar has taken its task over")


def in_review() -> CallRefused:
    """Returns the refusal for a call that is held."""
    return CallRefused("in_review", "it may repeat an effect, so the task waits for an operator's review")


def journal_unavailable(reason: str) -> CallRefused:
    """Returns the refusal for a call that cannot be journalled now."""
    return CallRefused(
        "store_unavailable", f"the journal is not available: {reason}", HTTPStatus.SERVICE_UNAVAILABLE
    )


class CallJournal:
    """The ``call`` entries of one run.

    Args:
        sealer: encrypts the members that may hold a secret.
        hung_up: set when the agent no longer waits for the call on whose behalf this object works.
        adopted: see ``StepDrivers``.
    """

    def __init__(
        self, run: Run, store: EntryReader, sealer: Sealer, clock: Clock, hung_up: asyncio.Event | None = None,
        adopted: Mapping[tuple[str, int], Json] | None = None,
    ) -> None:  # fmt: skip
        self.run, self.store, self.clock, self._adopted = run, store, clock, adopted
        self._sealer, self._hung_up = sealer, hung_up or asyncio.Event()

    @property
    def next_position(self) -> int:
        """The position of the next ``call`` entry.

        Raises:
            CallRefused: the run may no longer write.
        """
        return self._writable().next_call_position

    @property
    def ledger(self) -> CallLedger | None:
        """The totals of the task's calls, if it has any."""
        return self.run.journal.handoff.calls if self.run.journal is not None else None

    @property
    def asks_review(self) -> bool:
        """Whether a re-run after an unrecorded use waits for an operator."""
        return self.run.journal is not None and self.run.journal.handoff.coverage.asks_review

    def seal(self, secret: Json) -> str:
        """Encrypts a member for an entry."""
        return self._sealer.seal(secret)

    def traceparent(self, headers: Mapping[str, str]) -> str:
        """Returns the ``traceparent`` that puts a child into the task's trace, or "" if the call needs none."""
        spans = self._writable().spans
        own = "" if spans is None else spans.headers({})["traceparent"]
        return "" if own[:35] == headers.get("traceparent", "")[:35] else own

    def expect_children(self, *, cancels: bool) -> None:
        """Prepares for a child's intent. With ``cancels``, the outbox cancels the children if the task fails."""
        journal = self._writable()
        outbox = journal.handoff.push or Outbox()
        if cancels and not outbox.has_children:
            journal.write([outbox.draft(journal.handoff.tip.seq + 1, PushBody(children=True))])

    async def note_child(self, call: int, progress: Progress) -> None:
        """Commits a child's id and state.

        Raises:
            CallRefused: the run may no longer write.
        """
        journal = self._writable()
        if await journal.written(self.append({"phase": CallPhase.CHILD, "call": call, **progress._asdict()})):
            self.run.owner.on_children()

    async def child_address(self, call: int) -> Json | None:
        """Returns the address in a child's first intent, or None if this sidecar lacks the key.

        Raises:
            CallRefused, StoreError: the entry cannot be read.
        """
        if child := (await self.read(call)).get("child"):
            with suppress(SecretUnreadable):
                return self._sealer.unseal(child["address"])
        return None

    async def note_local_change(self, change: Mapping[str, str]) -> None:
        """Commits a task's first start of a program, and its first write to a file.

        Raises:
            CallRefused: the run may no longer write.
        """
        ledger = self.ledger
        if ledger is None or not (ledger.has_written if "wrote" in change else ledger.local_change):
            text = " ".join(f"{name} {change[name][:200]}" for name in ("wrote", "started") if name in change)
            await self.committed(self.append({"phase": CallPhase.LOCAL, "call": 0, "change": text}))

    async def note_unrecorded(self, address: str) -> None:
        """Commits a round's first use of an address that is not recorded.

        A slow store delays that only briefly, unless a review depends on it.

        Raises:
            CallRefused: the run may no longer write.
        """
        is_new, is_declared = self.append_unrecorded(address)
        owned = self.run.journal
        must_commit = not is_declared and owned is not None and owned.handoff.coverage.must_know_uses
        if not (is_new or must_commit):
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(None if must_commit else NOTE_COMMIT_S):
                await self.committed()

    def append_unrecorded(self, address: str) -> tuple[bool, bool]:
        """Like ``note_unrecorded``, without waiting. Returns whether the use is new, and if it is repeatable."""
        uses = self.run.uses
        if address not in uses.unrecorded and len(uses.unrecorded) >= ADDRESSES_MAX:
            address = FURTHER_ADDRESSES
        declaration = self._declaration("used", address)
        is_journalled = address in uses.unrecorded and (declaration or ("used", address) in uses.of_round)
        if not is_journalled:
            self.append({"phase": CallPhase.UNRECORDED, "call": 0, "address": address} | declaration)
            uses.unrecorded.add(address)
            uses.of_round.add(("used", address))
        return not is_journalled, bool(declaration)

    def _declaration(self, verb: str, name: str) -> Json:
        return {"repeatable": True} if self.run.uses.note(self.run.task, verb, name) else {}

    async def note_unmetered(self, address: str, host: str) -> None:
        """Commits a run's connection to a model that is not recorded, whose cost is therefore unknown.

        Raises:
            CallRefused: the run may no longer write.
        """
        if address not in self.run.uses.unmetered and len(self.run.uses.unmetered) < ADDRESSES_MAX:
            self.run.uses.unmetered.add(address)
            entry = {"phase": CallPhase.UNRECORDED, "call": 0, **unmetered(host), "address": address}
            await self.committed(self.append(entry | self._declaration("used", address)))

    async def note_outside(self, verb: str, name: str, may_store: bool, rule: str = "") -> None:
        """Commits a round's first use of a file, a program or a driver that is neither recorded nor saved.

        ``rule`` names its exemption, if it has one.

        Raises:
            CallRefused: the run may no longer write.
        """
        known, use = self.ledger.outside if self.ledger else {}, (verb, name)
        is_reviewed = self.run.journal is not None and use not in self.run.journal.handoff.coverage.unreviewed
        was_exempt = not rule and self.ledger is not None and self.ledger.rules.get(use) != ""
        is_new = use not in known or use not in self.run.uses.of_round
        if is_new or may_store > known[use] or is_reviewed or was_exempt:
            body = {"phase": CallPhase.OUTSIDE, "call": 0, "use": use, "rule": rule} | self._declaration(
                verb, name
            )
            position = self.append(body | ({"may_store": True} if may_store or known.get(use) else {}))
            self.run.uses.of_round.add(use)
            await self.committed(position)

    def append(self, body: Json, private: Json | None = None, *, may_wait: bool = False) -> int:
        """Appends an entry, with ``private`` and the ``PRIVATE`` members encrypted, and returns its position.

        Raises:
            CallRefused: the run may no longer write.
        """
        secret = {name: body[name] for name in PRIVATE if body.get(name)} | (private or {})
        public = {name: value for name, value in body.items() if name not in PRIVATE}
        public |= self.run.secrets.without({name: body[name] for name in ("label", "skipped") if name in body})
        if "key" in body and public.get("label") != body.get("label"):
            secret["label"] = body["label"]  # a re-run compares it
        if secret:
            public["sealed"] = self._sealer.seal(secret)
        if "session" in secret:
            public["in_session"] = True
        passages: list[bytes] = []
        if "request" in public:
            public["request"], passages = set_apart(public["request"])
        position = self._writable().write_calls(write(public), *passages, may_wait=may_wait) - len(passages)
        if (
            body["phase"] == CallPhase.REPLAYED
            and (ledger := self.ledger)
            and step_of(body["call"]) in ledger.children
        ):
            self.run.owner.on_children()
        return position

    def append_intent(self, intent: Json) -> int:
        """Like ``append``, for an ``intent`` or ``held`` entry."""
        position = self.append(intent)
        if "child" in intent:
            self.run.owner.on_children()
        return position

    def request_member(
        self, request: StoredRequest, text: Text | None, bytes_max: int, task_bytes_max: int
    ) -> Json:
        """Returns the ``request`` member for the next entry. Requests stop at half of a task's size limit."""
        room = task_bytes_max // 2 - self._writable().handoff.output if task_bytes_max else bytes_max
        return self.run.requests.member(
            self.next_position, request, max(0, min(room, bytes_max) // _CHARACTER_BYTES), text
        )

    async def committed(self, position: int | None = None) -> None:
        """Waits until a position (default: the newest) is committed, and the task's ownership is certain.

        It waits for as long as the agent does. A refusal would make a slow store fail the task.

        Raises:
            CallRefused: the fence is lost, or the agent has given up on a slow commit.
        """
        journal, began = self.run.journal, self.clock.monotonic()
        while journal is not None:
            may_act = None
            with suppress(TimeoutError):
                async with asyncio.timeout(COMMIT_S):
                    may_act = await journal.may_act(position)
            if may_act is False:
                raise fenced()
            if (waited_s := self.clock.monotonic() - began) >= (
                COMMIT_S if self._hung_up.is_set() else CALL_WAIT_S
            ):
                raise journal_unavailable(f"no commit in {waited_s:.0f} s")
            if may_act:
                return

    async def history(self, *, is_complete: bool = False) -> History:
        """Returns the run's unused recordings, which are loaded at its first call; see ``History``.

        Raises:
            CallRefused, StoreError: the journal cannot be read.
        """
        run = self.run
        async with run.loading:
            if run.history is None:
                history, requests = (
                    History(run.number, is_complete=is_complete or not run.number),
                    StoredRequests(),
                )
                await self.committed()
                async for entry in self.entries():
                    # A rehearsal stores no request, and so needs no passage.
                    is_needed = not is_bulk(entry) or (run.journal is not None and is_passage(entry))
                    if entry.kind in READ_KINDS and entry.body is not None and is_needed:
                        body = {} if entry.kind in (Kind.INPUT, Kind.EVENT) else parse_entry(entry)
                        opened = body if "status" in body else self.opened(body)
                        history.apply(entry.seq, entry.kind, opened, entry.at)
                        requests.apply(entry.seq, body if entry.kind is Kind.CALL else {})
                run.requests.resume(requests)
                run.history = history
        return run.history

    async def entries(self) -> AsyncIterator[Entry]:
        """Yields the task's committed entries."""
        if known := self.run.rehearsal.entries:
            for entry in known:
                yield entry
        else:
            async for entry in entries_of(self.store, self.run.task):
                yield entry

    async def calls(self, *phases: str) -> AsyncIterator[tuple[int, Json]]:
        """Yields the position and body of each committed ``call`` entry, or of those of some phases."""
        starts = tuple(f'{{"phase":"{each}"'.encode() for each in phases) or b""
        async for entry in self.entries():
            if entry.kind is Kind.CALL and entry.body is not None and entry.body.startswith(starts):
                yield entry.seq, self.opened(parse_entry(entry))

    async def requests(self) -> StoredRequests:
        """Returns the task's stored requests.

        Raises:
            StoreError: the journal cannot be read.
        """
        requests = StoredRequests()
        async for entry in self.entries():
            if entry.kind is Kind.CALL and entry.body and not entry.body.startswith(CONTENT_BEGINS):
                requests.apply(entry.seq, parse_entry(entry))
        return requests

    async def spend(self) -> Spend:
        """Returns the cost of the task's calls so far.

        Raises:
            CallRefused, StoreError: the journal cannot be read.
        """
        run = self.run
        async with run.loading:
            spend = deepcopy(run.calls.spend) or Spend(list_price)  # a canceled call leaves its thread running
            await self.committed()
            async for entries in read_pages(self.store, run.task, spend.position):
                await asyncio.to_thread(spend.apply_entries, entries)
            run.calls.spend = spend
        return spend

    async def read(self, position: int) -> Json:
        """Returns the body of an entry. It still has ``sealed`` if this sidecar lacks the key.

        Raises:
            CallRefused, StoreError: the entry cannot be read.
        """
        await self.committed(position)
        entries = await self.store.entries(self.run.task, position - 1, 1)
        if not entries or entries[0].body is None:  # an earlier task can be erased during its rehearsal
            self.run.rehearsal.note_miss("its recordings have been deleted")
            raise CallRefused("not_recorded", "its recording has been deleted")
        return self.opened(parse_entry(entries[0]))

    def opened(self, body: Json) -> Json:
        """Returns an entry's body with its encrypted members, or still with ``sealed`` if the key is missing."""
        body = self._unsealed(body)
        if self._adopted and "key" in body and (members := self._adopted.get((self.run.task, body["call"]))):
            return {name: value for name, value in (body | members).items() if value is not None}
        return body

    def _unsealed(self, body: Json) -> Json:
        if "sealed" in body:
            with suppress(SecretUnreadable):
                secret = self._sealer.unseal(body["sealed"])
                return {name: value for name, value in body.items() if name != "sealed"} | secret
        # No server knows this session, so it counts as lost.
        return body | {"session": "unreadable"} if body.get("in_session") and "key" in body else body

    def _writable(self) -> OwnedJournal:
        journal = self.run.journal
        if journal is None or journal.lost.is_set() or self.run.detached.is_set():
            raise fenced()
        if Kind.CALL not in TRANSITIONS[journal.handoff.state]:
            raise fenced()
        return journal
