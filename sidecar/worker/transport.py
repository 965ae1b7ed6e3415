"""Log files of the transport: ingest into a store, and shipping to a file instead of a server."""

from __future__ import annotations

import logging
import os
import secrets
from pathlib import Path
from typing import Any, TypedDict

from bridge.errors import BridgeError, RecordRefused
from bridge.lifecycle.work import Work
from bridge.transport.ingest import Received, continuation, read_log
from bridge.transport.records import Takeover
from sidecar.base.errors import BadInput, TamperError, TransportError
from sidecar.worker import validation
from sidecar.worker.handoffs.claims import claim, recover
from sidecar.worker.handoffs.context import TaskContext
from sidecar.worker.handoffs.contract import check_schema
from sidecar.worker.handoffs.queries import last_checkpoint
from sidecar.worker.handoffs.transfer import import_entries
from sidecar.worker.shipping import logs, settings
from sidecar.worker.shipping.settings import DHPConfig
from sidecar.worker.storage.store import Store, check_store

log = logging.getLogger(__name__)

FilePath = str | os.PathLike[str]


class Runner3:
    """A store and a worker's id, as in dhp-protocol. Its methods call the worker API.

    Args:
        root: the store to open, unless ``store`` is given.
        runner_id: the worker id; by default a random one.
        store: an open store.
    """

    def __init__(self, root: str | Path, runner_id: str | None = None, store: Store | None = None) -> None:
        self.store = store or Store(root)
        self.runner_id = runner_id or f"worker-{secrets.token_hex(4)}"

    def claim(self, hid: str) -> TaskContext:
        """See ``claim``."""
        return claim(self.store, hid, self.runner_id)

    def recover(self, hid: str) -> TaskContext:
        """See ``recover``."""
        return recover(self.store, hid, self.runner_id)

    def last_checkpoint(self, hid: str) -> Any:
        """See ``last_checkpoint``."""
        return last_checkpoint(self.store, hid)


class Ingested(TypedDict):
    """The result of ``ingest_log``.

    Keys:
        handoff_id: the log's first handoff.
        handoff_ids: all of them; a shipper's local log may hold several.
        checkpoints_ingested: how many checkpoints were new to the store.
        lines_skipped: how many lines were torn, changed or invalid.
    """

    handoff_id: str
    handoff_ids: list[str]
    checkpoints_ingested: int
    lines_skipped: int


def ingest_log(store: Store | Runner3, logpath: FilePath, cfg: DHPConfig | None = None) -> Ingested:  # noqa: ARG001
    """Imports a log into a store, where a worker can then claim its handoff. Repeating the call is harmless.

    If the log holds the sender's journal, this takes the handoff over: the sender is fenced from now on.

    Args:
        store: the store of this host.
        logpath: a log of ``TransportServer``, ``NetShipper`` or ``ship_envelope``; ours or dhp-protocol's.
        cfg: ignored; a log's lines were limited when they were written.

    Raises:
        TamperError: the envelope or the journal was changed.
        BadInput: the store has a different history of the handoff, or its contract is unusable here.
        TransportError: the file cannot be read or has no envelope.
        Held, NotNow, StoreError: see ``receive``.
    """
    store = store.store if isinstance(store, Runner3) else store
    check_store(store)
    path = settings.path_of("logpath", logpath)
    try:
        with logs.file_errors(path), logs.read_locked(path) as lines:
            found, skipped = read_log(lines)
            _check_names(path, found)
            count = sum(_ingest(store, path, received) for received in found)
    except BridgeError as error:
        if isinstance(error, RecordRefused) and error.why == "conflict":
            raise BadInput(f"{path}: {error}", "ingest it into another store") from None
        raise TamperError(f"{path}: {error}", "ingest the sender's local log, or a backup") from None
    if skipped:
        log.warning("%s: skipped %d lines that are torn, changed or of another handoff", path, skipped)
    names = [received.header.identity.names[-1] for received in found]
    return Ingested(handoff_id=names[0], handoff_ids=names, checkpoints_ingested=count, lines_skipped=skipped)


def _check_names(path: Path, found: list[Received]) -> None:
    if not found:
        raise TransportError(f"{path} has no envelope", "call ship_envelope before shipping checkpoints")
    if settings.is_handoff_id(path.stem) and not any(path.stem in each.header.identity.names for each in found):
        raise TamperError(f"{path} holds the envelope of another handoff", "rename it to ingest it nevertheless")


def _ingest(store: Store, path: Path, received: Received) -> int:
    """Imports one handoff and returns the number of new checkpoints."""
    dispatched = received.header.identity.dispatched
    task, contract = dispatched["task"], dispatched["intent"]["contract"]
    validation.name("task_kind", dispatched["intent"]["kind"])
    validation.moment(contract["deadline"])
    if contract["output_schema"] is not None:
        check_schema(contract["output_schema"])
    known = store.voter.read(task)
    entries = continuation(received, known, store.voter.session, validation.now_ms())
    before, after = Work.fold(task, known), Work.fold(task, [*known, *entries])
    announced = received.header.execution.get("journal") and path.stem in received.header.identity.names
    if (received.journal or announced) and after.handoff.terminal is None and not received.shipment.taken_over:
        with path.open("a+b") as file:  # first: a crash in between must not leave two owners
            logs.append(file.fileno(), Takeover().line, sync=True)
    if entries:
        import_entries(store, task, known, [*known, *entries])
    return after.checkpoints - before.checkpoints


def ship_envelope(logpath: FilePath, envelope: dict[str, Any], cfg: DHPConfig | None = None) -> None:
    """Starts a log file with a handoff's envelope, durably. Repeating the call is harmless.

    Raises:
        BadInput: the envelope is invalid, or the file is another handoff's log.
        TransportError: the file cannot be written.
    """
    record = logs.checked_envelope(envelope, settings.line_limit(cfg))
    file = logs.LocalLog(settings.path_of("logpath", logpath))
    first = next((name for name, _ in file.read() if name), None)
    if first is None:
        file.write(record.line, sync=True)
    elif first not in record.identity.names:
        raise BadInput(f"{file.path} is the log of handoff {first[:12]}", "give each handoff its own file")


def ship_checkpoint(logpath: FilePath, seq: int, state: dict[str, Any], cfg: DHPConfig | None = None) -> None:
    """Appends a checkpoint to a log file, durably.

    Raises:
        BadInput: an argument is invalid.
        TransportError: the file cannot be written.
    """
    record = logs.checked_checkpoint(seq, state, settings.line_limit(cfg))
    logs.LocalLog(settings.path_of("logpath", logpath)).write(record.line, sync=True)


transport_ingest, transport_ship_envelope, transport_ship_checkpoint = ingest_log, ship_envelope, ship_checkpoint
