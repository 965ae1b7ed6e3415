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
from sidecar.base.config import OPTIONS
from sidecar.base.telemetry.metrics import COUNTERS, PREFIX, prometheus_name
from sidecar.cli import GROUPS, build
from sidecar.testing import Stage, free_port, wait_for

CONTROL = (
    "--host", "--control-port", "--operator-token-file", "--cluster-secret-file",
    "--tls-cert-file", "--tls-key-file", "--tls-ca-file",
)  # fmt: skip
"""The arguments with which a command reaches a sidecar. The page lists them once, as ``fork`` describes them."""

Rows = list[tuple[str, str]]


def commands() -> str:
    """Every command by purpose. An argument that is described elsewhere is only named."""
    parsers = _subcommands(build())
    shared = [row for row in _rows(parsers["fork"]) if _flag(row) in {"TASK", "--json", *CONTROL}]
    parts = ["## Shared arguments", _table(("argument", "meaning"), shared)]
    for title, group in GROUPS.items():
        parts.append(f"## {title.capitalize()}")
        for name, text in group.items():
            parts += [f"### {name}", _sentence(text)]
            parts += ["See [Options](options.md)."] if name == "run" else _arguments(name, parsers[name], shared)
    return "\n\n".join(parts)


def _flag(row: tuple[str, str]) -> str:
    return row[0].strip("`").split()[0]


def _is_option(row: tuple[str, str]) -> bool:
    return any(_flag(row) == each.flag and row[1].startswith(_text(each.text)) for each in OPTIONS)


def _subcommands(parser: argparse.ArgumentParser) -> dict[str, argparse.ArgumentParser]:
    actions = (each for each in parser._actions if isinstance(each, argparse._SubParsersAction))
    return {name: child for action in actions for name, child in action.choices.items()}


def _rows(parser: argparse.ArgumentParser) -> Rows:
    return [
        (f"`{_spelling(each)}`", _text(each.help % vars(each)).removesuffix(" (default: none)"))
        for each in parser._actions
        if each.help not in {None, argparse.SUPPRESS}
        and not isinstance(each, argparse._HelpAction | argparse._SubParsersAction)
    ]


def _arguments(name: str, parser: argparse.ArgumentParser, shared: Rows) -> Iterator[str]:
    named = [row for row in _rows(parser) if row in shared or _is_option(row)]
    rows = [row for row in _rows(parser) if row not in named]
    flags = [*map(_flag, named)]
    takes = [f"`{each}`" for each in flags]
    if {*CONTROL} <= {*flags}:
        takes = [
            *(f"`{each}`" for each in flags if each not in CONTROL),
            "[the control port's](#shared-arguments)",
        ]
    if takes:
        yield f"Takes: {', '.join(takes)}."
    if rows:
        yield _table(("argument", "meaning"), rows)
    for verb, child in _subcommands(parser).items():
        yield f"#### {name} {verb}"
        if child.description:
            yield _sentence(child.description.partition("\n\n")[0].removesuffix(":"))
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
