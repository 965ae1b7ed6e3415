"""The envelope: dhp-protocol's description of a handoff, which is the first line of a log.

An envelope's ``handoff_id`` hashes other fields than an intent's id does. The envelope of a handoff that was
dispatched here therefore has a second id. It carries the rest of the intent in ``provenance.intent``, from which
the receiver computes the first one again. A handoff that dhp-protocol dispatched keeps its id.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from bridge.errors import BridgeError, RecordRefused
from bridge.jsontext import Json
from bridge.lifecycle.budget import CAPS, NUMBER_MAX, Budget, read_budget
from bridge.lifecycle.envelope import compact_hash, handoff_id, intent_of_origin
from bridge.lifecycle.work import Work, dispatched_work

VERSION: Final = "dhp/0.2"
_HASHED: Final = ("version", "task", "contract", "provenance")
_NO_CAPS: Final = {**dict.fromkeys(CAPS, NUMBER_MAX), "max_attempts": Budget().attempts}


class Identity(NamedTuple):
    """A verified envelope's handoff.

    Attributes:
        names: the ids under which it may be shipped.
        dispatched: the body of its ``dispatched`` entry.
    """

    names: tuple[str, ...]
    dispatched: Json


def envelope_of(work: Work) -> Json:
    """Returns a handoff's envelope. dhp-protocol needs a schema and every cap, so absent ones are spelled out."""
    intent, folded = work.intent, work.handoff
    contract, inputs = intent["contract"], {"inline": intent["inputs"]}
    hashed = folded.dispatched.get("origin") or {
        "version": VERSION,
        "task": {"kind": intent["kind"], "inputs": inputs, "input_hash": compact_hash(inputs)},
        "contract": {
            **contract,
            "output_schema": {} if contract["output_schema"] is None else contract["output_schema"],
            "budget": {**_NO_CAPS, **contract["budget"]},
        },
        "provenance": {
            "parent_handoff_id": intent["parent"],
            "trace_id": folded.handoff_id[:16],
            "created_by": "dhp-sidecar",
            "intent": {name: value for name, value in intent.items() if name not in ("kind", "inputs")},
        },
        "idempotency_key": folded.handoff_id,
    }
    return {
        "handoff_id": compact_hash(hashed),
        **{name: hashed[name] for name in _HASHED},
        "execution": {
            "status": "pending" if folded.state == "dispatched" else folded.state.value,
            "attempt": max(0, folded.attempts - 1),
            "checkpoints": [],
            "runner_id": folded.owner or None,
            "lease": None,
            "fence": folded.fence.n,
            "steps": work.used.steps,
            "spend_usd": work.used.usd,
        },
        "delivery": {"idempotency_key": hashed["idempotency_key"], "outbox": {"uri": "", "ack": False}},
    }


def identify(envelope: Any) -> Identity:
    """Verifies an envelope's hashes and budget.

    Raises:
        RecordRefused: it is incomplete or was changed.
    """
    try:
        hashed = {name: envelope[name] for name in _HASHED}
        hashed["idempotency_key"] = envelope["delivery"]["idempotency_key"]
        name, task = compact_hash(hashed), hashed["task"]
        if name != envelope["handoff_id"] or compact_hash(task["inputs"]) != task["input_hash"]:
            raise ValueError("a hash does not match")
        if not isinstance(envelope["execution"], Mapping):
            raise TypeError("execution is not an object")
        intent: Any = intent_of_origin(hashed)
        if "intent" in hashed["provenance"]:
            intent = {**hashed["provenance"]["intent"], "kind": intent["kind"], "inputs": intent["inputs"]}
            identity = Identity((name, handoff_id(intent)), dispatched_work(intent))
        else:
            identity = Identity((name,), dispatched_work(intent, origin=hashed))
        read_budget(intent["contract"]["budget"])
        if not {"output_schema", "deadline"} <= intent["contract"].keys():
            raise ValueError("the contract is incomplete")
    except (BridgeError, AttributeError, LookupError, TypeError, ValueError):
        raise RecordRefused("envelope identity failed", "tampered") from None
    return identity
