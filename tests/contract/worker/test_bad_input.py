"""Bad input for every call: a typed error with a stable code, and nothing changed (kinds 16, 22, 23)."""

from __future__ import annotations

import math
import sqlite3
from collections import UserDict, UserList
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from sidecar.worker import (
    BadInput,
    FileEffect,
    HttpEffect,
    SqlEffect,
    Store,
    TaskContext,
    WorkError,
    approve,
    claim,
    dispatch,
    export,
    last_checkpoint,
    receive,
    recover,
    status,
)
from tests.contract.worker.support.memory import MemoryVoter


@pytest.fixture
def store(memory: tuple[Store, MemoryVoter]) -> Store:
    """What is refused is refused before any store is asked."""
    return memory[0]


def deep(levels: int) -> Any:
    value: Any = 1
    for _ in range(levels):
        value = [value]
    return value


NO_JSON = {
    "nan": math.nan, "infinity": [math.inf], "surrogate": {"a": "\ud800"}, "integer key": {1: 2},
    "deep": deep(400), "deep enough to write": deep(220), "set": {1, 2}, "bytes": b"x", "object": object(),
    "nan beside a large number": [2**70, math.nan], "key beside null": [None, {1: 2}],
}  # fmt: skip


@pytest.mark.parametrize("value", NO_JSON.values(), ids=NO_JSON)
def test_non_json_values_are_refused_everywhere(store: Store, value: Any) -> None:
    with pytest.raises(BadInput):
        dispatch(store, "count", {"value": value})
    with pytest.raises(BadInput):
        dispatch(store, "count", {}, {"const": value})
    with claim(store, dispatch(store, "count"), "w") as work:
        for call in (work.checkpoint, work.complete):
            with pytest.raises(BadInput) as refused:
                call(value)
            assert refused.value.code == "bad_input"
        assert status(store, work.handoff)["checkpoints"] == 0
        work.complete(None)


ELSEWHERE: dict[str, Any] = {"properties": {"a": {"$ref": "#/x"}}}
"""A schema that refers to a place where no schema is looked for."""

DISPATCHES: dict[str, dict[str, Any]] = {
    "no kind": {"task_kind": ""},
    "kind of another type": {"task_kind": 5},
    "an agent's kind": {"task_kind": "a2a.message"},
    "control characters": {"task_kind": "a\nb"},
    "inputs in a list": {"inputs": [1]},
    "a schema of another type": {"output_schema": 5},
    "no schema": {"output_schema": {"type": "nix"}},
    "a remote reference": {"output_schema": {"$ref": "https://schemas.invalid/result"}},
    "a reference to a file": {"output_schema": {"items": {"$ref": "file:///etc/passwd"}}},
    "a reference to nothing": {"output_schema": {"$ref": "#/$defs/none"}},
    "a reference to what leads out of it": {"output_schema": {**ELSEWHERE, "x": {"$ref": "http://127.0.0.1:1/z"}}},
    "a reference to no schema": {"output_schema": {**ELSEWHERE, "x": {"type": "nix"}}},
    "a reference to a number": {"output_schema": {**ELSEWHERE, "x": 5}},
    "a reference to a list": {"output_schema": {"items": {"$ref": "#/enum"}, "enum": [1]}},
    "a reference into a list": {"output_schema": {"items": {"$ref": "#/enum/x"}, "enum": [1]}},
    "an endless schema": {"output_schema": {"$ref": "#"}},
    "another dialect": {"output_schema": {"$schema": "http://json-schema.org/draft-07/schema#"}},
    "no budget": {"budget": 5},
    "another cap": {"budget": {"max_stepz": 1}},
    "cap nan": {"budget": {"max_spend_usd": math.nan}},
    "cap infinite": {"budget": {"max_wallclock_s": math.inf}},
    "cap negative": {"budget": {"max_steps": -1}},
    "cap in parts": {"budget": {"max_steps": 1.5}},
    "cap true": {"budget": {"max_attempts": True}},
    "cap without end": {"budget": {"max_steps": 10**400}},
    "time without end": {"budget": {"max_wallclock_s": 10**5000}},
    "cap 0": {"budget": {"max_attempts": 0}},
    "deadline without zone": {"deadline": "2030-01-01T00:00:00"},
    "no deadline": {"deadline": "tomorrow"},
    "deadline of another type": {"deadline": 5},
    "deadline over": {"deadline": "2001-01-01T00:00:00Z"},
    "key of another type": {"key": 5},
    "parent": {"parent": "xyz"},
    "capabilities in a list": {"capabilities": ["network"]},
    "capabilities without a list": {"capabilities": {"network": "*"}},
    "capabilities of another type": {"capabilities": {"network": [5]}},
}


@pytest.mark.parametrize("arguments", DISPATCHES.values(), ids=DISPATCHES)
def test_nothing_is_dispatched_for_bad_arguments(store: Store, arguments: dict[str, Any]) -> None:
    with pytest.raises(BadInput) as refused:
        dispatch(store, **{"task_kind": "count", **arguments})
    assert refused.value.message


Call = Callable[[TaskContext], Any]

CALLS: dict[str, Call] = {
    "checkpoint of none": lambda work: work.checkpoint(None),
    "checkpoint too large": lambda work: work.checkpoint("x" * (17 << 20)),
    "spend nan": lambda work: work.note_spend(math.nan),
    "spend infinite": lambda work: work.note_spend(math.inf),
    "spend negative": lambda work: work.note_spend(-0.1),
    "spend text": lambda work: work.note_spend("1"),  # type: ignore[arg-type]
    "spend true": lambda work: work.note_spend(True),
    "spend without end": lambda work: work.note_spend(1e300),
    "steps negative": lambda work: work.note_step(-1),
    "spend beyond floats": lambda work: work.note_spend(10**400),
    "steps beyond what can be told": lambda work: work.note_step(10**5000),
    "steps in parts": lambda work: work.note_step(0.5),  # type: ignore[arg-type]
    "fail without reason": lambda work: work.fail(""),
    "fail of another type": lambda work: work.fail(None),  # type: ignore[arg-type]
    "release of another type": lambda work: work.release(5),  # type: ignore[arg-type]
}


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_a_worker_s_bad_call_changes_nothing(store: Store, call: Call) -> None:
    with claim(store, dispatch(store, "count"), "w") as work:
        before = status(store, work.handoff)
        with pytest.raises(BadInput):
            call(work)
        assert status(store, work.handoff) == before
        work.complete(1)


def test_a_directory_may_have_any_name(tmp_path: Path) -> None:
    where = tmp_path / "no text: \udc80?#%20"
    with Store(where) as store:
        handoff = dispatch(store, "count")
    with Store(where) as store:
        assert status(store, handoff)["status"] == "dispatched"


@pytest.mark.parametrize("wrong", [None, "./handoffs", 5])
def test_accepted_store_arguments(store: Store, wrong: Any) -> None:
    handoff = dispatch(store, "count")
    calls: list[Callable[[], Any]] = [
        lambda: dispatch(wrong, "count"), lambda: status(wrong, handoff), lambda: last_checkpoint(wrong, handoff),
        lambda: claim(wrong, handoff, "w"), lambda: recover(wrong, handoff, "w"), lambda: export(wrong, handoff),
        lambda: receive(wrong, export(store, handoff)), lambda: approve(wrong, handoff, "ada", "r"),
    ]  # fmt: skip
    for call in calls:
        with pytest.raises(BadInput, match="store"):
            call()


def test_any_mapping_and_sequence_will_do(store: Store) -> None:
    arguments: dict[str, Any] = {
        "inputs": {"n": 1}, "output_schema": {"type": "integer"}, "budget": {"max_steps": 5},
        "capabilities": {"network": ["b", "a"]}, "approvals": ["write"],
    }  # fmt: skip
    others: dict[str, Any] = {
        name: UserList(value) if isinstance(value, list) else UserDict(value) for name, value in arguments.items()
    }
    assert dispatch(store, "count", **others) == dispatch(store, "count", **arguments)


BANK = sqlite3.connect(":memory:")

EFFECTS: dict[str, Callable[[], Any]] = {
    "no path": lambda: FileEffect(None, "x"),  # type: ignore[arg-type]
    "a path to nothing": lambda: FileEffect("", "x"),
    "a path that cannot be": lambda: FileEffect("a\0b", "x"),
    "a path that is no text": lambda: FileEffect("\udc80", "x"),
    "content of another type": lambda: FileEffect("x", 5),  # type: ignore[arg-type]
    "content that is no text": lambda: FileEffect("x", "\ud800"),
    "no host": lambda: HttpEffect("http://"),
    "no port": lambda: HttpEffect("http://a.example:x/"),
    "no url": lambda: HttpEffect(5),  # type: ignore[arg-type]
    "a url with a space": lambda: HttpEffect("http://a.example/a b"),
    "no method": lambda: HttpEffect("http://a.example", method="A B"),
    "no headers": lambda: HttpEffect("http://a.example", headers=5),  # type: ignore[arg-type]
    "headers in headers": lambda: HttpEffect("http://a.example", headers={"a": "b\r\nc: d"}),
    "a timeout without end": lambda: HttpEffect("http://a.example", timeout_s=1e300),
    "no connection": lambda: SqlEffect(None, str),
    "no change": lambda: SqlEffect(BANK, 5),  # type: ignore[arg-type]
    "no table": lambda: SqlEffect(BANK, str, table=None),  # type: ignore[arg-type]
}


@pytest.mark.parametrize("make", EFFECTS.values(), ids=EFFECTS)
def test_an_invalid_adapter_is_refused_at_construction(make: Callable[[], Any]) -> None:
    with pytest.raises(BadInput):
        make()


def test_codes_are_stable() -> None:
    found = {kind.__name__: kind.code for kind in WorkError.__subclasses__()}
    assert found == {
        "BadInput": "bad_input", "UnknownHandoff": "unknown_handoff", "Held": "held", "NotNow": "not_now",
        "Ended": "ended", "CapabilityDenied": "capability_denied", "ResultRejected": "result_rejected",
        "ApprovalDenied": "approval_denied", "ApprovalRequired": "approval_required",
        "BudgetExhausted": "budget_exhausted", "NoReceipt": "no_receipt", "UnknownOutcome": "unknown_outcome",
    }  # fmt: skip
