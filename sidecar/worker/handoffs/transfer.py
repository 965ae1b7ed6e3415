"""Import of a handoff's exported journal, to move the handoff between stores.

An export has one line per entry, in the format of ``dhp-sidecar export``. An export of a running handoff cannot be
imported, because its owner is still at work. A store accepts an export that extends its own copy of the journal
and rejects one that has diverged, so an import never overwrites a result.
"""

from __future__ import annotations

from collections.abc import Sequence

from bridge.consensus.quorum import Append, Claim, Refusal, Refused
from bridge.errors import BridgeError
from bridge.journal import NO_FENCE, Entry, from_line
from bridge.lifecycle.states import State
from bridge.lifecycle.work import Work
from sidecar.base.errors import BadInput, Held, NotNow
from sidecar.base.util.text_files import decoded
from sidecar.worker import validation
from sidecar.worker.handoffs.claims import claim_handoff
from sidecar.worker.handoffs.context import TaskContext
from sidecar.worker.storage.journal import row_after
from sidecar.worker.storage.store import Store, check_store

_AT_REST = (State.DISPATCHED, State.ORPHANED, State.SUSPENDED)


def receive(store: Store, exported: bytes) -> str:
    """Imports a journal that was exported from another store, or the entries that were added to it there.

    Args:
        store: the destination store.
        exported: the output of ``export`` or ``TaskContext.suspend``.

    Returns:
        The handoff's id.

    Raises:
        BadInput: the export is not a worker's journal, was modified or diverges from this store's copy.
        NotNow: the handoff had an owner when it was exported, or was purged or erased in this store.
        Held: a concurrent write to this store interfered; retry.
    """
    check_store(store)
    task, entries, work = _read(exported)
    handoff, folded = work.handoff.handoff_id, work.handoff
    if store.remote:
        return str(store.remote.call("receive", journal=exported.decode())["handoff"])
    known = store.voter.read(task)
    common = min(len(known), len(entries))
    if common and known[common - 1].hash != entries[common - 1].hash:
        message = f"handoff {handoff[:12]}: it continued both here and in another store, with different results"
        raise BadInput(message, "compare both with `dhp-sidecar show`; this store is unchanged")
    if len(known) >= len(entries):
        return handoff
    if folded.terminal is None and folded.state not in _AT_REST:
        message = f"handoff {handoff[:12]}: worker {folded.owner!r} owned it when it was exported"
        raise NotNow(message, "suspend it in the source store, then export it again")
    import_entries(store, task, known, entries)
    return handoff


def resume(store: Store, handoff: str | bytes, worker_id: str, *, stall_s: float | None = None) -> TaskContext:
    """Resumes a suspended handoff in any store. For any other handoff, acts as ``claim`` and uses an attempt.

    Args:
        store: the store in which to continue.
        handoff: the handoff's id if it was suspended in this store, otherwise the export from ``suspend``.
        worker_id: see ``claim``.
        stall_s: see ``claim``.

    Returns:
        See ``claim``.

    Raises:
        BadInput, NotNow, Held, Ended, BudgetExhausted, UnknownHandoff, StoreError: see ``receive`` and ``claim``.
    """
    validation.claimant(worker_id, stall_s)
    known = receive(store, handoff) if isinstance(handoff, bytes) else handoff
    return claim_handoff(store, known, worker_id, stall_s, resuming=State.SUSPENDED)


def _read(exported: object) -> tuple[str, list[Entry], Work]:
    if not isinstance(exported, bytes):
        raise BadInput(f"an export must be bytes, not {type(exported).__name__}")
    try:
        read = [from_line(text.encode()) for line in decoded(exported).split("\n") if (text := line.strip())]
        tasks = {task for task, _ in read}
        if len(tasks) != 1:
            raise BadInput(f"the export holds {len(tasks)} journals", "import one journal at a time")
        task, entries = tasks.pop(), [entry for _, entry in read]
        return task, entries, Work.fold(task, entries)
    except BridgeError as error:
        raise BadInput(f"the export is damaged or was modified: {error}", "export it again") from None
    except OSError as error:
        raise BadInput(f"the export cannot be read: {error.strerror}") from None


def import_entries(store: Store, task: str, known: Sequence[Entry], entries: Sequence[Entry]) -> None:
    """Extends a journal from ``known`` to ``entries`` in one transaction. Raises as ``receive``."""
    if not getattr(store.voter, "imports", True):
        message = f"task {task}: a cluster cannot import entries that were written in another store"
        raise NotNow(message, "dispatch the remaining work there, with the last checkpoint as an input")
    existing, fence, more = Work.fold(task, known).handoff, entries[-1].fence, entries[len(known) :]
    append = Append(task, fence, existing.tip.seq, existing.tip.hash, more, existing.tip.seq)
    view = row_after(existing, more)
    if fence == NO_FENCE:
        answer = store.voter.dispatch(append, view)
    else:
        answer = store.voter.claim(Claim(task, fence, fence.session, existing.fence), append, view)
    if isinstance(answer, Refused):
        if answer.reason is Refusal.PURGED:
            raise NotNow(f"task {task} was purged or erased here", "it cannot be imported into this store again")
        raise Held(f"task {task}: it is being written here, so the import failed", "retry the import shortly")
