"""Generates the reference of commands, metrics and error codes."""

from __future__ import annotations

import argparse
import asyncio
import io
import re
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import redirect_stderr, redirect_stdout
from functools import cache
from pathlib import Path

import bridge.errors
import sidecar.errors
from sidecar.cli import GROUPS, build
from sidecar.telemetry.metrics import COUNTERS, PREFIX, prometheus_name
from sidecar.testing import Stage, free_port, wait_for

SHARED = {
    "task argument": ("TASK",),
    "store arguments": ("--store", "--config", "--json"),
    "control port arguments": (
        "--host", "--control-port", "--operator-token-file", "--cluster-secret-file",
        "--tls-cert-file", "--tls-key-file", "--tls-ca-file",
    ),
}  # fmt: skip
"""The arguments that many commands have. The page lists them once, as ``fork`` describes them."""

Rows = list[tuple[str, str]]


def commands() -> str:
    """Every command by purpose, with its arguments."""
    parsers = _subcommands(build())
    shared = {
        name: [row for row in _rows(parsers["fork"]) if row[0].strip("`").split()[0] in flags]
        for name, flags in SHARED.items()
    }
    parts = []
    for name, rows in shared.items():
        parts += [f"## {name.capitalize()}", _table(("argument", "meaning"), rows)]
    for title, group in GROUPS.items():
        parts.append(f"## {title.capitalize()}")
        for name, text in group.items():
            parts += [f"### {name}", _sentence(text)]
            parts += ["See [Options](options.md)."] if name == "run" else _arguments(name, parsers[name], shared)
    return "\n\n".join(parts)


def _subcommands(parser: argparse.ArgumentParser) -> dict[str, argparse.ArgumentParser]:
    actions = (each for each in parser._actions if isinstance(each, argparse._SubParsersAction))
    return {name: child for action in actions for name, child in action.choices.items()}


def _rows(parser: argparse.ArgumentParser) -> Rows:
    return [
        (f"`{_spelling(each)}`", _text(each.help % vars(each)))
        for each in parser._actions
        if each.help not in {None, argparse.SUPPRESS}
        and not isinstance(each, argparse._HelpAction | argparse._SubParsersAction)
    ]


def _arguments(name: str, parser: argparse.ArgumentParser, shared: Mapping[str, Rows]) -> Iterator[str]:
    rows = _rows(parser)
    groups = [title for title, group in shared.items() if {*group} <= {*rows}]
    rows = [row for row in rows if not any(row in shared[title] for title in groups)]
    if groups:
        links = (f"[{title}](#{title.replace(' ', '-')})" for title in groups)
        yield f"Takes: {', '.join(links)}."
    if rows:
        yield _table(("argument", "meaning"), rows)
    for verb, child in _subcommands(parser).items():
        yield f"#### {name} {verb}"
        if child.description:
            yield _sentence(child.description)
        yield from _arguments(f"{name} {verb}", child, shared)


def _spelling(action: argparse.Action) -> str:
    value = action.metavar or (",".join(map(str, action.choices)) if action.choices else action.dest.upper())
    return " ".join([*action.option_strings[-1:], *([] if action.nargs == 0 else [str(value)])])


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
    return _codes(str(sidecar.errors.__doc__))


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
