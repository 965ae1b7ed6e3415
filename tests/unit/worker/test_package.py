"""The package's exports, import cost and card declaration."""

from __future__ import annotations

import inspect
import json
import subprocess
import sys

import pytest

import sidecar.worker

OF_DHP_PROTOCOL = {
    "BudgetExceeded", "DHPConfig", "DHPError", "FencingError", "LeaseLost", "NetShipper", "OversizePayload",
    "OwnershipError", "OwnershipLost", "Runner3", "StateError", "StoreBackend", "TamperError", "TransportError",
    "TransportServer", "ValidationError", "transport_ingest", "transport_ship_checkpoint",
    "transport_ship_envelope", "ApprovalRequired",
}  # fmt: skip
SIGNATURES = {
    "approve": "(store: Store, handoff: str, approver: str | None = None, request: str | None = None) -> bool",
    "deny": "(store: Store, handoff: str, approver: str | None = None, request: str | None = None) -> bool",
    "work.await_approval": "(self, approval_id: str, poll_s: float = 1.0) -> bool",
    "work.effect_done": "(self, step_id: str) -> Any",
    "work.record_effect": "(self, step_id: str, result: Any) -> bool",
    "work.request_approval": "(self, action_class: str, details: Any, timeout_s: float = 300.0) -> str",
    "work.start_heartbeat": "(self, interval_s: float | None = None) -> Self",
    "work.stop_heartbeat": "(self) -> None",
    "work.require_approval": (
        "(self, action: str, details: Any = None, *, action_class: str | None = None, wait_s: float = 300.0) "
        "-> None"
    ),
    "claim": "(store: Store, handoff: str, worker_id: str, *, stall_s: float | None = None) -> TaskContext",
    "dispatch": (
        "(store: Store, task_kind: str, inputs: Mapping[str, Any] | None = None, "
        "output_schema: Mapping[str, Any] | bool | None = None, budget: Mapping[str, float] | None = None, *, "
        "deadline: datetime | str | None = None, key: str | None = None, parent: str | None = None, "
        "capabilities: Mapping[str, Sequence[str]] | None = None, "
        "approvals: Sequence[str] | None = None, max_stall_retries: int | None = None, "
        "created_by: str | None = None) -> str"
    ),
    "export": "(store: Store, handoff: str) -> bytes",
    "last_checkpoint": "(store: Store, handoff: str) -> Any",
    "receive": "(store: Store, exported: bytes) -> str",
    "recorded": "(function: Any = None, /, *, repeatable: bool = False, ignore: str | Iterable[str] = ()) -> Any",
    "recover": (
        "(store: Store, handoff: str, worker_id: str, *, wait_s: float = 0.0, stall_s: float | None = None) "
        "-> TaskContext"
    ),
    "resume": (
        "(store: Store, handoff: str | bytes, worker_id: str, *, stall_s: float | None = None) -> TaskContext"
    ),
    "status": "(store: Store, handoff: str) -> Status",
    "transport_ingest": "(store: Store | Runner3, logpath: FilePath, cfg: DHPConfig | None = None) -> Ingested",
    "transport_ship_checkpoint": (
        "(logpath: FilePath, seq: int, state: dict[str, Any], cfg: DHPConfig | None = None) -> None"
    ),
    "transport_ship_envelope": (
        "(logpath: FilePath, envelope: dict[str, Any], cfg: DHPConfig | None = None) -> None"
    ),
    "work.checkpoint": "(self, state: Any) -> int",
    "work.complete": "(self, result: Any) -> None",
    "work.effect": (
        "(self, step: str, call: Callable[[str], Any], *, key: str | None = None, "
        "reconcile: Callable[[str], Any] | None = None, checkpoint: Callable[[Any], Any] | None = None) -> Any"
    ),
    "work.fail": "(self, reason: str) -> None",
    "work.heartbeat": "(self) -> None",
    "work.note_activity": "(self, digest: str = ) -> None",
    "work.note_spend": "(self, usd: float) -> None",
    "work.note_step": "(self, count: int = 1) -> None",
    "work.require_capability": "(self, domain: str, resource: str) -> None",
    "work.stop_shipping": "(self) -> None",
    "work.suspend": "(self, reason: str = ) -> bytes",
    "work.release": "(self, reason: str = ) -> None",
}


def test_importing_the_package_loads_neither_the_sdk_nor_a_server() -> None:
    code = "import sidecar.worker, sys, json; print(json.dumps(sorted({m.split('.')[0] for m in sys.modules})))"
    answer = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    loaded = set(json.loads(answer.stdout))
    assert "sidecar" in loaded
    assert not loaded & {"a2a", "google", "sqlalchemy", "uvicorn", "starlette", "aiohttp", "httpx", "orjson"}


def test_public_names_are_these() -> None:
    agents = {"NOT_DONE", "Approvals", "DurableRun", "RunInfo", "declare_durable", "durable_run"}
    effects = {"Adapter", "FileEffect", "HttpEffect", "SqlEffect", "recorded"}
    moving = {"approve", "deny", "export", "receive", "resume"}
    workers = {
        "Status",
        "Store",
        "TaskContext",
        "Voter",
        "claim",
        "dispatch",
        "last_checkpoint",
        "recover",
        "status",
    }
    errors = {
        "ApprovalDenied", "BadInput", "BudgetExhausted", "CapabilityDenied", "Ended", "Fenced", "Held",
        "NoReceipt", "NotNow", "ResultRejected", "SidecarError", "StoreError", "UnknownHandoff", "UnknownOutcome",
        "WorkError",
    }  # fmt: skip
    assert set(sidecar.worker.__all__) == agents | workers | effects | moving | errors | OF_DHP_PROTOCOL
    assert all(getattr(sidecar.worker, name) is not None for name in sidecar.worker.__all__)
    with pytest.raises(AttributeError, match="nonsense"):
        _ = sidecar.worker.nonsense


def test_calls_are_called_so() -> None:
    """What programs in the world write: names, order and defaults of every argument."""
    calls = {
        name: str(inspect.signature(call, eval_str=False)).replace("'", "")
        for name, call in [
            *((name, getattr(sidecar.worker, name)) for name in sidecar.worker.__all__ if name.islower()),
            *((f"work.{name}", call) for name, call in vars(sidecar.worker.TaskContext).items() if name.islower()),
        ]
        if inspect.isfunction(call) and not name.startswith("work._")
    }
    del calls["declare_durable"], calls["durable_run"]
    assert calls == SIGNATURES
