"""Runs the tasks of a test, and prints the outcomes."""

from __future__ import annotations

import asyncio
import hashlib
import os
import re
import shutil
import sqlite3
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import chdir, closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import ClassVar
from uuid import uuid4

import uvloop

from bridge.advice import quoted
from bridge.calls.stored.ledger import CallPhase, step_of
from bridge.calls.stored.requests import diff_values
from bridge.calls.stored.sessions import valid_marks
from bridge.forks.changes import BINARY, Change, Changes, Place
from bridge.forks.comparison import Tolerance, result_of
from bridge.forks.copies import Copy
from bridge.forks.regression import Comparison, Expected
from bridge.journal import REDACTION, Draft, Entry, Kind
from bridge.jsontext import write
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import FINAL, State
from sidecar.base.config import Config, load, validate_for_run
from sidecar.base.config.agent_variables import for_agent
from sidecar.base.errors import AgentExited, ConfigError, SecretUnreadable
from sidecar.base.ports import Sealer
from sidecar.base.records import Json
from sidecar.base.telemetry.logs import configure
from sidecar.base.util.command_line import (
    EXIT_INTERRUPTED,
    GREEN,
    RED,
    counted,
    visible,
)
from sidecar.launch.link import LaunchedLink
from sidecar.main import Sidecar, serve
from sidecar.ops.inspect import OK, PROBLEMS_FOUND, CommandOutput
from sidecar.recorder.proxy.offline import OfflineRecorder
from sidecar.runtime.execution.calls import StoredHeaders
from sidecar.runtime.journals.credentials import HEADERS
from sidecar.runtime.journals.journal import entries_of
from sidecar.runtime.journals.notices import CREDENTIALS
from sidecar.tools.regression import namespace
from sidecar.tools.regression.cases import DECLARATIONS, FOR_TEST, Case, cases_of
from sidecar.tools.regression.containment import Containment, directories_of, temporary_directories
from sidecar.tools.regression.refusals import Refusals
from sidecar.tools.regression.sandbox import Sandbox, stand_in_keys

POLL_S = 0.02
REFUSED = "the agent refused the test's message for its credentials"
DIFF_LINES_MAX, LOG_LINES, LINE_MAX = 200, 20, 1000
OTHER_RESULT = "the result differs"
_AT_REST = (*FINAL, State.SUSPENDED, State.REVIEW)
TEXT_BYTES_MAX = 32 << 20
_UNRETRIED = 400
"""Answers a model call that its task did not wait for."""
_SQLITE = b"SQLite format 3\0"
_SIDE_FILES = ("-wal", "-shm", "-journal")


@dataclass
class Trial:
    """The tasks of one file, which run in order at one agent."""

    cases: list[Case]
    timeout_s: float
    renamed: Mapping[str, str] = field(default_factory=dict)
    refused: Sequence[str] = ()
    unreached: Sequence[str] = ()
    changes: Changes = field(default_factory=dict)
    _contexts: dict[str, str] = field(default_factory=dict, init=False)

    RESULTS: ClassVar[Sequence[str]] = ("refused", "unreached")
    """The attributes that a run changes, apart from the cases."""
    IS_STRICT: ClassVar[bool] = False
    """Whether the agent must be kept from the user's files, and its ``changes`` to the copies are read."""

    @property
    def has_ended(self) -> bool:
        """Whether it has run, and was not interrupted."""
        return any(each.difference for each in self.cases) or self.cases[-1].difference is not None

    def configured(self, config: Config) -> Config:
        """Returns the options of its sidecar."""
        return config

    async def __call__(self, sidecar: Sidecar, recorder: OfflineRecorder) -> None:
        """Runs the tasks, up to the first that differs."""
        sidecar.runs.may_end_turn = recorder.may_end_turn
        for case in self.cases:  # before the agent starts
            recorder.lists.update(case.lists)
        for case in self.cases:
            try:
                async with asyncio.timeout(self.timeout_s):
                    case.difference = await self._run(case, sidecar, recorder)
            except TimeoutError:
                what = "end the task" if sidecar.link.ready else "serve its card"
                case.difference = [f"the agent did not {what} within {self.timeout_s:g} s (--timeout)"]
            self.refused = [*recorder.refused]
            if case.difference:
                return

    async def _find_agent(self, case: Case, sidecar: Sidecar) -> None:
        while not (sidecar.link.ready and sidecar.lease.group):
            if isinstance(sidecar.link, LaunchedLink):
                headers = StoredHeaders(sidecar.credentials, case.handoff).headers()
                await sidecar.link.look_for_card(case.card, headers)
            await asyncio.sleep(POLL_S)

    async def _run(self, case: Case, sidecar: Sidecar, recorder: OfflineRecorder) -> list[str]:
        await self._find_agent(case, sidecar)
        async with recorder.comparing:
            comparison = recorder.comparison = await self._begin(case, sidecar)
        sidecar.supervisor.scan_all()
        task = comparison.task
        while not comparison.difference:
            if (row := await sidecar.store.handoff_row(task)) is not None and row.state in _AT_REST:
                break
            await asyncio.sleep(POLL_S)
        case.calls = comparison.call_count
        entries = [each async for each in entries_of(sidecar.store, task)]
        fork = Handoff.fold(task, entries)
        if fork.calls is not None:  # an address without a route causes no packet
            self.unreached = sorted(fork.calls.unrecorded)
        return self._at_end(case, comparison, fork, entries)

    def _at_end(self, case: Case, comparison: Comparison, fork: Handoff, entries: Sequence[Entry]) -> list[str]:
        return comparison.difference or _difference_at_end(case, comparison, fork, entries)

    async def _begin(self, case: Case, sidecar: Sidecar) -> Comparison:
        original, calls = case.original, case.original.last_run()
        for body in original.calls.values():
            _drop_secrets(body, sidecar.push_sender)
        # An operator may have answered a held call with the recording that it missed.
        lenders = [each.nearest for each in map(original.recordings.__getitem__, calls) if each.matches_by_label]
        copy = Copy(original, only={*calls, *lenders}, with_waits=self.IS_STRICT)
        context = case.context
        if self.IS_STRICT and any(valid_marks(each.entries) for each in self.cases):
            # A framework's store may have the session of the original, or that of an earlier trial.
            context, copy.has_marks = self._contexts.setdefault(context, str(uuid4())), False
        link = {"began": int(time.time() * 1000), "test": True}  # it follows the file's earlier tasks
        sealed = StoredHeaders(sidecar.credentials, case.handoff).sealed()
        sealed = sealed if sidecar.credentials.stored_headers({HEADERS: sealed} if sealed else {}) else ""
        books = case.handoff.calls.books if case.handoff.calls and self.IS_STRICT else set()
        places = books | {place.replace(real, new) for place in books for new, real in self.renamed.items()}
        more = [Draft(Kind.CALL, write({"phase": CallPhase.BOOKS, "call": 0, "places": sorted(places)}))]
        task = await sidecar.forks.begin(
            case.entries[0], case.handoff, [copy], link, sealed, context=context, more=more if places else ()
        )
        outcomes = {each["call"]: each for each in original.calls.values() if each["phase"] == CallPhase.FAILED}
        expected = {
            copy.positions[call]: Expected(step_of(call), original.calls[call], original.requests.get(call))
            for call in calls
            if call in copy.kept and not (copy.kept[call].is_optional or copy.kept[call].parent)
        }
        statuses = {copy.positions[call]: each.get("status", 0) for call, each in outcomes.items()}
        statuses |= {copy.positions[call]: _UNRETRIED for call in original.outliving_calls()}
        tolerance = Tolerance(sidecar.config.record.rules().masks)
        tolerance.renamed |= {**self.renamed, **{new: old for old, new in self._contexts.items()}}
        tolerance.stand_ins += case.handoff.dispatched.get(REDACTION, {}).get("own", ())
        return Comparison(task, expected, statuses, tolerance)


def _drop_secrets(body: Json, sealer: Sealer) -> None:
    """Lets a recording match any credentials, and be replayed without what only its own sidecar can decrypt."""
    body.pop("caller_keys", None)
    if "optional" in body:  # its headers name the MCP version, which the test negotiates in the server's place
        body.pop("header_keys", None)
    if "sealed" in body and (body["phase"] != CallPhase.ANSWER or "text" in body or "base64" in body):
        try:
            sealer.unseal(body["sealed"])
        except SecretUnreadable:
            del body["sealed"]
            body.pop("in_session", None)


def _difference_at_end(case: Case, comparison: Comparison, fork: Handoff, entries: Sequence[Entry]) -> list[str]:
    if fork.review is not None:
        reasons = [each["call"] for each in fork.review.get("effects") or () if "call" in each]
        return [f"the run would need a review ({fork.review['reason']})", *(f"  {each}" for each in reasons)]
    new_name, old_name = (each.binding.task for each in (fork, case.handoff))
    if new_name and old_name and len(new_name) > 8:
        comparison.tolerance.renamed[new_name] = old_name
    wanted = result_of(case.entries)
    if CREDENTIALS in str(result_of(entries)) and CREDENTIALS not in str(wanted):
        return [REFUSED]
    lines = [*diff_values(wanted, comparison.tolerance.aligned(wanted, result_of(entries), masked=True))]
    for missing in comparison.expected.values():
        request = [missing.request.line, *missing.request.text.splitlines()] if missing.request else []
        heading = f"the agent did not make {missing.step} ({missing.intent['label']})"
        return [heading, *(f"- {each}" for each in request), *lines]
    return [OTHER_RESULT, *lines] if lines else []


def run(
    screen: CommandOutput, config: Config, files: Sequence[Path | str], timeout_s: float,
    containment: Containment = Containment(),  # noqa: B008 - it is frozen
) -> int:  # fmt: skip
    """Tests some exports or stored tasks, and returns the exit code.

    Raises:
        ConfigError: a file or an option cannot be used.
    """
    trials = [(str(file), Trial(cases_of(str(file), config), timeout_s)) for file in files]
    screen.line(f"{containment.summary} Local tools that are not recorded do run again.")
    for file, trial in trials:
        screen.out.flush()
        log = carry_out(trial, config, containment)
        if not trial.has_ended:
            return EXIT_INTERRUPTED
        report(screen, file, trial, log, containment)
    outcomes = [each.difference for _, trial in trials for each in trial.cases]
    passed, skipped = outcomes.count([]), outcomes.count(None)
    screen.line(
        f"{passed} passed, {len(outcomes) - passed - skipped} failed" + f", {skipped} not run" * bool(skipped)
    )
    return OK if passed == len(outcomes) else PROBLEMS_FOUND


def with_declarations(config: Config, cases: Sequence[Case]) -> Config:
    """Returns the options with an export's declarations wherever the user has given none."""
    exported, own = cases[-1].handoff.dispatched.get(FOR_TEST, {}).get("declared", {}), config.record
    unset = (name for name in DECLARATIONS if getattr(own, name) == getattr(type(own)(), name))
    return replace(config, record=replace(own, **{name: exported[name] for name in unset if name in exported}))


def carry_out(trial: Trial, base: Config, containment: Containment) -> list[str]:
    """Runs a file's tasks, and returns the last lines that the agent and the sidecar have logged."""
    base = with_declarations(base, trial.cases)
    bodies = [each for case in trial.cases for each in case.original.calls.values()]
    intents = [each for each in bodies if "target" in each]
    snapshots = [each for each in bodies if "begins" in each]
    place = snapshots[0].get("place", {}) if snapshots else {}
    if snapshots and not (place or base.workspace.directory):
        raise ConfigError("the export has files, but not their place", "give the --workspace that the agent uses")
    # A copy cannot be mounted over the directory that holds it.
    places = [*map(Path, temporary_directories())]
    parent = next(
        (each for each in places if not each.is_relative_to(Path.cwd()) and os.access(each, os.W_OK)), None
    )
    with tempfile.TemporaryDirectory(prefix="dhp-test-", dir=parent, ignore_cleanup_errors=True) as name:
        root = Path(name).resolve()
        inherited = for_agent(replace(base, user="", operator_token_file=""), os.environ)
        env = {key: value for key, value in inherited.items() if not key.startswith("DHP_SIDECAR_")}
        env |= {key: value for key, value in stand_in_keys(intents).items() if not env.get(key)}
        env |= {} if "PYTHONHASHSEED" in env else _hash_seed(trial.cases[-1], base)
        is_inside = containment.has_namespace
        sandbox = Sandbox(root, base.command, env, base.workspace.directory, place, may_mount=is_inside)
        if trial.IS_STRICT:
            containment.check_paths(trial.cases, sandbox.exposed)
            sandbox.remove(directories_of(trial.cases))
        (root / "tmp").mkdir()
        sandbox.give(base.agent_user)
        files = containment.barrier(root, trial.cases) if trial.IS_STRICT else None
        directories = sandbox.copies | {each.upper: each.target for each in (files.overlays if files else ())}
        if files and not any(places[0].is_relative_to(each.target) for each in files.overlays):
            sandbox.env["TMPDIR"], directories[root / "tmp"] = str(root / "tmp"), places[0]
        copies = Copies(directories if trial.IS_STRICT else {})
        config = _config(base, root, sandbox, intents)
        if base.unrecorded == "rerun" or not trial.cases[-1].handoff.coverage.is_guarded:
            config = replace(config, unrecorded="rerun")
        trial.renamed, config = sandbox.renamed, trial.configured(config)
        (root / "log").touch()
        work = partial(_serve, trial, config, sandbox, root / "log", is_inside=is_inside)
        inside = partial(namespace.run_inside, work, root, sandbox.mounts, containment.addresses, files)
        if (outcome := inside() if is_inside or files else work()) is not None:
            trial.changes = copies.changes()
            vars(trial).update(outcome[0])
            for case, result in zip(trial.cases, outcome[1], strict=True):
                case.difference, case.calls = result
        return (root / "log").read_text("utf-8", "replace").splitlines()[-LOG_LINES:]


def _serve(
    trial: Trial, config: Config, sandbox: Sandbox, log: Path, *, is_inside: bool
) -> tuple[Json, list[tuple[list[str] | None, int]]]:
    """Runs a trial, and returns its results and those of its cases, since this may be another process."""
    refusals = Refusals()

    async def watched() -> None:
        with refusals.watching() if is_inside else nullcontext():
            await serve(validate_for_run(config), trial)

    with _process_state(sandbox, log):
        try:
            configure(config.log)
            uvloop.run(watched())
        except AgentExited as error:
            next(each for each in trial.cases if each.difference is None).difference = [error.message]
    trial.unreached = [*trial.unreached, *refusals.addresses]
    results = {name: getattr(trial, name) for name in trial.RESULTS}
    return results, [(each.difference, each.calls) for each in trial.cases]


def _config(base: Config, root: Path, sandbox: Sandbox, intents: Sequence[Json]) -> Config:
    """Returns a sidecar's options. Of the user's, it has only those about the agent and the matching of calls."""
    flags = dict.fromkeys(("port", "control_port", "grpc_port", "record.port"), "0")
    flags |= {"log.level": "error", "log.format": "text", "takeover.attempts_max": "1"}
    flags["record.directory"] = str(root / "record")
    config = load(flags, {"XDG_STATE_HOME": str(root / "state")}, sandbox.command)
    routes = {each["target"]: _stand_in_route(each) for each in intents if re.fullmatch(r"[\w-]+", each["target"])}
    routes |= base.record.upstreams()
    declared = {name: getattr(base.record, name) for name in DECLARATIONS}
    for copy, real in sandbox.renamed.items():  # a declared path stands for its copy too
        if copy != real and real in base.record.repeatable:
            declared["repeatable"] += "," + base.record.repeatable.replace(real, copy)
    record = replace(config.record, routes=",".join(f"{name}={url}" for name, url in routes.items()), **declared)
    agent = replace(
        base.agent, authorization_file=_absolute(base.agent.authorization_file),
        ca_file=_absolute(base.agent.ca_file),
    )  # fmt: skip
    workspace = replace(
        base.workspace, directory=sandbox.workspace, state_directory=config.workspace.state_directory
    )
    return replace(
        config, agent=agent, record=record, workspace=workspace, drain_s=0,
        secret_key_file=_absolute(base.secret_key_file or _key_of_store(base)), offline=True, user=base.user,
    )  # fmt: skip


def _hash_seed(case: Case, base: Config) -> dict[str, str]:
    """Returns the variables that give a set one order in all trials: the recorded one, if its seed is known."""
    seed = case.handoff.dispatched.get(FOR_TEST, {}).get("seed")
    if not seed and (base.secret_key_file or _key_of_store(base)):
        return {}  # the trial's sidecar derives it
    return {"PYTHONHASHSEED": str(seed or 1), "DHP_HOOK_SEED": "1"}


def _key_of_store(base: Config) -> str:
    """Returns the file with the key of the user's SQLite store, which opens its tasks' encrypted values, or ""."""
    file = "" if base.store.remote else f"{base.store_path}-key"
    return file if os.access(file, os.R_OK) else ""


def _absolute(file: str) -> str:
    return file and str(Path(file).absolute())


def _stand_in_route(intent: Json) -> str:
    """Returns a URL for a route of the export. Its path decides whether a model's client adds a version."""
    has_version = re.match(r"\S+ [^/]+/v\d", intent["label"])
    return f"https://{intent['target'].replace('_', '-')}.invalid" + ("" if has_version else "/v1")


@contextmanager
def _process_state(sandbox: Sandbox, log: Path) -> Iterator[None]:
    """Gives this process the directory, the variables and the output that the agent inherits."""
    variables, streams = dict(os.environ), {number: os.dup(number) for number in (1, 2)}
    os.environ.clear()
    os.environ.update(sandbox.env)
    tempfile.tempdir = None  # TMPDIR may have changed
    try:
        with log.open("ab") as file, chdir(sandbox.cwd):
            for number in streams:
                os.dup2(file.fileno(), number)
            yield
    finally:
        with suppress(OSError):
            sys.stderr.flush()
        for number, saved in streams.items():
            os.dup2(saved, number)
            os.close(saved)
        os.environ.clear()
        os.environ.update(variables)


def report(screen: CommandOutput, file: str, trial: Trial, log: Sequence[str], containment: Containment) -> None:
    """Prints a file's outcomes."""
    for case in trial.cases:
        name = f"{visible(file, LINE_MAX)}  task {case.handoff.public}"
        if case.difference is None:
            screen.line(f"not run  {name}")
        elif not case.difference:
            screen.line(f"{screen.paint('ok', GREEN)}    {name}: {counted(case.calls, 'call')}, the same result")
        else:
            heading, *lines = case.difference
            verdict = screen.paint("differs" if trial.IS_STRICT else "FAIL", RED)
            screen.line(f"{verdict}  {name}: {visible(heading, LINE_MAX)}")
            for line in lines[:DIFF_LINES_MAX]:
                screen.quote(line, is_diff=True, longest=LINE_MAX)
            if len(lines) > DIFF_LINES_MAX:
                screen.line(f"    … and {len(lines) - DIFF_LINES_MAX:,} more lines")
            if log and not heading.startswith(("the agent's call", "the agent made")):
                screen.line("  the agent's last output:")
                screen.quote("\n".join(log), longest=LINE_MAX)
    for each in trial.refused[:LOG_LINES]:
        screen.line(f"  refused {visible(each, LINE_MAX)}")
    failed = [case for case in trial.cases if case.difference]
    for each in containment.unreachable(failed, trial.unreached)[:LOG_LINES] if failed else ():
        screen.line(f"  the agent uses {visible(each)}, which the test may reach only with --allow {quoted(each)}")


class Copies:
    """The state of some temporary directories, each given with the real one that it stands for."""

    def __init__(self, directories: Mapping[Path, Path]) -> None:
        self._directories = directories
        self._before = self._files()

    def _files(self) -> set[tuple[Path, Path, int]]:
        found = set()
        for copy, real in self._directories.items():
            for path in (Path(parent, name) for parent, _, names in os.walk(copy) for name in names):
                with suppress(FileNotFoundError):
                    found.add((path, real / path.relative_to(copy), path.lstat().st_ctime_ns))
        return found

    def changes(self) -> dict[Place, Change]:
        """Returns how the files that have been written since differ from the real ones."""
        written, found = set(), {}
        for copy, real, _ in self._before ^ self._files():
            name = copy.name.rpartition("-")[0]
            is_side_file = name and copy.name.endswith(_SIDE_FILES) and _is_sqlite(copy.with_name(name))
            written.add((copy.with_name(name), real.with_name(name)) if is_side_file else (copy, real))
        for copy, real in written:
            old, new = _content(real), _content(copy)
            directory = "" if old else str(next(filter(os.path.isdir, real.parents)))
            for table in old | new:
                before, after = old.get(table, Counter()), new.get(table, Counter())
                if before != after:
                    found[Place(str(real), table)] = Change(directory, after - before, before - after)
        return found


def _is_sqlite(path: Path) -> bool:
    with suppress(OSError):
        if path.is_file():
            with path.open("rb") as file:
                return file.read(len(_SQLITE)) == _SQLITE
    return False


def _content(path: Path) -> dict[str, Counter[str]]:
    """Returns a database's rows by table, or under "" a file's lines or its digest."""
    try:
        if path.is_symlink():
            return {"": Counter([f"a link to {path.readlink()}"])}
        if not path.is_file():
            return {"": Counter(["a directory"])} if path.is_dir() else {}
        with suppress(sqlite3.Error, UnicodeError):
            if _is_sqlite(path):
                return _tables(path)
            if path.stat().st_size <= TEXT_BYTES_MAX and "\0" not in (text := path.read_text("utf-8")):
                return {"": Counter(text.splitlines() or [""])}
        with path.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()[:16]
            return {"": Counter([f"{BINARY} {file.tell()} bytes, digest {digest}"])}
    except PermissionError:
        return {"": Counter([f"unreadable as {path}"])}  # the path of a copy is new in each run, so it varies


def _readable(value: object) -> object:
    """Returns a cell of a table, with one word for a blob."""
    return f"blob-{hashlib.sha256(value).hexdigest()[:16]}" if isinstance(value, bytes) else value


def _tables(path: Path) -> dict[str, Counter[str]]:
    """Reads a copy, since SQLite changes a database's side files even for a query."""
    with tempfile.TemporaryDirectory() as directory:
        for suffix in ("", "-wal", "-journal"):
            with suppress(FileNotFoundError):
                if (file := Path(f"{path}{suffix}")).is_file():  # an overlay marks a removed one with a device
                    shutil.copyfile(file, f"{directory}/db{suffix}")
        with closing(sqlite3.connect(f"{directory}/db")) as database:
            database.row_factory = lambda _, row: tuple(map(_readable, row))
            database.text_factory = lambda data: data.decode(errors="backslashreplace")
            # A virtual table has no pages, and keeps its content in ordinary ones.
            names = database.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage").fetchall()
            quoted = {name: name.replace('"', '""') for (name,) in names}
            return {
                name: Counter(map(repr, database.execute(f'SELECT * FROM "{each}"')))  # noqa: S608
                for name, each in quoted.items()
            }
