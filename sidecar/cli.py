"""The ``dhp-sidecar`` command line: argument parsing, and dispatch to the commands in ``COMMANDS``.

Flags come from the option table in ``config``. The commands are implemented in ``sidecar.main`` (run),
``sidecar.tools.doctor``, ``sidecar.ops`` and ``sidecar.tools.chaos`` (chaos), and are imported on use.
"""

from __future__ import annotations

import argparse
import gc
import os
import signal
import sys
import time
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, NoReturn

import sidecar
from sidecar.base import failpoints
from sidecar.base.config import OPTIONS, Config, content_keys, load, validate_for_run
from sidecar.base.config.agent_variables import for_agent
from sidecar.base.config.declarations import declarations
from sidecar.base.config.options import nearest, parse
from sidecar.base.config.paths import argument as path_argument
from sidecar.base.errors import ConfigError, OrderRefused, SidecarError
from sidecar.base.records import TaskOrder
from sidecar.base.util.command_line import CommandParser, Parser, duration, ended, positive, utf8_text, whole
from sidecar.ops.arguments import (
    CLIENT_OPTIONS,
    TASK_HELP,
    Actions,
    add_backup,
    add_cluster,
    add_command,
    add_console,
    add_drain,
    add_exports,
    add_options,
    add_orders,
    add_store_command,
    all_arguments,
)
from sidecar.ops.arguments import COMMANDS as ABOUT_TASKS
from sidecar.ops.certs import add_certs, make_certs
from sidecar.ops.helptext import PURGE, PURGE_MORE
from sidecar.tools import completion
from sidecar.tools.chaos import arguments as chaos

GROUPS = {
    "everyday": {
        "demo": "kill an agent during a task, and watch the task finish",
        "run": "start an agent, or serve a running one, and keep its tasks alive",
        "send": "send a message, and print the answer as it arrives",
        "tasks": "list tasks, newest first",
        "show": "show a task's state, its verdict, and what each kill cost",
        "calls": "list a task's calls to models and tools, with their cost",
        "fork": "run a task again from any step, with its earlier calls replayed",
        "test": "run exported tasks against an agent, without any live call",
        "console": "serve the web console for a store",
        "doctor": "check that an agent works with a sidecar",
    },
    "act on a task": {
        "review": "list and resolve the tasks that need an operator's decision",
        "dlq": "list, retry or discard the tasks that were given up",
        "cancel": "cancel a task, as its client could",
        "fail": "end a task as failed",
        "release": "hand a task to any other sidecar",
        "move": "hand a task to a named sidecar",
        "erase": "erase a finished task's content on all hosts",
    },
    "audit and export": {
        "verify": "check hashes, transitions and stored views",
        "export": "print a task's journal as JSON Lines",
        "evidence": "print a task's history as a JSON document",
        "replay": "print the events that a task's clients received",
        "files": "write a task's saved files to a directory",
    },
    "deploy": {
        "exec": "start an agent that attaches to a separate sidecar",
        "drain": "make a running sidecar hand over its tasks",
        "cluster": "inspect or change a cluster",
        "token": "make a caller's key",
        "certs": "make a private CA, and certificates for hosts and clients",
        "chaos": "kill agents, sidecars and hosts under load, and check the result",
    },
    "maintain the store": {
        "backup": "back up the store while it is in use",
        "restore": "make the store from a backup",
        "migrate": "upgrade the schema, or copy SQLite into Postgres",
        "purge": "delete workers' finished handoffs",
    },
    "this program": {
        "completion": "print the script that lets bash, zsh or fish complete commands",
        "version": "print the version (also --version)",
    },
}
"""Every command with its line in ``--help``, by purpose."""

COMMANDS = tuple(name for group in GROUPS.values() for name in group)

_TEST_EXAMPLE = "dhp-sidecar test task.jsonl -- python agent.py"
_RUN_EXAMPLE = "dhp-sidecar run -- python agent.py"

_ABOUT = """\
A sidecar that makes A2A tasks outlive their agents. It runs between clients and
one agent and journals every task, so that the restarted agent, or another
sidecar's, can finish the task if the agent is killed."""

_RUN_HELP = """\
usage: dhp-sidecar run [options] -- COMMAND
       dhp-sidecar run [options] --agent URL

With a COMMAND, starts your A2A agent, finds its port and card, and records its
calls to models and tools. If the agent dies, it is restarted and its tasks go
on without paying for a call twice. Ctrl-C lets running tasks finish first.

  dhp-sidecar run -- python agent.py
  dhp-sidecar send "hello"            (in another terminal)

With only --agent, serves an agent that something else starts.

the agent:
  --agent URL           its address or its card's; with a COMMAND, needed only
                        if the card is not found
  --user USER           run COMMAND as this user, who cannot reach the store
recording:
  --record-except HOST  let calls to this host pass unrecorded
  --no-record           record nothing: a re-run repeats every call
  --unrecorded rerun    let a re-run repeat what is not recorded, unasked
  --record NAME=URL     without a COMMAND: record the calls to this URL
  --record-port PORT    loopback port of the recording proxy (default: 8475;
                        with a COMMAND, a free one if that is taken)
files:
  --workspace DIR       save this directory with each task, and restore it for
                        a re-run; use it if the agent writes files
clients:
  --port PORT           port for A2A clients (default: 8470)
  --host HOST           address to listen on (default: 127.0.0.1)
  --public-url URL      address that clients use, published in the card
  --auth-mode MODE      how callers are authenticated (default: by the agent)

operation:
  --store URL           a file or postgresql://... for the journals
                        (default: ~/.local/state/dhp-sidecar/journal.db)
  --group NAME          sidecars of one group take over each other's tasks
  --control-port PORT   port of the console, probes and metrics
                        (default: 8472, or a free one if that is taken)
  --notify URL          post each review and dead letter to this chat webhook
  --log-format FORMAT   text or json for the full log (default: a few plain
                        lines on a terminal, else json)
  --config FILE.toml    read options from a file
  --help-all            all options: TLS, gateways, several hosts, limits

Each option is also a variable: --control-port is DHP_SIDECAR_CONTROL_PORT.
"""

_EXAMPLES = """\
examples:
  dhp-sidecar run -- python agent.py   clients call http://127.0.0.1:8470
  dhp-sidecar send "hello"             in another terminal
  dhp-sidecar show 0f3a                a unique prefix of a task's id is enough
  dhp-sidecar COMMAND --help           a command's options

exit codes: 0 success; 1 a problem with an agent, a journal or a cluster, or a
violated guarantee; 2 usage or configuration error; 3 store error; 4 no such task"""


class _MainParser(CommandParser):
    """Lists the commands by purpose, which argparse cannot."""

    def format_help(self) -> str:
        groups = (
            "\n".join([f"{title}:", *(f"  {name:<12}{text}" for name, text in group.items())])
            for title, group in GROUPS.items()
        )
        return "\n\n".join([self.format_usage().strip(), _ABOUT, *groups, _EXAMPLES]) + "\n"


def main(argv: Sequence[str] | None = None) -> int:
    """Runs a command and returns the exit code."""
    arguments = sys.argv[1:] if argv is None else list(argv)
    if os.getpid() == 1:  # the kernel drops a signal that process 1 neither handles nor blocks
        signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])  # our image blocks it until here
    return ended("dhp-sidecar", lambda: dispatch(arguments, os.environ))


def conform() -> int:
    """Runs the ``dhp-conform`` command and returns the exit code."""
    from sidecar.tools.conform.command import carry_out  # noqa: PLC0415 - the server does not need it

    return ended("dhp-conform", lambda: carry_out(sys.argv[1:], os.environ))


def dispatch(arguments: Sequence[str], env: Mapping[str, str]) -> int:
    """Parses the arguments, runs the command and returns its exit code.

    Raises:
        SidecarError: the command failed.
    """
    parser = build(only_run=[*arguments[:1]] == ["run"])
    if arguments and not arguments[0].startswith("-") and arguments[0] not in COMMANDS:
        raise ConfigError(f"unknown command {arguments[0]!r}", f"the nearest is {nearest(arguments[0], COMMANDS)}")
    arguments, command = _split_command(arguments)
    args, unknown = parser.parse_known_args(arguments)
    if args.command == "test" and not command:
        raise ConfigError("the agent's command is missing", f"for example: {_TEST_EXAMPLE}")
    if unknown and args.command == "run" and not unknown[0].startswith("-"):
        raise ConfigError(f"unrecognized argument {unknown[0]}", f"the agent's command follows --: {_RUN_EXAMPLE}")
    if unknown:
        raise ConfigError(f"unrecognized argument {unknown[0]}", _suggest(unknown[0], build()))
    if args.command == "version" or args.version:
        print(f"dhp-sidecar {sidecar.__version__}")
        return 0
    if args.command is None:
        parser.print_help()
        return 0
    if args.command == "completion":
        return completion.print_script(parser, args.shell)
    if args.command == "certs":
        return make_certs(args)
    if args.command == "demo":
        from sidecar.tools.demo.command import run as demo  # noqa: PLC0415 - the SDK

        return demo(console=args.console)
    flags = {row.name: value for row in OPTIONS if (value := getattr(args, row.name, None)) is not None}
    return _with_config(args, load(flags, env, command), arguments, env)


def _split_command(arguments: Sequence[str]) -> tuple[Sequence[str], Sequence[str]]:
    """Separates the sidecar's arguments from the agent's command in ``run`` and ``test``."""
    if [*arguments[:1]] not in (["run"], ["test"]) or "--" not in arguments:
        return arguments, ()
    end = arguments.index("--")
    if not any(arguments[end + 1 : end + 2]):
        raise ConfigError("the agent's command is missing after --", f"for example: {_RUN_EXAMPLE}")
    return arguments[:end], arguments[end + 1 :]


def _exec(config: Config, args: argparse.Namespace, env: Mapping[str, str]) -> int:
    from sidecar.launch.attach import become_keeper  # noqa: PLC0415 - psutil

    command = args.program[1:] if args.program[:1] == ["--"] else args.program
    if config.user:
        raise ConfigError("exec cannot run an agent as --user", "use run --, or start exec as that user")
    if not (config.attach and command):
        hint = "start the sidecar with run --attach DIR, and the agent with exec --attach DIR -- python agent.py"
        raise ConfigError("exec needs a command" if config.attach else "exec needs --attach", hint)
    try:
        become_keeper(config.attach_path, command, for_agent(config, env))
    except OSError as error:
        hint = "let the agent's user read and enter it"
        raise ConfigError(f"--attach {config.attach} cannot be opened: {error.strerror}", hint) from None
    raise ConfigError(f"another agent is attached at {config.attach}", "stop it, or give each its own sidecar")


def _with_config(
    args: argparse.Namespace, config: Config, arguments: Sequence[str], env: Mapping[str, str]
) -> int:
    if _is_order(args):
        _refuse_agents(args.command)
    content_keys.use_file(config.secret_key_file)
    handlers = {"drain": drain, "console": console}
    if args.command in handlers:
        return handlers[args.command](args, config)
    if args.command == "send":
        from sidecar.tools import send  # noqa: PLC0415 - the HTTP client

        return send.run(config, args)
    if args.command == "exec":
        return _exec(config, args, env)
    if args.command == "token":
        from sidecar.relay.front.auth.tokens import add_key  # noqa: PLC0415 - the server's libraries

        print(add_key(config.auth.token_file, args.caller))
        return 0
    if args.command == "chaos":
        from sidecar.tools.chaos.command import carry_out  # noqa: PLC0415 - the SDK

        return carry_out(args, arguments[1:], colour=_colour(config))
    if args.command == "doctor":
        from sidecar.tools import doctor  # noqa: PLC0415 - the HTTP client

        if args.production or args.control_port:
            return doctor.check_production(config)
        return doctor.run(config, args.send, args.wait)
    if args.command in ("run", "migrate"):
        failpoints.arm(env)
    if args.command == "run":
        return run(config)
    return inspect_or_order(args, config)


def _is_order(args: argparse.Namespace) -> bool:
    """Whether a command changes tasks, sidecars or the store, or gives access to them."""
    orders = (
        *GROUPS["act on a task"],
        "fork",
        "console",
        "drain",
        "cluster",
        "token",
        "restore",
        "migrate",
        "purge",
    )
    only_reads = getattr(args, "action", "") in ("list", "show") or any(map(vars(args).get, ("check", "sql")))
    return args.command in orders and not only_reads


def _refuse_agents(command: str) -> None:
    """The control port refuses them too, but some commands write to the store, or call another host."""
    from sidecar.base.system.lineage import agent_user  # noqa: PLC0415 - psutil
    from sidecar.ops.orders import ASK_AN_OPERATOR, FROM_AGENT  # noqa: PLC0415

    if agent_user(os.getpid()) is not None:
        text = f"{FROM_AGENT}: {command} is for operators, and this process is an agent's; nothing was changed"
        raise OrderRefused(FROM_AGENT, text, ASK_AN_OPERATOR)


def run(config: Config) -> int:
    """Starts the sidecar and blocks until it stops."""
    # PID 1 in a container ignores signals that have no handler, so a SIGTERM during start-up would have no effect
    # until the engine's kill timeout. There is nothing to hand over yet; the server installs its own handlers.
    signal.signal(signal.SIGTERM, _end)
    ready = validate_for_run(config)
    gc.disable()  # until ``tune_memory``: imports leave little garbage, and the agent waits for them
    from sidecar.main import run as serve  # noqa: PLC0415 - read-only commands skip the server's libraries

    return serve(ready) or 0


def _end(*_: object) -> NoReturn:
    sys.exit(0)


def inspect_or_order(args: argparse.Namespace, config: Config) -> int:
    """Runs one of the operator's commands that print text or JSON."""
    from sidecar.ops import readonly, tasks  # noqa: PLC0415 - prometheus, SQLAlchemy: not for --help
    from sidecar.ops.inspect import CommandOutput  # noqa: PLC0415

    screen = CommandOutput(sys.stdout, sys.stdout.buffer, _colour(config), getattr(args, "json", False))
    if args.command in ABOUT_TASKS:
        return tasks.run_task_command(screen, config, args, partial(_directly, config))
    if args.command == "test":
        from sidecar.tools.regression import command, containment, kills  # noqa: PLC0415 - the server's libraries

        allowed = [each.place for each in declarations(",".join(args.allow))]
        limits = containment.Containment(allowed, args.uncontained)
        if args.kill:
            return kills.run(screen, config, args.files, args.timeout, limits, count=args.kills, seed=args.seed)
        return command.run(screen, config, args.files, args.timeout, limits)
    if args.command == "export":
        from sidecar.tools.export.command import run as export  # noqa: PLC0415

        options = {name: getattr(args, name) for name in ("redact", "include_secrets", "for_test")}
        return export(screen, config, args.task, **options)
    if args.command == "purge":
        return tasks.purge(screen, config, args.older_than)
    if args.command == "cluster":
        from sidecar.ops import cluster  # noqa: PLC0415

        return cluster.run(screen, config, args)
    if args.command == "migrate":
        from sidecar.ops.migrate import migrate  # noqa: PLC0415

        store_option = next(row for row in OPTIONS if row.shape == "store")
        source = args.source and parse(store_option, args.source, "--from", os.environ)
        if config.encrypt_content and not args.sql:
            from sidecar.tools.encrypt import encrypt_store  # noqa: PLC0415

            encrypt_store(config)
        return migrate(screen, config, sql=args.sql, source=source)
    if args.command in ("backup", "restore"):
        from sidecar.tools import backup  # noqa: PLC0415

        if args.command == "backup":
            return backup.backup(screen, config, args.file, force=args.force)
        return backup.restore(screen, config, args.file, force=args.force, check=args.check, voter=args.voter)
    return readonly.read(screen, config, args)


def _directly(config: Config, order: TaskOrder) -> dict[str, Any]:
    from sidecar.worker.handoffs.admin import carry_out_at  # noqa: PLC0415

    return carry_out_at(config.store.url, order)


def console(args: argparse.Namespace, config: Config) -> int:
    """Serves the web console for a store until it is stopped."""
    if args.link:
        from sidecar.ops.client import console_link  # noqa: PLC0415

        print(console_link(config))
        return 0
    from sidecar.ops.web import command  # noqa: PLC0415

    return command.run(config, args.console_port, partial(_directly, config))


def drain(args: argparse.Namespace, config: Config) -> int:
    """Orders a running sidecar to hand over its tasks, and waits until it has."""
    from sidecar.ops.client import WHERE, send_order  # noqa: PLC0415
    from sidecar.ops.orders import DRAIN  # noqa: PLC0415

    status, answer = send_order(config, DRAIN, {})
    if answer.get("status") != "drained":
        raise SidecarError(
            f"the sidecar does not drain: {answer.get('detail', status)}", answer.get("hint", WHERE)
        )
    print("drained: the agent can be stopped", flush=True)
    time.sleep(args.linger)
    if args.keep_majority:
        from sidecar.ops.cluster import wait_for_other_voters  # noqa: PLC0415

        wait_for_other_voters(config)
    return 0


def build(*, only_run: bool = False) -> Parser:
    """Builds the parser for all commands, or only for ``run``: the others would delay every sidecar's start."""
    parser = _MainParser("dhp-sidecar")
    parser.add_argument("--version", action="store_true", help="print the version")
    commands = parser.add_subparsers(dest="command", metavar="COMMAND", parser_class=CommandParser)
    _run_parser(commands)
    if only_run:
        return parser
    _demo_parser(commands)
    _send_parser(commands)
    _test_parser(commands)
    add_drain(commands)
    _exec_parser(commands)
    _doctor_parser(commands)
    add_console(commands)
    listing = add_store_command(commands, "tasks", "list tasks, newest first")
    listing.add_argument(
        "--limit", type=positive, default=50, metavar="N", help="maximum number of tasks (default: 50)"
    )
    listing.add_argument("--state", default="", help="only tasks in this state (running, completed, working, ...)")
    listing.add_argument(
        "--idle", action="store_true", help="only tasks that have waited for their client for front.idle_limit_s"
    )
    listing.add_argument(
        "--untold", action="store_true", help="list webhooks with undelivered events, and the reason"
    )
    show_parser = add_store_command(commands, "show", "show a task's state, its verdict, and what each kill cost")
    show_parser.epilog = (
        "a terminal gets one screen, and a pipe the timeline; docs/reference/glossary.md has its terms"
    )
    show_parser.add_argument("task", metavar="TASK", help=TASK_HELP)
    show_parser.add_argument(
        "--all", action="store_true", help="print the whole timeline, with one line per entry"
    )
    calls_parser = add_store_command(commands, "calls", "list a task's calls to models and tools, or show one")
    calls_parser.add_argument("task", metavar="TASK", help=TASK_HELP)
    calls_parser.add_argument("step", metavar="STEP", nargs="?", default="", help="one call, such as call-12")
    verify_parser = add_store_command(
        commands, "verify", "check hashes, transitions and stored views; changes nothing"
    )
    verify_parser.add_argument(
        "task", metavar="TASK", nargs="?", help="one task (default: every task of the store)"
    )
    verify_parser.add_argument(
        "--file", metavar="F", help="check an export instead of the store; - is standard input"
    )
    add_exports(commands)
    files_parser = add_store_command(commands, "files", "write a task's saved files to a directory", json=False)
    files_parser.add_argument("task", metavar="TASK", help=TASK_HELP)
    files_parser.add_argument("into", metavar="DIRECTORY", type=path_argument, help="a new or empty directory")
    files_parser.add_argument("--step", default="", help="a step that show lists, or call-N (default: the newest)")
    add_orders(commands)
    purge_parser = add_store_command(commands, "purge", "delete workers' finished handoffs", PURGE_MORE, PURGE)
    purge_parser.add_argument(
        "--older-than",
        metavar="DAYS",
        type=partial(duration, unit="days"),
        required=True,
        help="minimum time since the handoff finished: 30, 30d, 12h",
    )
    _token_parser(commands)
    add_backup(commands)
    _migrate_parser(commands)
    add_cluster(commands)
    add_certs(commands)
    chaos.add(commands)
    completion.add(commands)
    commands.add_parser("version", help="print the version")
    return parser


def _demo_parser(commands: Actions) -> None:
    text = "kill an agent during a task, and watch the task finish; needs no API key and leaves nothing behind"
    parser = add_command(commands, "demo", text)
    parser.add_argument("--console", action="store_true", help="then serve the web console until Ctrl-C")


class _RunHelp(argparse.Action):
    """Prints ``const``, or else the parser's whole help."""

    def __call__(self, parser: argparse.ArgumentParser, *_: object, **__: object) -> None:
        sys.stdout.write(self.const or parser.format_help())
        parser.exit()


def _run_parser(commands: Actions) -> None:
    option_rows = "\n".join(
        f"  {row.name:<34} {row.default_text:<8} {row.text}" for row in OPTIONS if not row.flag
    )
    parser = commands.add_parser(
        "run", help="start an agent and keep its tasks alive, or serve an agent that is running",
        usage="%(prog)s [options] [-- COMMAND]", description=_ABOUT, add_help=False,
        epilog=f"""\
every option can also be set by an environment variable (--control-port is DHP_SIDECAR_CONTROL_PORT) or in the
--config file; a flag overrides a variable, and a variable overrides the file.

options without a flag (a.b_c is DHP_SIDECAR_A__B_C, or b_c in the file's table [a]):
{option_rows}

docs/reference/options.md describes the cost of smaller and larger values for each option.""",
    )  # fmt: skip
    parser.add_argument("-h", "--help", action=_RunHelp, nargs=0, const=_RUN_HELP, help="show the common options")
    parser.add_argument("--help-all", action=_RunHelp, nargs=0, help="show all options")
    add_options(parser, [row.name for row in OPTIONS if row.flag])


def _send_parser(commands: Actions) -> None:
    text = "send a message to a running sidecar, and print the answer as it arrives"
    epilog = (
        "the task's id and its progress go to standard error. Exit codes: 0 the task completed or waits for a "
        "reply, 1 it did not"
    )
    parser = add_command(commands, "send", text, epilog)
    parser.add_argument("text", metavar="TEXT", type=utf8_text, help="the message")
    parser.add_argument("--url", default="", help="the sidecar's address, instead of --host and --port")
    parser.add_argument("--task", metavar="ID", type=utf8_text, default="", help="reply to this task")
    parser.add_argument(
        "--context", metavar="ID", type=utf8_text, default="", help="start or continue a conversation"
    )
    parser.add_argument(
        "--authorization-file", metavar="FILE", default="", help="file with a header value such as 'Bearer KEY'"
    )
    parser.add_argument(
        "--wait", metavar="SECONDS", type=duration, default=60,
        help="how long to wait for a sidecar or agent that is starting (default: 60)",
    )  # fmt: skip
    texts = {
        "host": CLIENT_OPTIONS["host"], "port": "the sidecar's port for clients",
        "config": "the sidecar's TOML file", "store.url": "the sidecar's store, read to notice a review",
        "tls.ca_file": "file with the CA of the sidecar's certificate",
        "tls.cert_file": "file with a client certificate, if the sidecar requires one",
        "tls.key_file": CLIENT_OPTIONS["tls.key_file"],
    }  # fmt: skip
    add_options(parser, texts)


def _test_parser(commands: Actions) -> None:
    text = "run exported tasks against an agent, and compare its calls and its result"
    about = f"""\
Starts COMMAND in a temporary copy of this directory, and sends it each task.
Recorded calls are answered from the task, so no API key is needed. On Linux the
agent has no network. Its other local tools do run.

With --kill, the agent is killed during each step and between turns, and a table
says what each kill would cost. Your own files stay as they are.

  dhp-sidecar test --kill 0f3a -- python agent.py
  dhp-sidecar export --for-test 0f3a > task.jsonl
  {_TEST_EXAMPLE}"""
    epilog = (
        "exit codes: 0 the same calls and result, or no kill cost anything; 1 otherwise; 2 it cannot be tested"
    )
    parser = add_command(commands, "test", text, epilog, about)
    parser.usage = "%(prog)s [--kill] [options] TASK|FILE... -- COMMAND"
    parser.add_argument(
        "files", metavar="TASK|FILE", nargs="+", type=path_argument, help="a task's id, or the output of export"
    )
    parser.add_argument("--kill", action="store_true", help="kill the agent during each step, and report the cost")
    parser.add_argument(
        "--kills", metavar="N", type=positive, default=20, help="try at most so many kills (default: 20)"
    )
    parser.add_argument("--seed", metavar="N", type=whole, default=0, help="chooses those kills (default: 0)")
    parser.add_argument(
        "--allow", metavar="HOST:PORT|PATH", action="append", default=[],
        help="let the agent really use this server or file, such as a test database",
    )  # fmt: skip
    parser.add_argument("--uncontained", action="store_true", help="let it reach any server and file that it can")
    parser.add_argument(
        "--timeout", metavar="SECONDS", type=duration, default=120,
        help="how long one task may take, with the agent's start (default: 120)",
    )  # fmt: skip
    texts = {
        "workspace.directory": "where the agent looks for its files, if not where the exported task had them",
        "secret_key_file": "file with the exporting sidecar's key, for answers that are stored encrypted",
        "record.except_hosts": "hosts whose calls are refused, but are no difference",
        "config": "the sidecar's TOML file; only its options for the agent and its calls apply",
    }
    add_options(parser, texts)
    add_options(parser, ("agent.url", "user", "agent.authorization_file", "record.routes", "record.masks"))
    add_options(
        parser,
        (
            "record.repeatable",
            "record.idempotent",
            "record.effects",
            "record.commands",
            "record.functions",
            "store.url",
        ),
    )


def _exec_parser(commands: Actions) -> None:
    text = "start an agent that attaches to a separate sidecar"
    parser = add_command(commands, "exec", text, "start that sidecar with run --attach and the same directory")
    add_options(parser, ("attach", "config"))
    parser.add_argument("program", metavar="-- COMMAND", nargs=argparse.REMAINDER, help="the agent's command")


def _migrate_parser(commands: Actions) -> None:
    parser = add_store_command(
        commands, "migrate", "create or upgrade the store's schema, encrypt it, or copy SQLite into Postgres"
    )
    parser.epilog = "docs/reference/postgres.md describes the privileges, and the move from SQLite"
    add_options(parser, ["encrypt_content"])
    either = parser.add_mutually_exclusive_group()
    either.add_argument("--sql", action="store_true", help="print the SQL of the Postgres schema; do not connect")
    either.add_argument(
        "--from", dest="source", metavar="URL", help="verify this SQLite store, and copy it into --store"
    )


def _doctor_parser(commands: Actions) -> None:
    text = "check that an agent works with a sidecar, and list each problem with its fix"
    epilog = "exit codes: 0 a sidecar will work, 1 there is a problem, 2 usage or configuration error"
    parser = add_command(commands, "doctor", text, epilog)
    of_agent = (row.name for row in OPTIONS if row.flag and row.name.startswith("agent."))
    add_options(parser, (*of_agent, "attach", "public_url", "group", "mode", "auth.mode", "config"))
    parser.add_argument(
        "--production", action="store_true", help="instead, check a running sidecar against docs/production.md"
    )
    add_options(parser, {name: text for name, text in CLIENT_OPTIONS.items() if name != "config"})
    add_options(parser, ["cluster_secret_file"])
    parser.add_argument(
        "--send", metavar="TEXT", type=utf8_text, help="also send this message; the agent will act on it"
    )
    parser.add_argument(
        "--wait",
        metavar="SECONDS",
        type=duration,
        help="how long to wait for an agent that is starting (default: 20), and for the reply to --send (120)",
    )


def _token_parser(commands: Actions) -> None:
    text = "make a caller's key for --auth-mode token: print it, and add its hash to the token file"
    epilog = "the key is shown only once; to revoke it, delete its line. Running sidecars reload the file."
    parser = add_command(commands, "token", text, epilog)
    parser.add_argument(
        "caller", metavar="NAME", type=utf8_text, help="the caller; all keys of one name share its tasks"
    )
    add_options(parser, ("auth.token_file", "config"))


def _colour(config: Config) -> bool:
    return sys.stdout.isatty() and config.log.colour != "never"


def _suggest(unknown: str, parser: Parser) -> str:
    name = unknown.split("=", 1)[0]
    if not name.startswith("-"):
        return "see dhp-sidecar --help"
    names = {row.flag or row.name: row for row in OPTIONS}
    extra = [flag for each in all_arguments(parser) for flag in each.option_strings if flag.startswith("--")]
    dashes = str.maketrans("._", "--")
    by_spelling = {candidate.lstrip("-").translate(dashes): candidate for candidate in (*names, *extra)}
    best = by_spelling[nearest(name.lstrip("-").translate(dashes), by_spelling)]
    row = names.get(best)
    if row is not None and not row.flag:
        return f"the nearest is {row.name}, which has no flag: set {row.env} or the key in the file"
    if best == name:
        return "it belongs to another command; --help lists the flags of this one"
    return f"the nearest is {best}"


if __name__ == "__main__":
    sys.exit(main())
