"""The identity of a handoff: its intent, its message key, and the ids derived from them.

Ids are hashes, so every sidecar computes the same ones without coordination: a client's retry finds the existing
task, and a journal cannot pass for that of another task. An intent must not contain anything that varies between
two dispatches (time, trace, creator). Whether a message is a retry also depends on the journal's ``answered``
entries.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from hashlib import sha256
from typing import Any, NamedTuple, NotRequired, TypedDict

from bridge.canonical import canonical
from bridge.entries import DispatchedBody
from bridge.errors import BrokenChain
from bridge.lifecycle.budget import CAPS
from bridge.lifecycle.chosen_ids import chosen_id, public_id

INTENT_VERSION = 1
MESSAGE_KIND = "a2a.message"
ADOPTED_KIND = "a2a.adopted"
"""The kind of a task that a release before 0.7.0 has copied from its agent."""


class Contract(TypedDict):
    """The terms of a handoff: result schema, budget, deadline, capabilities and required approvals."""

    output_schema: dict[str, Any] | bool | None
    budget: dict[str, Any]
    deadline: str | None
    capabilities: NotRequired[dict[str, Any]]
    approvals: NotRequired[list[str]]


class Intent(TypedDict):
    """A description of the requested work, independent of the caller and the time.

    Keys: ``version`` of this format, ``kind`` of work, its ``inputs``, the ``contract``, ``parent`` (id of the
    parent handoff) and an optional ``key`` that distinguishes otherwise identical intents.
    """

    version: int
    kind: str
    inputs: dict[str, Any]
    contract: Contract
    parent: str | None
    key: NotRequired[str]


class MessageKey(NamedTuple):
    """The deduplication key of a message: its messageId and the scope in which that id is unique.

    Attributes:
        tenant: the caller's tenant, or "".
        principal: issuer and subject, or a key id; never the digest of a token, because tokens rotate.
        task: journal id of the task that the message continues; None for a first message.
    """

    tenant: str
    principal: str
    task: str | None
    message_id: str


def intent_of_message(params: Mapping[str, Any]) -> Intent:
    """Returns the intent of an A2A message.

    Args:
        params: the SendMessageRequest as received, including fields that this release does not know.
    """
    return _intent(MESSAGE_KIND, _inputs(params))


def beginning_known(dispatched: DispatchedBody) -> bool:
    """Returns whether the task's first message is known, which is required to start another run.

    Args:
        dispatched: body of the ``dispatched`` entry, or empty if this sidecar has no copy of the journal yet.
            Empty yields True: the task must not be given up before a claim has fetched the journal.
    """
    return not dispatched or "message" in dispatched["intent"]["inputs"]


def handoff_id(intent: Mapping[str, Any]) -> str:
    """Returns the SHA-256 of the canonical intent as 64 lower-case hex digits.

    Raises:
        NotCanonical: the intent has no canonical form.
    """
    return sha256(canonical(intent)).hexdigest()


def compact_hash(value: Any) -> str:
    """Returns the hash that dhp-protocol uses for ids. Its JSON is not RFC 8785: it writes 5.0 as ``5.0``."""
    text = json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
    return sha256(text.encode()).hexdigest()


def intent_of_origin(origin: Mapping[str, Any]) -> Intent:
    """Returns the intent of a handoff that dhp-protocol dispatched, given the fields that its id covers."""
    terms, inputs = origin["contract"], origin["task"]["inputs"]
    caps = {name: cap for name, cap in terms["budget"].items() if name in CAPS and cap is not None}
    contract = Contract(output_schema=terms["output_schema"], budget=caps, deadline=terms.get("deadline"))
    if terms.get("capabilities"):
        contract["capabilities"] = terms["capabilities"]
    return Intent(
        version=INTENT_VERSION, kind=origin["task"]["kind"], inputs=inputs.get("inline", inputs),
        contract=contract, parent=origin["provenance"].get("parent_handoff_id"),
    )  # fmt: skip


def digest_of_message(params: Mapping[str, Any]) -> str:
    """Returns the content hash of a follow-up message; an ``input`` with the same id and hash is a repeat."""
    return sha256(canonical(_inputs(params))).hexdigest()


def key_hash(key: MessageKey) -> str:
    """Returns the SHA-256 of the canonical key as 64 lower-case hex digits; stores index by it."""
    return sha256(canonical(_key_object(key))).hexdigest()


def task_id(key: MessageKey, generation: int) -> str:
    """Returns a journal's id: a UUIDv8 (RFC 9562 section 5.8) derived from the key and the generation.

    Args:
        key: the key of the task's first message.
        generation: 0 for the first dispatch under this key; grows when an answered messageId is used again.
    """
    digest = sha256(canonical({**_key_object(key), "generation": generation})).digest()
    number = int.from_bytes(digest[:16], "big")
    number = number & ~(0xF << 76) | 0x8 << 76  # version 8
    number = number & ~(0x3 << 62) | 0x2 << 62  # variant of RFC 9562
    text = f"{number:032x}"  # several times faster than ``uuid.UUID``, and every new handoff needs it
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"


def verify_envelope(dispatched: DispatchedBody) -> None:
    """Checks that the ids in a ``dispatched`` body match its intent and its key.

    Raises:
        BrokenChain: an id does not match or a field is missing; reported at entry 1.
    """
    try:
        key_fields = dispatched["key"]
        key = MessageKey(
            key_fields["tenant"], key_fields["principal"], key_fields["task"], key_fields["messageId"]
        )
        generation, adopted = key_fields["generation"], dispatched["intent"]["kind"] == ADOPTED_KIND
        # An adopted task keeps the id that its agent gave it, which is not derived from a message key.
        expected = (handoff_id(dispatched["intent"]), key.task if adopted else task_id(key, generation))
        if chosen_id(dispatched) == public_id(dispatched["task"]):
            expected = (expected[0], dispatched["task"])
        if "origin" in dispatched and intent_of_origin(dispatched["origin"]) == dispatched["intent"]:
            expected = (compact_hash(dispatched["origin"]), expected[1])
        found = (dispatched["handoff"], dispatched["task"])
    except (AttributeError, KeyError, TypeError) as error:
        raise BrokenChain(1, f"the envelope is incomplete ({error})") from None
    if found[0] != expected[0]:
        raise BrokenChain(1, "the handoff id is not the hash of the intent")
    if found[1] != expected[1]:
        raise BrokenChain(1, "the task id does not match the message key")


_RANDOM_UUID = re.compile(
    r"[0-9a-f]{8}(-?)[0-9a-f]{4}\1[47][0-9a-f]{3}\1[89ab][0-9a-f]{3}\1[0-9a-f]{12}", re.IGNORECASE | re.ASCII
)


def is_random_uuid(text: str) -> bool:
    """Returns whether a messageId is an unguessable UUID: version 4 or 7, with or without hyphens.

    Version 1 encodes time and host, and versions 3 and 5 are computed from names. Another caller could produce the
    same id, so without authentication a repeat of one does not identify the caller.
    """
    return _RANDOM_UUID.fullmatch(text) is not None


def _intent(kind: str, inputs: dict[str, Any]) -> Intent:
    return {
        "version": INTENT_VERSION,
        "kind": kind,
        "inputs": inputs,
        "contract": {"output_schema": None, "budget": {}, "deadline": None},
        "parent": None,
    }


def _inputs(params: Mapping[str, Any]) -> dict[str, Any]:
    # The tenant is part of the key. Fields that this release does not know still belong to the message.
    return {name: value for name, value in params.items() if name != "tenant"}


def _key_object(key: MessageKey) -> dict[str, Any]:
    return {
        "tenant": key.tenant,
        "principal": key.principal,
        "task": key.task,
        "messageId": key.message_id,
    }
