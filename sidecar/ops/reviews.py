"""Shows open reviews with their advice: in ``review list`` and ``review show``, and at the control port.

The advice's commands must reach a sidecar. So each sidecar notes in its store how its control port is reached,
and a command that is given only the store passes that on.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from bridge.advice import quoted
from bridge.entries import parse_entry
from bridge.errors import BridgeError
from bridge.journal import Entry, Kind
from bridge.jsontext import parse, write
from sidecar.base.config import OPTIONS, Config
from sidecar.base.config.options import LOOPBACK_FOR_WILDCARD, authority
from sidecar.base.errors import StoreError
from sidecar.base.ports.store import KeyValue
from sidecar.base.records import Json
from sidecar.base.util.command_line import visible

log = logging.getLogger(__name__)

CONTROL_OPTIONS = "control_options"
"""The name of the stored value with the ``control_options`` of the sidecar that has started last."""
_FLAGS = {row.name: row.flag for row in OPTIONS}
_DEFAULTS = {"host": "127.0.0.1", "control_port": "8472"}
_PASSED = (
    "config", "host", "control_port", "operator_token_file", "cluster_secret_file", "tls.ca_file", "tls.cert_file",
    "tls.key_file", "secret_key_file",
)  # fmt: skip


def control_options(config: Config) -> dict[str, str]:
    """Returns the options, by name, with which a command on this host reaches a sidecar that has this config."""
    found = {"host": LOOPBACK_FOR_WILDCARD.get(config.host, config.host), "control_port": str(config.control_port)}
    files = {"operator_token_file": config.operator_token_file}
    files |= {} if config.operator_token_file else {"cluster_secret_file": config.cluster_secret_file}
    files |= {"secret_key_file": config.secret_key_file} if config.encrypt_content else {}
    if config.tls_of("control"):
        files |= {f"tls.{name}": getattr(config.tls, name) for name in ("ca_file", "cert_file", "key_file")}
    return found | {name: str(Path(path).absolute()) for name, path in files.items() if path}


async def note_control_options(store: KeyValue, config: Config) -> None:
    """Stores a sidecar's ``control_options``. Without them, advice has only the options of its own command."""
    if not (config.control_port or config.join or config.pair):
        return
    layout = {"joins": bool(config.join), "pair": bool(config.pair)}
    value = write(control_options(config) | {"send": _address(config), **layout}).decode()
    try:
        if await store.get_value(CONTROL_OPTIONS) != value:
            await store.put_value(CONTROL_OPTIONS, value)
    except StoreError as error:
        log.info("cannot note the control port in the store: %s", error)


def _address(config: Config) -> list[str]:
    """Returns the ``send_arguments`` of a sidecar. Its certificate is for the name in its public URL."""
    host, port = LOOPBACK_FOR_WILDCARD.get(config.host, config.host), config.port
    if config.tls_of("a2a"):
        ca = [_FLAGS["tls.ca_file"], str(Path(config.tls.ca_file).absolute())] if config.tls.ca_file else []
        return ["--url", config.public_url or f"https://{authority(host, port)}", *ca]
    return ["--host", host] * (host != _DEFAULTS["host"]) + ["--port", str(port)] * (port != Config().port)


def arguments_of(config: Config, options: Mapping[str, str]) -> list[str]:
    """Returns the arguments that name a store and these options. A database's password is left out."""
    named = {name: options[name] for name in _PASSED if options.get(name) not in (None, _DEFAULTS.get(name))}
    return ["--store", config.store_shown, *(word for name in named for word in (_FLAGS[name], named[name]))]


def command_arguments(config: Config, flags: Mapping[str, object], noted: str | None) -> list[str]:
    """Returns the arguments for the advice that a command prints, which is pasted into the same shell.

    Args:
        config: the command's configuration.
        flags: the options on its command line.
        noted: the stored ``CONTROL_OPTIONS``. They apply unless the command's own options name a sidecar.
    """
    options: dict[str, str] = {}
    if config.explicit.isdisjoint(_DEFAULTS):
        with suppress(BridgeError, AttributeError):
            options = {name: str(value) for name, value in parse(noted or "{}").items()}
    options = {name: value for name, value in options.items() if name not in config.explicit}
    options |= {name: str(flags[name]) for name in _PASSED if flags.get(name) is not None}
    return arguments_of(config, options)[0 if flags.get("store.url") else 2 :]


def send_arguments(noted: str | None) -> list[str]:
    """Returns the arguments with which ``send`` reaches the sidecar of the stored ``CONTROL_OPTIONS``."""
    with suppress(BridgeError, LookupError, TypeError):
        return [*map(str, parse(noted or "{}")["send"])]
    return []


def open_review(entries: Sequence[Entry]) -> Json | None:
    """Returns the body of a journal's unresolved ``review`` entry, with its ``number`` and its time ``since``."""
    for entry in reversed(entries):
        if entry.kind is Kind.REVIEW and entry.body is not None:
            number = sum(other.kind is Kind.REVIEW for other in entries)
            return {"since": entry.at, "detail": "", **parse_entry(entry), "number": number}
        if entry.kind is Kind.RESOLVED:
            return None
    return None


def advice_lines(advice: Json, widest: int = sys.maxsize) -> Iterator[str]:
    """Yields advice as text. Only users' text is cut at ``widest``, and never a command."""
    for question in advice["questions"]:
        step = f"{question['step']}: " if len(advice["questions"]) > 1 else ""
        yield visible(step + question["question"], widest)
        yield f"  What happened: {visible(question['happened'], widest)}"
        yield from (f"  What differs: {visible(each, widest)}" for each in question["differs"])
        yield f"  What to check: {visible(question['check'], widest if question['step'] else sys.maxsize)}"
        for choice in question["choices"]:
            yield from _choice_lines(choice)
            if choice["takes_result"]:
                example = quoted(f"{question['step']}=" * (len(advice["questions"]) > 1) + '{"id": 17}')
                yield f"      To give a result, add it as JSON, XML or text: --result {example}"
    yield from (visible(reminder, sys.maxsize) for reminder in advice["reminders"])
    if advice["commands"]:
        yield "One command must have an answer for each question:"
        yield from (f"      {each}" for each in advice["commands"])
    if advice["otherwise"]:
        yield from _choice_lines(advice["otherwise"])
    for question in advice["questions"]:
        if question["avoid"]:
            step = f"{question['step']}: " if len(advice["questions"]) > 1 else ""
            yield f"  Next time: {visible(step + question['avoid'], sys.maxsize)}"


def _choice_lines(choice: Json) -> Iterator[str]:
    start = f"{choice['reply']}, if" if choice["reply"] else "If"
    yield f"  {start} {choice['when'][0].lower()}{choice['when'][1:]}:"
    yield f"      {choice.get('command') or ' '.join(map(quoted, choice['arguments']))}"
    yield f"      {choice['then']}"
