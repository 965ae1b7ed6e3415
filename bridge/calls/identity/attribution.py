"""The evidence of which run made a call: a token in its headers, or the run's message in its body."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from enum import Enum, auto
from hashlib import sha256
from typing import Any, Final, TypeVar

from bridge.calls.identity.keys import Call
from bridge.calls.services.apis import MODELS, Api
from bridge.jsontext import object_at

Run = TypeVar("Run")

RUN_HEADER: Final = "dhp-run"
AFTER_HEADER: Final = "dhp-after"
"""The token of the run that has had the turn before a message."""
RERUN_HEADER: Final = "dhp-rerun"
"""Tells the hook in the agent to fetch the ids that earlier runs sent out."""
POLL_HEADER: Final = "dhp-poll"
"""Tells the hook that a request with a run's token only polls. No re-run makes the same number of those."""
REHEARSAL: Final = "e" * 12
"""Begins the token of a run that restores an earlier turn. The hook knows such a run by it."""

_TRACEPARENT = re.compile(r"\s*[0-9a-f]{2}-([0-9a-f]{32})-[0-9a-f]{16}-([0-9a-f]{2})", re.IGNORECASE)
_STATED = re.compile(r"(?:^|,)\s*dhp=([0-9a-f]*)")
_STATE_MEMBERS_MAX: Final = 32
_DISTINCTIVE_LENGTH: Final = 12
"""A shorter message, such as "yes", may occur in any text by chance."""


def run_token(name: str, start: str = "") -> str:
    """Returns the token of a run: a trace id with a checksum.

    Any sidecar derives the same token from the run's name, also after a restart. The checksum tells the token of
    a run that the sidecar no longer knows from a trace that the agent began by itself.
    """
    return _checked((start + sha256(name.encode()).hexdigest())[:24])


def _checked(start: str) -> str:
    return start + sha256(b"dhp-run:" + start.encode(errors="replace")).hexdigest()[:8]


def token_in(headers: Mapping[str, str]) -> tuple[str, bool]:
    """Returns the token in a call's ``DHP-Run`` header, and whether a final ``?`` says that it may be stale."""
    value = headers.get(RUN_HEADER, "").strip().lower()
    return value.removesuffix("?"), value.endswith("?")


class Sign(Enum):
    """The evidence that a call gives about a run that sends no events."""

    NONE = auto()
    LIFE = auto()  # its agent does not hang
    PROGRESS = auto()  # nor is the run stuck


def sign_of_work(call: Call, headers: Mapping[str, str]) -> Sign:
    """Returns the evidence in a call. One without a token may be that of a background thread."""
    token, is_doubtful = token_in(headers)
    is_own = bool(token) and not is_doubtful
    if call.api in MODELS or call.api is Api.MCP_CALL or (is_own and call.effect):
        return Sign.PROGRESS
    return Sign.LIFE if is_own or call.effect else Sign.NONE


def is_run_token(text: str) -> bool:
    """Whether some sidecar gave this token to a run."""
    return text == _checked(text[:24])


def client_trace(headers: Mapping[str, str]) -> str:
    """Returns the trace id in a client's headers, or "" if there is none that could name a run.

    A run token is not accepted, because the client could claim another run's calls with it.
    """
    found = _traceparent(headers)
    trace = found[1].lower() if found else ""
    return trace if trace.strip("0") and not is_run_token(trace) else ""


def _traceparent(headers: Mapping[str, str]) -> re.Match[str] | None:
    return _TRACEPARENT.match(_header(headers, "traceparent"))


def _header(headers: Mapping[str, str], wanted: str) -> str:
    return next((text for name, text in headers.items() if name.lower() == wanted), "")


def tagged(
    headers: Mapping[str, str],
    token: str,
    *,
    keep_trace: bool = False,
    in_state: bool = False,
    rerun: bool = False,
) -> dict[str, str]:
    """Returns the headers of a request to the agent, with its run's token.

    Unless ``keep_trace`` is set, the token also replaces the client's trace id. The sampling flag is always kept.
    With ``in_state``, the token is added to ``tracestate``. A token that the client sent there is always replaced.
    """
    ours = {RUN_HEADER: token, **({RERUN_HEADER: "1"} if rerun else {})}
    state = _header(headers, "tracestate") if keep_trace else ""
    if not keep_trace:
        incoming = _traceparent(headers)
        ours["traceparent"] = f"00-{token}-{token[:16]}-{incoming[2].lower() if incoming else '01'}"
    if in_state or _STATED.search(state):
        others = [each for each in state.split(",") if each.strip() and not _STATED.match(each)]
        state = ",".join([f"dhp={token}", *others[: _STATE_MEMBERS_MAX - 1]])
    dropped = {*ours, "tracestate", RERUN_HEADER, AFTER_HEADER}
    kept = {name: value for name, value in headers.items() if name.lower() not in dropped}
    return kept | ours | ({"tracestate": state} if state else {})


def untagged(headers: Mapping[str, str]) -> dict[str, str]:
    """Returns a message's headers for a request of the sidecar's own, whose work must not count as the run's."""
    dropped = {RUN_HEADER, RERUN_HEADER, AFTER_HEADER, "traceparent", "tracestate"}
    return {name: value for name, value in headers.items() if name.lower() not in dropped} | {POLL_HEADER: "1"}


def traces_of(headers: Mapping[str, str], body: object) -> list[tuple[str, str]]:
    """Returns a call's trace ids, the most reliable first, each with the token in its ``tracestate`` or ""."""
    # An MCP session outlives runs, so the headers of its requests may be those of the run that opened it.
    traces = []
    for each in (object_at(body, "params", "_meta"), headers):
        if found := _TRACEPARENT.match(str(each.get("traceparent"))):
            stated = _STATED.search(str(each.get("tracestate")))
            traces.append((found[1].lower(), stated[1] if stated and is_run_token(stated[1]) else ""))
    return traces


def quoted_run(messages: Mapping[Run, Iterable[Mapping[str, Any]]], body: object) -> Run | None:
    """Returns the only run of which a message is in a request's body, or None.

    Args:
        messages: the A2A messages that each run was sent.
        body: the parsed body.
    """
    strings = [each.strip() for each in _strings(body)]
    text = "\0".join(strings)
    quoted = {
        run: found for run, sent in messages.items() if (found := [t for t in _texts(sent) if _has(text, t)])
    }
    if len(quoted) != 1:
        return None
    [(run, found)] = quoted.items()
    return run if any(len(each) >= _DISTINCTIVE_LENGTH or each in strings for each in found) else None


def _texts(messages: Iterable[Mapping[str, Any]]) -> Iterator[str]:
    for message in messages:
        for part in message.get("parts") or ():
            if text := str(part.get("text") or "").strip():
                yield text


def _has(text: str, words: str) -> bool:
    """Whether the words occur whole, so that "order 1" is not found in "order 12"."""
    at = text.find(words)
    while at >= 0:
        before, after = text[at - 1 : at] + words[0], words[-1] + text[at + len(words) : at + len(words) + 1]
        if not any(len(pair) == 2 and pair.isascii() and pair.isalnum() for pair in (before, after)):
            return True
        at = text.find(words, at + 1)
    return False


def _strings(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _strings(each)
