"""Generates the reference of commands, metrics and error codes."""

from __future__ import annotations

import argparse
import asyncio
import io
import re
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import redirect_stderr, redirect_stdout
from functools import cache
from pathlib import Path

import bridge.errors
import sidecar.base.errors
from sidecar.base.telemetry.metrics import COUNTERS, PREFIX, prometheus_name
from sidecar.cli import GROUPS, build
from sidecar.testing import Stage, free_port, wait_for

SHARED = {
    "*store*": {"--store", "--secret-key-file", "--config"},
    "*control*": {
        "--host", "--control-port", "--operator-token-file", "--cluster-secret-file",
        "--tls-cert-file", "--tls-key-file", "--tls-ca-file",
    },
}  # fmt: skip
"""The sets of arguments that many commands take. The page lists each set once."""


def commands() -> str:
    """Every command by purpose, with the names of its arguments."""
    parsers = _subcommands(build())
    parts = []
    for title, group in GROUPS.items():
        rows = [row for name, text in group.items() for row in _command_rows(name, text, parsers[name])]
        parts += [f"## {title.capitalize()}", _table(("command", "purpose", "arguments"), rows)]
    return "\n\n".join(parts)


def _subcommands(parser: argparse.ArgumentParser) -> dict[str, argparse.ArgumentParser]:
    actions = (each for each in parser._actions if isinstance(each, argparse._SubParsersAction))
    return {name: child for action in actions for name, child in action.choices.items()}


def _command_rows(name: str, purpose: str, parser: argparse.ArgumentParser) -> Iterator[tuple[str, str, str]]:
    """One row for a command, or one for each of its verbs."""
    verbs = _subcommands(parser)
    if not verbs:
        arguments = "[the options](options.md)" if name == "run" else _arguments(parser)
        yield f"`{name}`", _sentence(purpose), arguments
    for verb, child in verbs.items():
        first_sentence = re.split(r"[.:]\s", str(child.description))[0]
        yield from _command_rows(f"{name} {verb}", first_sentence, child)


def _arguments(parser: argparse.ArgumentParser) -> str:
    names = [
        action.option_strings[-1] if action.option_strings else str(action.metavar or action.dest.upper())
        for action in parser._actions
        if action.help not in {None, argparse.SUPPRESS} and not isinstance(action, argparse._HelpAction)
    ]
    shared = [label for label, flags in SHARED.items() if flags <= {*names}]
    own = [name for name in names if not any(name in SHARED[label] for label in shared)]
    return ", ".join([*(f"`{name}`" for name in own), *shared])


@cache
def metrics() -> str:
    """The metrics that a member of a cluster exports: it has those of every other layout too."""
    with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):  # a stage prints its logs
        page = asyncio.run(_scrape())
    labels = {f"{prometheus_name(each.name)}_total": ", ".join(each.labels) for each in COUNTERS}
    found = re.findall(rf"^# HELP {PREFIX}(\w+) (.*)\n# TYPE \w+ (\w+)", page, re.MULTILINE)
    rows = [(f"`{name}`", kind, labels.get(name, ""), _text(text)) for name, text, kind in sorted(found)]
    return _table(("metric", "type", "labels", "meaning"), rows)


async def _scrape() -> str:
    ports = [free_port() for _ in range(3)]
    peers = ",".join(f"http://127.0.0.1:{port}" for port in ports)
    with tempfile.TemporaryDirectory() as directory:
        async with Stage(Path(directory)) as stage:
            member = stage.sidecar(f"http://127.0.0.1:{free_port()}", peers=peers, peer_port=ports[0])
            await wait_for(lambda: stage.reasons(member), 60)
            return (await stage.web.get(f"{member.control}/metrics")).raise_for_status().text


def errors() -> str:
    """The codes of the sidecar's errors."""
    return _codes(str(sidecar.base.errors.__doc__))


def rule_errors() -> str:
    """The codes of the rules' errors."""
    return _codes(str(bridge.errors.__doc__))


def _codes(tree: str) -> str:
    found = re.findall(r"── (\w+) +([a-z_]+) +(.*)", tree)
    rows = [(f"`{code}`", f"`{name}`", _text(text.replace("``", "`"))) for name, code, text in found]
    return _table(("code", "exception", "meaning"), sorted(rows))


def _sentence(text: str) -> str:
    return _text(f"{text[0].upper()}{text[1:].removesuffix('.')}.")


def _text(text: str) -> str:
    return re.sub(r"([|*\[\]])", r"\\\1", " ".join(text.split())).replace("<", "&lt;")


def _table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in (head, *rows)]
    return "\n".join([lines[0], "|" + "---|" * len(head), *lines[1:]])
