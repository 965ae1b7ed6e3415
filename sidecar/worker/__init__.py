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

The subpackages ``api``, ``mcp``, ``shipping`` and ``supervisor`` are the services around that library.

Names are imported lazily: importing this package loads no server library, no database and no A2A SDK.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from sidecar.base.errors import ApprovalDenied as ApprovalDenied
    from sidecar.base.errors import BadInput as BadInput
    from sidecar.base.errors import BudgetExhausted as BudgetExhausted
    from sidecar.base.errors import CapabilityDenied as CapabilityDenied
    from sidecar.base.errors import Ended as Ended
    from sidecar.base.errors import Fenced as Fenced
    from sidecar.base.errors import Held as Held
    from sidecar.base.errors import NotNow as NotNow
    from sidecar.base.errors import ResultRejected as ResultRejected
    from sidecar.base.errors import SidecarError as SidecarError
    from sidecar.base.errors import StoreError as StoreError
    from sidecar.base.errors import UnknownHandoff as UnknownHandoff
    from sidecar.base.errors import WorkError as WorkError
    from sidecar.worker.adapters import Adapter as Adapter
    from sidecar.worker.adapters import FileEffect as FileEffect
    from sidecar.worker.adapters import HttpEffect as HttpEffect
    from sidecar.worker.adapters import SqlEffect as SqlEffect
    from sidecar.worker.agents.agent_approval import Approvals as Approvals
    from sidecar.worker.agents.decorator import recorded as recorded
    from sidecar.worker.agents.durable import DurableRun as DurableRun
    from sidecar.worker.agents.durable import declare_durable as declare_durable
    from sidecar.worker.agents.durable import durable_run as durable_run
    from sidecar.worker.errors import ApprovalRequired as ApprovalRequired
    from sidecar.worker.errors import BudgetExceeded as BudgetExceeded
    from sidecar.worker.errors import DHPError as DHPError
    from sidecar.worker.errors import FencingError as FencingError
    from sidecar.worker.errors import LeaseLost as LeaseLost
    from sidecar.worker.errors import OversizePayload as OversizePayload
    from sidecar.worker.errors import OwnershipError as OwnershipError
    from sidecar.worker.errors import OwnershipLost as OwnershipLost
    from sidecar.worker.errors import StateError as StateError
    from sidecar.worker.errors import TamperError as TamperError
    from sidecar.worker.errors import TransportError as TransportError
    from sidecar.worker.errors import ValidationError as ValidationError
    from sidecar.worker.handoffs.approval import approve as approve
    from sidecar.worker.handoffs.approval import deny as deny
    from sidecar.worker.handoffs.claims import claim as claim
    from sidecar.worker.handoffs.claims import recover as recover
    from sidecar.worker.handoffs.context import TaskContext as TaskContext
    from sidecar.worker.handoffs.intents import dispatch as dispatch
    from sidecar.worker.handoffs.queries import Status as Status
    from sidecar.worker.handoffs.queries import export as export
    from sidecar.worker.handoffs.queries import last_checkpoint as last_checkpoint
    from sidecar.worker.handoffs.queries import status as status
    from sidecar.worker.handoffs.transfer import receive as receive
    from sidecar.worker.handoffs.transfer import resume as resume
    from sidecar.worker.ledger import NOT_DONE as NOT_DONE
    from sidecar.worker.ledger import NoReceipt as NoReceipt
    from sidecar.worker.ledger import RunInfo as RunInfo
    from sidecar.worker.ledger import UnknownOutcome as UnknownOutcome
    from sidecar.worker.net import DHPConfig as DHPConfig
    from sidecar.worker.net import NetShipper as NetShipper
    from sidecar.worker.net import TransportServer as TransportServer
    from sidecar.worker.storage.store import Store as Store
    from sidecar.worker.storage.voter import StoreBackend as StoreBackend
    from sidecar.worker.storage.voter import Voter as Voter
    from sidecar.worker.transport import Runner3 as Runner3
    from sidecar.worker.transport import transport_ingest as transport_ingest
    from sidecar.worker.transport import transport_ship_checkpoint as transport_ship_checkpoint
    from sidecar.worker.transport import transport_ship_envelope as transport_ship_envelope

_HOMES = {
    "sidecar.base.errors": (
        "ApprovalDenied", "BadInput", "BudgetExhausted", "CapabilityDenied", "Ended", "Fenced", "Held", "NotNow",
        "ResultRejected", "SidecarError", "StoreError", "UnknownHandoff", "WorkError",
    ),
    "sidecar.worker.adapters": ("Adapter", "FileEffect", "HttpEffect", "SqlEffect"),
    "sidecar.worker.handoffs.approval": ("approve", "deny"),
    "sidecar.worker.agents.agent_approval": ("Approvals",),
    "sidecar.worker.handoffs.context": ("TaskContext",),
    "sidecar.worker.agents.decorator": ("recorded",),
    "sidecar.worker.agents.durable": ("DurableRun", "declare_durable", "durable_run"),
    "sidecar.worker.ledger": ("NOT_DONE", "NoReceipt", "RunInfo", "UnknownOutcome"),
    "sidecar.worker.handoffs.transfer": ("receive", "resume"),
    "sidecar.worker.handoffs.claims": ("claim", "recover"),
    "sidecar.worker.handoffs.queries": ("Status", "export", "last_checkpoint", "status"),
    "sidecar.worker.storage.store": ("Store",),
    "sidecar.worker.storage.voter": ("StoreBackend", "Voter"),
    "sidecar.worker.errors": (
        "ApprovalRequired", "BudgetExceeded", "DHPError", "FencingError", "LeaseLost", "OversizePayload",
        "OwnershipError", "OwnershipLost", "StateError", "TamperError", "TransportError", "ValidationError",
    ),
    "sidecar.worker.net": ("DHPConfig", "NetShipper", "TransportServer"),
    "sidecar.worker.transport": (
        "Runner3", "transport_ingest", "transport_ship_checkpoint", "transport_ship_envelope",
    ),
    "sidecar.worker.handoffs.intents": ("dispatch",),
}  # fmt: skip
if not TYPE_CHECKING:  # a type checker cannot evaluate this, and takes the names from the imports above
    __all__ = [name for names in _HOMES.values() for name in names]


def __getattr__(name: str) -> Any:
    if name in ("errors", "net", "transport"):  # dhp-protocol's programs use them without importing them
        return importlib.import_module(f"{__name__}.{name}")
    for home, names in _HOMES.items():
        if name in names:
            found = globals()[name] = getattr(importlib.import_module(home), name)  # cached for later lookups
            return found
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
