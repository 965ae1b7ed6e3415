"""An adapter for dhp-protocol 1.3.0, like ``sidecar.tools.conform.adapter``, so that both get the same checks.

Everything is done with its own public calls, and with what its documentation has people do beside them: a
heartbeat in the background, a supervisor that looks after silent workers, a log that is shipped. It has to be
installed (``benchmarks.guarantees`` says how).
"""

# ruff: noqa: SLF001 - where it has no public way to do what its own tools do

from __future__ import annotations

import itertools
import json
import os
import socket
import sqlite3
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import dhp
from dhp import envelope, errors, transport
from dhp.config import DHPConfig

from sidecar.testing import free_port
from sidecar.tools.conform.faults import HookedStore

REFUSED = (errors.DHPError,)
BRIEF = DHPConfig(lease_interval_s=0.5, lease_max_missed=3)
STALL_S = 5.0  # of its 120 s: nobody waits so long for a verdict
LOOK_S = 0.05
_NUMBERS = itertools.count(1)
_LINES: dict = {}


class Place:
    """A store with its settings, and the supervisor that has to run beside it."""

    def __init__(self, where, watch, cfg):
        self.root, self.cfg = where, cfg
        self.store = dhp.Store(where, cfg=cfg)
        self.door = HookedStore(self.store, watch) if watch else self.store
        self.supervisor = dhp.Supervisor3(where, f"s{os.getpid()}-{next(_NUMBERS)}", cfg=cfg)
        self.supervisor.store.close()
        self.supervisor.store = self.supervisor.runner.store = self.door

    def runner(self, worker="api"):
        return dhp.Runner3(self.root, runner_id=worker, store=self.door, cfg=self.cfg)

    def close(self):
        self.store.close()


class Work:
    """A handoff in a worker's hands."""

    def __init__(self, place, context):
        self._place, self._context, self.handoff = place, context, context.hid
        context.start_heartbeat()

    def __getattr__(self, name):
        return getattr(self._context, name)

    @property
    def inputs(self):
        return self._place.door.get_envelope(self.handoff)["task"]["inputs"]["inline"]

    def effect(self, step, call):
        known = self._context.effect_done(step)
        if known is None:
            known = call(step)
            self._context.record_effect(step, known)
        return known

    def suspend(self):
        return self._place.runner(self._context._runner.runner_id).suspend(self.handoff)

    def require_approval(self, action, wait_s):
        with suppress(errors.ApprovalRequired):
            self._context.request_approval("destructive", {"action": action}, wait_s)
        self._context.await_approval(_asked(self._place, self.handoff), poll_s=LOOK_S)


class Tools:
    """The same through the functions behind its MCP tools."""

    def __init__(self, work):
        from dhp import mcp_server  # noqa: PLC0415 - needs a package more

        self._server, self._work, self._worker = mcp_server, work, work._context._runner.runner_id

    def checkpoint(self, state):
        self._call("dhp_checkpoint", state)

    def complete(self, result):
        self._call("dhp_complete", result)

    def _call(self, tool, value):
        self._server._STORE = self._work._place.door
        answer = json.loads(getattr(self._server, tool)(self._work.handoff, self._worker, value))
        if not answer["ok"]:
            raise errors.DHPError(answer["error"])


tools = Tools


def opened(where, watch=None, *, brief=False):
    return Place(where, watch, BRIEF if brief else DHPConfig())


def supervised(where, name):
    return dhp.Supervisor3(where, name).ensure_leadership


def dispatch(place, kind, inputs=None, schema=None, budget=None, *, key=None, parent=None):  # noqa: PLR0913
    made = envelope.build(
        kind, {"inline": inputs or {}}, schema or {}, {**dhp._DEFAULT_BUDGET, **(budget or {})},
        idempotency_key=key, parent_handoff_id=parent,
    )  # fmt: skip
    return place.runner().dispatch(made)


def claim(place, handoff, worker):
    return Work(place, dhp.claim(place.door, handoff, worker, cfg=place.cfg))


def recover(place, handoff, worker, *, wait_s):
    until = time.monotonic() + wait_s
    while True:
        _supervised(place, handoff)
        try:
            if place.door.get_envelope(handoff)["execution"]["status"] == "pending":
                return claim(place, handoff, worker)
            return Work(place, dhp.recover(place.door, handoff, worker, cfg=place.cfg))
        except errors.DHPError as error:
            if "terminal" in str(error) or time.monotonic() > until:
                raise
        time.sleep(LOOK_S)


def _supervised(place, handoff):
    """What a scan of its supervisor does about one handoff."""
    store, supervisor = place.door, place.supervisor
    if handoff in store.expired_leases():
        supervisor.orphan(handoff)
    for each in store.budget_violations():
        if each["hid"] == handoff:
            supervisor.kill_on_budget(handoff, each["reasons"])
    if handoff in store.stalled_handoffs(stall_timeout_s=STALL_S):
        supervisor.orphan(handoff, reason="stalled")


def status(place, handoff):
    _supervised(place, handoff)  # as if the supervisor had scanned in the meantime
    found = dhp.status(place.door, handoff)
    waits = any(each["status"] == "pending" for each in found["approvals"])
    word = "review" if waits and found["status"] == "running" else found["status"]
    return {"result": None, **found, "status": word, "reason": found.get("error", "")}


def last_checkpoint(place, handoff):
    return dhp.last_checkpoint(place.door, handoff)


def altered(place, old, new):
    with sqlite3.connect(place.store.path) as database:
        for table, column in (("handoffs", "envelope_json"), ("checkpoints", "state_json")):
            database.execute(
                f"UPDATE {table} SET {column} = replace({column}, ?, ?)", (old.decode(), new.decode())
            )
    database.close()
    return place


def approve(place, handoff, _who):
    dhp.approve(place.door, _asked(place, handoff))


def seize(place, handoff):
    place.runner("stranger").suspend(handoff)


def export(place, handoff):
    return together(place, [handoff])


def together(place, handoffs):
    """What a worker's local buffer holds that has shipped these."""
    with tempfile.TemporaryDirectory() as directory:
        log = str(Path(directory) / "ship.log")
        for handoff in handoffs:
            dhp.transport_ship_envelope(log, place.door.get_envelope(handoff))
            for each in place.door.get_checkpoints(handoff):
                dhp.transport_ship_checkpoint(log, each["seq"], each["state"])
        return Path(log).read_bytes()


def receive(place, exported):
    with tempfile.TemporaryDirectory() as directory:
        log = Path(directory) / "ship.log"
        log.write_bytes(exported)
        return dhp.transport_ingest(place.runner(), str(log))["handoff_id"]


def resume(place, given, worker):
    if isinstance(given, str):
        return recover(place, given, worker, wait_s=8.0)
    with suppress(ValueError):
        if "dhp_bundle" in json.loads(given):
            return claim(place, place.runner().resume(given), worker)
    return claim(place, receive(place, given), worker)


def send(place, handoff, other, *, away=False):
    """Ship the newest checkpoint over TCP, as workers do, and have the other host take it in."""
    logs = Path(other.root) / "logs"
    if handoff not in _LINES:
        port = free_port()
        _LINES[handoff] = port, dhp.NetShipper("127.0.0.1", port, "t", str(logs / "here.log"))
        _LINES[handoff, "first"] = True
    port, shipper = _LINES[handoff]
    server = None if away else dhp.TransportServer(str(logs), "127.0.0.1", port, "t").start_background()
    while server and not _listens(port):
        time.sleep(LOOK_S)
    newest = place.door.get_checkpoints(handoff)[-1]
    try:
        if _LINES.pop((handoff, "first"), False):
            shipper.ship_envelope(handoff, place.door.get_envelope(handoff))
        shipper.ship_checkpoint(handoff, newest["seq"], newest["state"])
    except (errors.TransportError, OSError):
        return  # it says that this is buffered, and replayed when the connection is back
    finally:
        shipper.close()
        if server:
            server.stop()
            time.sleep(1.1)  # it looks once a second whether it was stopped
    transport.ingest_log(other.runner(), str(logs / f"{handoff}.log"))


def _listens(port):
    with socket.socket() as trial:
        return trial.connect_ex(("127.0.0.1", port)) == 0


def _asked(place, handoff):
    found = [each for each in place.door.approvals_for(handoff) if each["status"] == "pending"]
    if not found:
        raise errors.ValidationError("it asks for no approval")
    return found[-1]["approval_id"]
