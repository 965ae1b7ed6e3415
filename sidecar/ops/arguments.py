"""The argument parsers of the operator's commands. Their long help texts are in ``helptext``."""

from __future__ import annotations

import argparse
import os
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from sidecar.base.config import OPTIONS, paths
from sidecar.base.config.options import add
from sidecar.base.util.command_line import moment, port, positive, reason, utf8_text, whole
from sidecar.ops import helptext

Actions = Any
"""The result of ``add_subparsers``, for which argparse has no public type."""

COMMANDS = ("review", "dlq", "cancel", "fail", "release", "move", "erase", "fork")
TASK_HELP = "a task id, or a unique prefix of one"
STORE_OPTIONS = ("store.url", "secret_key_file", "config")  # options of the commands that read the store
CLIENT_OPTIONS = {  # options of the commands that call a running sidecar
    "host": "address that the sidecar listens on",
    "control_port": "the sidecar's control port",
    "operator_token_file": "file whose first token signs the request",
    "tls.ca_file": "file with the CA of the sidecar's certificate, if its control port uses TLS",
    "tls.cert_file": "file with a client certificate, if the control port requires one",
    "tls.key_file": "file with that certificate's key",
    "config": "the sidecar's TOML file, instead of --host and --control-port",
}
_CONSOLE_PORT = 8476
_CONSOLE_OPTIONS = {
    "host": "address to listen on; beyond loopback it needs --operator-token-file",
    "allowed_hosts": "names that a request's Host header may have besides loopback names, comma separated",
    "operator_token_file": "file with the tokens that log in, one per line",
    "cluster_secret_file": "file with the cluster secret, which logs in if there are no tokens",
    "control_port": "control port of a sidecar on this host, which carries out orders about clients' tasks",
    "tls.cert_file": "file with the certificate for https",
    "tls.key_file": "file with that certificate's key",
    "tls.ca_file": "file with the CA of that sidecar's certificate",
}

_REPLIES = {
    "--yes": "answer the question with yes; name the step if there are several",
    "--no": "answer it with no",
}
_ANSWERS = {
    "--result": ("[STEP=]TEXT", "the answer that the agent gets for a call that is not sent: JSON, XML or text"),
    "--status": ("[STEP=]CODE", "the HTTP status of that answer (default: 200)"),
    "--header": ("[STEP=]HEADER", "a header of that answer, such as 'Location: /orders/17'"),
    "--done": ("STEP[=JSON]", "the effect happened, with this result"),
    "--not-done": ("STEP", "the effect did not happen"),
}


def add_command(
    commands: Actions, name: str, text: str, epilog: str = "", about: str = ""
) -> argparse.ArgumentParser:
    """Adds a command. ``text`` is its line in the list of commands, and its description unless ``about`` is."""
    parser: argparse.ArgumentParser = commands.add_parser(
        name, help=text, description=about or text, epilog=epilog
    )
    return parser


def add_options(parser: argparse.ArgumentParser, names: Collection[str]) -> None:
    """Adds the flags of these options of the sidecar. A mapping gives each a help text for this command."""
    for row in OPTIONS:
        if row.name in names:
            add(parser, replace(row, text=names[row.name]) if isinstance(names, Mapping) else row)


def add_store_command(
    commands: Actions, name: str, text: str, epilog: str = "", about: str = "", *, json: bool = True
) -> argparse.ArgumentParser:
    """Like ``add_command``, for a command that reads the store."""
    parser = add_command(commands, name, text, epilog, about)
    add_options(parser, STORE_OPTIONS)
    if json:
        parser.add_argument("--json", action="store_true", help="print JSON, one object per line")
    return parser


def all_arguments(parser: argparse.ArgumentParser) -> Iterator[argparse.Action]:
    """Yields the arguments of a parser and of all its commands."""
    for argument in parser._actions:  # noqa: SLF001 - argparse has no public list
        if isinstance(argument.choices, dict):
            for command in argument.choices.values():
                yield from all_arguments(command)
        else:
            yield argument


def add_cluster(commands: Actions) -> None:
    """Adds the ``cluster`` command."""
    text = "inspect or change the cluster of a running sidecar"
    parser = add_command(commands, "cluster", text, about=helptext.CLUSTER)
    actions = parser.add_subparsers(dest="action", metavar="ACTION", required=True)

    text = "show members, sidecars, owners and problems"
    showing = add_command(actions, "show", text, helptext.CLUSTER_SHOW_EXAMPLES, helptext.CLUSTER_SHOW)
    showing.add_argument("--all", action="store_true", help="include ended sessions")

    for action, (argument, about) in helptext.CLUSTER_CHANGES.items():
        text = about.partition(".")[0].lower()
        changing = add_command(actions, action, text, helptext.CLUSTER_CHANGES_MORE, about)
        changing.add_argument("what", metavar=argument, help="see below")

    text = "continue without permanently lost members when no majority is left"
    forcing = add_command(actions, "force", text, helptext.CLUSTER_FORCE_MORE, helptext.CLUSTER_FORCE)
    forcing.add_argument(
        "--lost", dest="what", metavar="HOST,HOST", required=True, help="all permanently lost members"
    )
    forcing.add_argument(
        "--yes", action="store_true", help="apply the change; without this flag, only show what would be lost"
    )

    for each in actions.choices.values():
        add_options(each, CLIENT_OPTIONS)
        if each is not showing:
            add_options(each, ["cluster_secret_file"])
        each.add_argument("--json", action="store_true", help="print one JSON object")


def add_orders(commands: Actions) -> None:
    """Adds the commands about tasks, which ``COMMANDS`` lists."""
    for name, (text, actions) in helptext.WAITING.items():
        parser = add_command(commands, name, text, about=_sentence(text))
        known = parser.add_subparsers(dest="action", metavar="ACTION", required=True)
        for action, (about, more) in actions.items():
            _add_resolution_options(_task_command(known, action, about, more), action)
    for name, (about, more) in helptext.ORDERS.items():
        parser = _task_command(commands, name, about, more)
        parser.add_argument("task", metavar="TASK", help=TASK_HELP)
        if name == "cancel":
            parser.add_argument(
                "--force", action="store_true", help="end the task immediately, without asking its agent first"
            )
        if name == "erase":
            parser.add_argument(
                "--yes", action="store_true", help="confirm the erasure; without this flag nothing is changed"
            )
        if name == "fail":
            parser.add_argument(
                "--why", metavar="TEXT", required=True, type=reason, help="the reason reported to the client"
            )
        if name == "fork":
            parser.add_argument(
                "--from", dest="step", metavar="STEP", type=utf8_text,
                help="the first call to make live, such as call-12 (default: the first that matches no recording)",
            )  # fmt: skip
        if name == "move":
            parser.add_argument(
                "to", metavar="SIDECAR", type=utf8_text, help="name of the sidecar that should take the task"
            )


def _add_resolution_options(parser: argparse.ArgumentParser, action: str) -> None:
    if action != "list":
        parser.add_argument("task", metavar="TASK", help=TASK_HELP)
    if action in ("resolve", "accept"):
        text = "which of the task's reviews this answers, as review show prints it (default: 1)"
        parser.add_argument("--review", metavar="NUMBER", type=positive, help=text)
    if action == "resolve":
        for flag, text in _REPLIES.items():
            parser.add_argument(
                flag, metavar="STEP", type=utf8_text, nargs="?", const="", action="append", default=[], help=text
            )
        for flag, (metavar, text) in _ANSWERS.items():
            parser.add_argument(flag, metavar=metavar, type=utf8_text, action="append", default=[], help=text)
    if action == "retry":
        parser.add_argument(
            "--deadline",
            metavar="MOMENT",
            type=moment,
            help="deadline of the new handoff; required if a worker's handoff is past its deadline",
        )


def _task_command(commands: Actions, name: str, text: str, more: str) -> argparse.ArgumentParser:
    parser = add_store_command(commands, name, text, more, _sentence(text))
    if name not in ("list", "show") or "review" in parser.prog.split():  # a review passes them on to its commands
        add_options(parser, {name: text for name, text in CLIENT_OPTIONS.items() if name not in STORE_OPTIONS})
        add_options(parser, ["cluster_secret_file"])
    return parser


def _sentence(text: str) -> str:
    return text[0].upper() + text[1:] + "."


def add_drain(commands: Actions) -> None:
    """Adds the ``drain`` command."""
    text = "make a running sidecar hand over its tasks, so that its agent can be stopped"
    more = "The sidecar goes on serving clients, but starts no run until it is restarted."
    parser = add_command(commands, "drain", text, more)
    add_options(parser, CLIENT_OPTIONS)
    add_options(parser, ["cluster_secret_file"])
    parser.add_argument(
        "--linger", metavar="SECONDS", type=whole, default=0,
        help="then wait this long, for load balancers to notice that the sidecar is not ready (default: 0)",
    )  # fmt: skip
    parser.add_argument(
        "--keep-majority", action="store_true",
        help="at a voter, finally wait until the other voters are up, so that stopping it costs no majority",
    )  # fmt: skip


def add_console(commands: Actions) -> None:
    """Adds the ``console`` command."""
    text = "serve the web console for a store; no sidecar has to run"
    parser = add_command(commands, "console", text, "docs/operations.md describes the pages and the login")
    parser.add_argument(
        "--port", dest="console_port", metavar="PORT", type=port, default=_CONSOLE_PORT,
        help=f"port to listen on; 0 picks a free port (default: {_CONSOLE_PORT})",
    )  # fmt: skip
    parser.add_argument(
        "--link", action="store_true", help="only print a link that logs in to the console at --control-port"
    )
    add_options(parser, STORE_OPTIONS)
    add_options(parser, _CONSOLE_OPTIONS)


def add_backup(commands: Actions) -> None:
    """Adds the ``backup`` and ``restore`` commands."""
    keys = ("cluster_secret_file", "cluster_secret_fallback_file")
    more = "the key options let the command tell which keys the backup needs; see docs/reference/backup.md"

    def command(name: str, text: str, file: str, force: str) -> argparse.ArgumentParser:
        parser = add_command(commands, name, text, more)
        parser.add_argument("file", metavar="FILE", type=_file, help=file)
        add_options(parser, (*STORE_OPTIONS, *keys))
        parser.add_argument("--force", action="store_true", help=force)
        parser.add_argument("--json", action="store_true", help="print one JSON object")
        return parser

    text = "write a consistent, verified backup of the store while it is in use"
    command("backup", text, "the backup to write", "replace FILE if it exists")
    text, file = "make the store from a backup; its running tasks go on", "a backup, or a copy of a store's file"
    restore = command("restore", text, file, "replace the store if it exists")
    restore.add_argument("--check", action="store_true", help="only verify FILE; change nothing")
    restore.add_argument(
        "--voter", metavar="ID", type=utf8_text, default="", help="become this member, whose own backup is missing"
    )


def _file(text: str) -> Path:
    if text == "-":
        raise argparse.ArgumentTypeError("a backup is a file, and cannot be piped; give its name")
    return Path(os.path.realpath(paths.argument(text.strip())))


def add_exports(commands: Actions) -> None:
    """Adds the commands that print one task's journal in some form."""
    parsers = {
        name: add_store_command(commands, name, text, json=False)
        for name, text in {
            "export": "write one task's journal to standard output as JSON Lines, unless it has secrets",
            "evidence": "print one task's history as a JSON document",
            "replay": "rebuild the events that a task's clients received from its journal, as JSON Lines",
        }.items()
    }
    for parser in parsers.values():
        parser.add_argument("task", metavar="TASK", help=TASK_HELP)
    text = "replace the secrets that are found; the file is then only for dhp-sidecar test"
    either = parsers["export"].add_mutually_exclusive_group()
    either.add_argument("--redact", action="store_true", help=text)
    either.add_argument("--include-secrets", action="store_true", help="export a task with its secrets in clear")
    text = "add what test --kill needs: the earlier tasks, the values that they drew, and the declarations"
    parsers["export"].add_argument("--for-test", action="store_true", help=text)
