"""What keeps a test's agent from the real world, and which tasks it cannot keep from it."""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from bridge.a2a.turns.repeats import DRIVER, unrecorded_uses
from bridge.admission import Verb, is_declared
from bridge.advice import quoted
from bridge.calls.services.coding_agents import is_coding_agent
from bridge.journal import Kind
from bridge.protection import PROTECTED, Protection
from bridge.step_kinds import StepKind, database_of, kind_of_entry, kind_of_target
from sidecar.base.config import Config
from sidecar.base.config.options import authority
from sidecar.base.errors import ConfigError
from sidecar.base.util.host import home
from sidecar.tools.regression import barrier, namespace
from sidecar.tools.regression.cases import Case
from sidecar.tools.regression.namespace import Address, Barrier

Use = tuple[str, str]
"""A verb, and the address, path or program that it was done to."""


@dataclass(frozen=True)
class Containment:
    """The user's choices.

    Attributes:
        allowed: the addresses, paths and native drivers that the agent may really use.
        is_waived: the user insists on a test that nothing contains.
    """

    allowed: Sequence[str] = ()
    is_waived: bool = False

    @property
    def has_namespace(self) -> bool:
        """Whether the agent gets its own network."""
        return not self.is_waived and namespace.is_available()

    @property
    def guards_files(self) -> bool:
        """Whether the user's files must stay as they are under ``--kill``."""
        return not (self.is_waived or "/" in self.allowed)

    @property
    def has_overlays(self) -> bool:
        """Whether the agent then gets a copy of any file that it writes."""
        return self.guards_files and self.has_namespace and namespace.has_overlays()

    @property
    def warning(self) -> str:
        """Says that the user's files must stay as they are and that this system cannot see to that, or is ""."""
        return (
            "this system has neither overlay mounts nor Landlock, so the test's agent could change your files "
            "through an absolute path or a link"
        ) * (self.guards_files and not (self.has_overlays or barrier.has_landlock()))

    @property
    def addresses(self) -> list[Address]:
        """The servers among ``allowed``.

        Raises:
            ConfigError: an item is neither an address nor an absolute path.
        """
        found = {each: _address(each) for each in self.allowed if not each.startswith(("/", DRIVER))}
        if wrong := next((text for text, address in found.items() if address is None), None):
            raise ConfigError(f"--allow takes HOST:PORT or an absolute path, not {wrong!r}")
        return [*dict.fromkeys(filter(None, found.values()))]

    @property
    def summary(self) -> str:
        """Tells the user what the agent can reach."""
        start = "No recorded call is sent"
        if not self.has_namespace:
            why = "as you have asked" if self.is_waived else "because this system allows no network namespace"
            return f"{start}, and other HTTP calls are refused. Other connections are not stopped, {why}."
        reached = ", ".join(authority(*each) for each in self.addresses)
        return (
            f"{start}, and the agent has no network, apart from {reached or 'what you give as --allow HOST:PORT'}."
        )

    def unreachable(self, cases: Sequence[Case], tried: Sequence[str] = ()) -> list[str]:
        """Returns the servers that some tasks have used or their test has tried, and that it cannot reach."""
        used = (name for case in cases for _, name in _uses(case))
        found = (re.sub(r"\Alocalhost:", "127.0.0.1:", each) for each in (*tried, *used))
        names = dict.fromkeys(found) if self.has_namespace else ()
        reached = [
            each._replace(host="127.0.0.1") if each.host == "localhost" else each for each in self.addresses
        ]
        return [each for each in names if each.endswith(":PORT") or _address(each) not in (None, *reached)]

    def check(self, cases: Sequence[Case], config: Config) -> None:
        """Raises ConfigError if a task has done something that the test can neither replay nor contain."""
        if self.is_waived:
            return
        for case in cases:
            if not self.has_namespace and "hooked" not in (case.handoff.bound or {}):
                text = f"task {case.handoff.public} was not observed, and this system allows no network namespace"
                raise ConfigError(
                    f"{text}, so the test could reach the real world", "--uncontained runs it anyway"
                )
            for verb, name in _uses(case):
                if not self._contains(verb, name, case, config):
                    text = (
                        f"task {case.handoff.public} {verb} {name}, which the test can neither replay nor contain"
                    )
                    is_named = name.startswith(("/", DRIVER)) or _address(name)
                    flag = f"--allow {quoted(name)}" if is_named else "--uncontained"
                    raise ConfigError(text, f"if the test may really do that, again and again, give {flag}")
        if self.warning and any(Protection.of(each.handoff).verdict != PROTECTED for each in cases):
            hint = "if it keeps its files under relative paths, or this machine is disposable, give --allow /"
            raise ConfigError(f"the task is not fully protected, and {self.warning}", hint)

    def check_paths(self, cases: Sequence[Case], exposed: Sequence[str]) -> None:
        """Raises ConfigError if a message or a model has told the agent a real directory."""
        for case in () if self.is_waived or self.has_overlays else cases:
            messages = [each.body or b"" for each in case.entries if each.kind in (Kind.DISPATCHED, Kind.INPUT)]
            answers = [
                each["text"].encode()
                for each in case.original.calls.values()
                if "meter" in each and "text" in each
            ]
            for path in (each for each in exposed if not is_declared(each, self.allowed)):
                if any(path.encode() in each for each in (*messages, *answers)):
                    text = (
                        f"task {case.handoff.public} names the directory {path}, which the test cannot hide here"
                    )
                    raise ConfigError(
                        text, f"if the agent's tools may really change it, give --allow {quoted(path)}"
                    )

    def barrier(self, root: Path, cases: Sequence[Case]) -> Barrier | None:
        """Returns what keeps the agent from the user's files. ``root`` is the test's temporary directory."""
        if not self.guards_files or self.warning:
            return None
        real = [Path(each).resolve() for each in self.allowed if each.startswith("/") and Path(each).exists()]
        if not self.has_overlays:
            return Barrier([root, *real])
        written = [home(), *temporary_directories(), *files_of(cases)]
        overlays = barrier.overlays_in(root, [Path(each).resolve() for each in written], directories_of(cases))
        # A real database whose journal is in an overlay could be corrupted, so a single file is always copied.
        return Barrier([*(each for each in real if not each.is_file()), root], overlays)

    def _is_outside(self, verb: str, name: str, case: Case, config: Config) -> bool:
        """Whether a use is that of a file which is not allowed, and is in neither of the usual copies."""
        places = (each["place"] for each in case.original.calls.values() if "cwd" in each.get("place", ()))
        copied = [Path.cwd(), *(Path(each["cwd"]) for each in places if not Path(each["cwd"]).exists())]
        copied += [Path(config.workspace.directory).absolute()] if config.workspace.directory else []
        is_file = name.startswith("/") and verb != "used"
        return is_file and not (is_declared(name, self.allowed) or any(map(Path(name).is_relative_to, copied)))

    def _contains(self, verb: str, name: str, case: Case, config: Config) -> bool:
        if self._is_outside(verb, name, case, config):
            is_temporary = Path(name).parent in (Path(tempfile.gettempdir()), Path("/tmp"))  # noqa: S108
            is_scratch = is_temporary and is_declared(name, config.record.rules().repeatable)
            return is_scratch or self.has_overlays or (_is_foreign(verb, name) and not self.warning)
        if name.startswith("/"):
            return verb != "used" or is_declared(name, self.allowed)  # a socket's path leads out of the namespace
        if address := _address(name):
            return self.has_namespace or address in self.addresses
        if name.startswith(DRIVER):
            return self.has_overlays or is_declared(name, self.allowed)  # its files may be anywhere
        # A program without a network can still signal other processes.
        return verb == "started" and is_coding_agent([name])


def _is_foreign(verb: str, name: str) -> bool:
    """Whether a use is that of a database in a checkout that this machine does not have."""
    return verb == "opened" and not os.path.lexists(Path(name).parent)


def temporary_directories() -> list[str]:
    """Returns the directories for temporary files, the user's own choice first."""
    return [*map(os.path.realpath, (tempfile.gettempdir(), "/tmp", "/var/tmp", "/dev/shm"))]  # noqa: S108


def files_of(cases: Sequence[Case]) -> list[str]:
    """Returns the files that some tasks are known to have written without a recording, or opened as databases."""
    return sorted(
        {name for case in cases for verb, name in _uses(case) if verb != "used" and name.startswith("/")}
    )


def directories_of(cases: Sequence[Case]) -> list[Path]:
    """Returns the directories that some tasks have made for their bookkeeping. Their test must make them again."""
    ledgers = [case.handoff.calls for case in cases if case.handoff.calls]
    made = {Path(name).resolve() for calls in ledgers for verb, name in calls.outside if verb == Verb.CREATED}
    places = [Path(place).resolve() for calls in ledgers for place in calls.books if place.startswith("/")]
    return [
        path for path in made if made.isdisjoint(path.parents) and any(path in place.parents for place in places)
    ]


def servers_of(cases: Sequence[Case]) -> list[str]:
    """Returns the servers that some tasks have used without a recording, or on which they had effects."""
    calls = (each for case in cases for each in case.original.calls.values() if each.get("effect"))
    targets = {each["target"] for each in calls if "target" in each and not kind_of_target(each["target"])}
    used = {name for case in cases for verb, name in _uses(case) if verb == "used"}
    return sorted(targets | {each for each in used if each.startswith("/") or _address(each)})


def _address(text: str) -> Address | None:
    host, _, port = text.rpartition(":")
    is_valid = (
        host and not host.startswith("/") and port.isascii() and port.isdecimal() and 0 < int(port) < 1 << 16
    )
    return Address(host.strip("[]").lower(), int(port)) if is_valid else None


def _uses(case: Case) -> Iterator[Use]:
    """Yields what a task has used without a recording. An agent also opens a database whose steps are replayed."""
    for verb, name in {**unrecorded_uses(case.handoff.calls, (), is_hooked=True), **case.handoff.coverage.further}:
        if verb != "used its own server at" and not (verb == "created" and Path(name).is_dir()):
            yield _of_database(name) if database_of(name) else (verb, name)
    intents = (each for each in case.original.calls.values() if "target" in each)
    for target, kind in {each["target"]: kind_of_entry(each) for each in intents}.items():
        if database_of(target):
            yield _of_database(target)
        elif kind is StepKind.REDIS:
            yield "used", target


def _of_database(target: str) -> Use:
    place = database_of(target)
    return ("opened", place) if place.startswith("/") else ("used", place.rpartition("/")[0])
