"""The public API for worker authors: a helper for A2A agents, and a handoff library for any other program.

*A2A agents* that run behind a sidecar: ``durable_run`` gives an executor a run that knows its last checkpoint, and
``declare_durable`` declares that in the agent's card::

    run = await durable_run(context, event_queue)  # in AgentExecutor.execute
    rows = run.last_checkpoint or []

    card = declare_durable(card)  # without this line the agent is run from the start

``@recorded`` keeps a re-run from calling a function again, in any agent (docs/recording.md).

*Any other program*: ``dispatch``, ``claim``, ``checkpoint`` and ``complete``, on a directory that all processes of
a host may share (docs/reference/workers.md)::

    store = Store("./handoffs")
    handoff = dispatch(store, task_kind="count", inputs={"target": 50})
    with claim(store, handoff, worker_id="w1") as work:
        work.complete({"counted": 50})

Names are imported lazily: importing this package loads no server library, no database and no A2A SDK.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from sidecar.errors import (
        ApprovalDenied,
        BadInput,
        BudgetExhausted,
        CapabilityDenied,
        Ended,
        Fenced,
        Held,
        NotNow,
        ResultRejected,
        SidecarError,
        StoreError,
        UnknownHandoff,
        WorkError,
    )
    from sidecar.worker.adapters import Adapter, FileEffect, HttpEffect, SqlEffect
    from sidecar.worker.agent_approval import Approvals
    from sidecar.worker.approval import approve, deny
    from sidecar.worker.card import declare_durable
    from sidecar.worker.claims import claim, recover
    from sidecar.worker.context import TaskContext
    from sidecar.worker.decorator import recorded
    from sidecar.worker.durable import DurableRun, durable_run
    from sidecar.worker.errors import (
        ApprovalRequired,
        BudgetExceeded,
        DHPError,
        FencingError,
        LeaseLost,
        OversizePayload,
        OwnershipError,
        OwnershipLost,
        StateError,
        TamperError,
        TransportError,
        ValidationError,
    )
    from sidecar.worker.intents import dispatch
    from sidecar.worker.ledger import NOT_DONE, NoReceipt, RunInfo, UnknownOutcome
    from sidecar.worker.net import DHPConfig, NetShipper, TransportServer
    from sidecar.worker.queries import Status, export, last_checkpoint, status
    from sidecar.worker.runner import Runner3
    from sidecar.worker.store import Store
    from sidecar.worker.transfer import receive, resume
    from sidecar.worker.transport import transport_ingest, transport_ship_checkpoint, transport_ship_envelope
    from sidecar.worker.voter import StoreBackend, Voter

__all__ = [
    "NOT_DONE",
    "Adapter",
    "ApprovalDenied",
    "ApprovalRequired",
    "Approvals",
    "BadInput",
    "BudgetExceeded",
    "BudgetExhausted",
    "CapabilityDenied",
    "DHPConfig",
    "DHPError",
    "DurableRun",
    "Ended",
    "Fenced",
    "FencingError",
    "FileEffect",
    "Held",
    "HttpEffect",
    "LeaseLost",
    "NetShipper",
    "NoReceipt",
    "NotNow",
    "OversizePayload",
    "OwnershipError",
    "OwnershipLost",
    "ResultRejected",
    "RunInfo",
    "Runner3",
    "SidecarError",
    "SqlEffect",
    "StateError",
    "Status",
    "Store",
    "StoreBackend",
    "StoreError",
    "TamperError",
    "TaskContext",
    "TransportError",
    "TransportServer",
    "UnknownHandoff",
    "UnknownOutcome",
    "ValidationError",
    "Voter",
    "WorkError",
    "approve",
    "claim",
    "declare_durable",
    "deny",
    "dispatch",
    "durable_run",
    "export",
    "last_checkpoint",
    "receive",
    "recorded",
    "recover",
    "resume",
    "status",
    "transport_ingest",
    "transport_ship_checkpoint",
    "transport_ship_envelope",
]

_HOMES = {
    "sidecar.errors": (
        "ApprovalDenied", "BadInput", "BudgetExhausted", "CapabilityDenied", "Ended", "Fenced", "Held", "NotNow",
        "ResultRejected", "SidecarError", "StoreError", "UnknownHandoff", "WorkError",
    ),
    "sidecar.worker.adapters": ("Adapter", "FileEffect", "HttpEffect", "SqlEffect"),
    "sidecar.worker.approval": ("approve", "deny"),
    "sidecar.worker.card": ("declare_durable",),
    "sidecar.worker.agent_approval": ("Approvals",),
    "sidecar.worker.context": ("TaskContext",),
    "sidecar.worker.decorator": ("recorded",),
    "sidecar.worker.durable": ("DurableRun", "durable_run"),
    "sidecar.worker.ledger": ("NOT_DONE", "NoReceipt", "RunInfo", "UnknownOutcome"),
    "sidecar.worker.transfer": ("receive", "resume"),
    "sidecar.worker.claims": ("claim", "recover"),
    "sidecar.worker.queries": ("Status", "export", "last_checkpoint", "status"),
    "sidecar.worker.store": ("Store",),
    "sidecar.worker.voter": ("StoreBackend", "Voter"),
    "sidecar.worker.errors": (
        "ApprovalRequired", "BudgetExceeded", "DHPError", "FencingError", "LeaseLost", "OversizePayload",
        "OwnershipError", "OwnershipLost", "StateError", "TamperError", "TransportError", "ValidationError",
    ),
    "sidecar.worker.net": ("DHPConfig", "NetShipper", "TransportServer"),
    "sidecar.worker.runner": ("Runner3",),
    "sidecar.worker.transport": ("transport_ingest", "transport_ship_checkpoint", "transport_ship_envelope"),
    "sidecar.worker.intents": ("dispatch",),
}  # fmt: skip


def __getattr__(name: str) -> Any:
    if name in ("errors", "net", "transport"):  # dhp-protocol's programs use them without importing them
        return importlib.import_module(f"{__name__}.{name}")
    for home, names in _HOMES.items():
        if name in names:
            found = globals()[name] = getattr(importlib.import_module(home), name)  # cached for later lookups
            return found
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
