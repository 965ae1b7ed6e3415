"""The gate: decides whether something that an agent uses is a step, is unrecorded, or is exempt.

Hooks, the proxy and the system check only report facts. A use is unrecorded unless one of ``RULES`` exempts it.
The answer is journalled, and ``bridge.protection`` derives the verdict and recovery from it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Sequence
from enum import Enum, StrEnum, auto
from fnmatch import fnmatchcase
from typing import Final, NamedTuple

from bridge.calls.services.coding_agents import is_published
from bridge.step_kinds import database_of


class Verb(StrEnum):
    """What an agent does to a target. The values are journalled, and shown after "the agent"."""

    WROTE = "wrote"
    APPENDED = "appended to"
    CREATED = "created"  # a directory
    STARTED = "started"  # a program
    USED = "used"  # an address, a database or a native library
    OWN_SERVER = "used its own server at"
    SENT = "sent"  # a request that the proxy has read


FILE_VERBS: Final = (Verb.WROTE, Verb.APPENDED, Verb.CREATED)


class Fact(StrEnum):
    """What is known of a use. ``HOOK_FACTS`` come from a hook, and the others from the sidecar."""

    TEMPORARY = auto()  # the process has made the path with mkstemp or mkdtemp, in the directory for that
    SCRATCH = auto()  # likewise, in another directory
    OUTPUT = auto()  # the run removes a temporary file that it had told a command to create
    LOCK = auto()  # an empty *.lock file is opened without truncation, or removed afterwards
    ENSURED = auto()  # a directory is created by a call that would also succeed if it were there
    STORE = auto()  # the code is inside a session store or a driver that an adapter protects
    LIBRARY = auto()  # the nearest caller outside the standard library is an installed package
    CACHE_SETUP = auto()  # a library stores its cache's settings, as it does once in each process
    NO_RUN = auto()  # the code works for no known run
    STEP = auto()  # the use is a step, or happens inside one
    SAVED = auto()  # the workspace's snapshots have the file
    LEFT_OPEN = auto()  # the agent keeps such a file open after its turn, so no restore can undo a replay's write
    PUBLISHED = auto()  # the program is a known coding agent by its package, and not just by its name
    NEW_SESSION = auto()  # such an agent works in the workspace, and a replay would give it a new session
    UNORDERED = auto()  # such an agent starts the program, and its model has not ordered that
    ENGINE = auto()  # the program calls a model with tools, and may outlive the turn with its conversation
    OWN_EFFECT = auto()  # the command calls a model, and has had an effect outside the steps inside it
    FOLLOWED = auto()  # the caller's own process serves the request, and the handler works for the same run
    SEEN = auto()  # only the system shows the use
    TEXT = auto()  # the file ends in text
    DURING_STEP = auto()  # a recorded function was running when the system showed the use
    UNCOUNTED = auto()  # the file has changed, but the agent's I/O counters do not account for that
    NO_EFFECT = auto()  # the request is a model call or a read
    PROTOCOL = auto()  # the request is a handshake, a request for a token, or telemetry
    REPEATABLE = auto()  # a command makes the use, and that command or the address is declared repeatable
    NO_WORKSPACE = auto()  # a command writes the file, no workspace saves it, and repeats are allowed
    LEFT_RUNNING = auto()  # the command is an effect, and has left or used a background process
    UNOBSERVED = auto()  # nothing shows which files the command writes, and no workspace saves them


HOOK_FACTS: Final = frozenset(
    {
        Fact.TEMPORARY,
        Fact.SCRATCH,
        Fact.OUTPUT,
        Fact.LOCK,
        Fact.ENSURED,
        Fact.STORE,
        Fact.LIBRARY,
        Fact.CACHE_SETUP,
    }
)


class Use(NamedTuple):
    """One thing that an agent does outside its memory.

    Attributes:
        target: a path, a program's name, an address or a request's label.
        callers: innermost first, the standard library's functions and then the packages that it happens in.
    """

    verb: str
    target: str
    facts: Collection[Fact] = ()
    callers: Sequence[str] = ()

    def having(self, *facts: Fact) -> Use:
        """Returns the use with more facts."""
        return self._replace(facts=(*self.facts, *facts))


class Policy(NamedTuple):
    """The options and the places that the rules depend on.

    Attributes:
        repeatable: the items of ``record.repeatable``.
        home, directory: the agent's home and working directory.
        asks_review: the task runs under ``--unrecorded review``.
    """

    repeatable: Sequence[str] = ()
    home: str = ""
    directory: str = ""
    asks_review: bool = False


class Basis(StrEnum):
    """Why an exemption holds."""

    PROVED = auto()
    DECLARED = auto()
    ASSUMED = auto()


class Exempt(NamedTuple):
    """A rule under which a re-run may repeat a use without a notice or a review.

    Attributes:
        cost: what a kill costs all the same, or "". A task with such a use is not called protected.
        keeps_state: the agent may keep a question or a conversation there.
        ignores_target: the answer holds for any target with the same facts and callers.
    """

    name: str
    basis: Basis
    applies: Callable[[Use, Policy], object]
    cost: str = ""
    keeps_state: bool = False
    ignores_target: bool = False


class Admitted(Enum):
    """The answers other than an exemption."""

    STEP = auto()
    UNRECORDED = auto()


FORGETS: Final = "its turns cannot be replayed, so a restarted agent forgets the conversation"
_SENT_AGAIN: Final = "its task was not known, so a re-run sends it again, and its turn cannot be replayed"
_NEEDS_REVIEW: Final = "its background process ends with the agent, so a re-run may need a review"
_UNOBSERVED: Final = "they are not observed, so without --workspace a re-run may need a review of each"
_ONLY_WHOLE: Final = "it calls a model and has effects that are not recorded, so its death needs a review"

DEVICES: Final = (
    r"/dev/(?:null|zero|full|u?random|tty|ptmx|pts/\d+|std(?:in|out|err)|log)|/proc/\d+/.*"
    r"|/dev/shm/(?:sem\.|psm_).*|.*/GMfifo\d+"  # of Python's multiprocessing, and of make
    r"|.*/hsperfdata_[^/]+/\d+"  # the counters that a JVM shows to its tools
    r"|(?:/var)?/run/(?:nscd|systemd/(?:resolve|userdb|journal))/.*"
)
"""The paths that keep nothing: devices, name lookups and the system's log."""
UNNOTICED: Final = (
    rf"{DEVICES}|.*/(?:__pycache__|\.\w+_cache|pytest-of-[^/]+|node-compile-cache|\.npm/_logs)(?:/.*)?"
)
"""The paths whose use changes nothing that a later command needs: devices, logs and pure caches."""
CACHES: Final = (
    r".*/(?:\.cache|\.vite(?:-temp)?|\.npm|Library/Caches|\.cargo/registry|go/pkg/mod|\.m2/repository"
    r"|data-gym-cache)(?:/.*)?"  # tiktoken's
)
"""A command may write to these paths again without harm. A later one may need what it has put there."""
UNSEARCHED_NAMES: Final = re.compile(
    r"\.git|\.?venv|node_modules|(site|dist)-packages|\.?dhp-sidecar|__pycache__|\.(\w+_)?cache"
)
UNSEARCHED_ROOTS: Final = re.compile(r"/(bin|boot|dev(?!/shm/)|etc|lib\w*|proc|run|sbin|sys|usr(?!/src))(/.*)?")
"""The system check does not search these directories for changed files."""

_IMPORTS: Final = ("importlib._bootstrap_external.", "_frozen_importlib_external.")
_PROBES: Final = ("platform.", "ctypes.util.", "uuid.")
_LOGGERS: Final = frozenset({"loguru", "structlog", "winston", "pino", "log4js", "bunyan"})
_LOG_NAME: Final = re.compile(
    r".*/(?:(?!\d+\.)[^/]+\.log(?:[.-][\d._-]+)?|LOG|logs?/[^/]+(?<!\.csv)(?<!\.tsv)(?<!\.db))"
)
"""LevelDB and RocksDB keep their data in files such as 000003.log."""
_CACHE: Final = re.compile(rf"{CACHES}|.*/(?:__pycache__|\.\w+_cache|node-compile-cache)(?:/.*)?")
_TSX: Final = re.compile(r".*/tsx-(?:cache-)?\d+(?:/\d+(?:\.pipe|-[^/]+))?")
"""The directories of tsx, with the pipe on which it tells its parent of each import, and the compiled modules."""
_TELEMETRY_PORTS: Final = (":4317", ":4318", ":6831", ":8125", ":8126")
"""The default ports of OTLP, Jaeger, StatsD and Datadog."""


def is_cache_database(target: str) -> bool:
    """Returns whether a commit may be repeated unasked. DSPy stores each answer under its request's digest."""
    return "/.dspy_cache/" in target


def is_declared(name: str, repeatable: Sequence[str]) -> bool:
    """Returns whether ``record.repeatable`` lists an address, its host, a database, a path or a parent."""
    names = (name.lower(), database_of(name).lower(), name.rpartition(":")[0].lower())
    globs = (glob.lower() for each in repeatable for glob in (each, f"{each}/*"))
    return any(fnmatchcase(each, glob) for glob in globs for each in names if each)


def _settings_directory(path: str, home: str) -> str:
    """Returns the hidden directory in a home that holds a file, or "". Programs keep their own state there."""
    start = f"{home.rstrip('/')}/"
    top, *rest = path.removeprefix(start).split("/")
    depth = {".cache": 1, ".config": 1, ".local": 2}.get(top, 0)
    is_inside = path.startswith(start) and top.startswith(".") and len(rest) > depth
    return start + "/".join([top, *rest[:depth]]) if is_inside else ""


def has_log_name(path: str) -> bool:
    """Returns whether a file is named like a log."""
    return bool(_LOG_NAME.fullmatch(f"/{path}"))


def _has(*facts: Fact) -> Callable[[Use, Policy], bool]:
    return lambda use, _: all(each in use.facts for each in facts)


def _is_called_by(use: Use, *functions: str) -> bool:
    return any(each.startswith(functions) for each in use.callers)


def _own_path(use: Use, policy: Policy) -> str:
    """Returns a file's path without the agent's directory or home, whose names say nothing about the file."""
    if use.verb not in FILE_VERBS:
        return ""
    roots = [each for each in (policy.directory, policy.home) if use.target.startswith(f"{each}/")]
    return use.target.removeprefix(max(roots, key=len, default=""))


def _is_standard_cleanup(use: Use, _: Policy) -> bool:
    """``tempfile`` probes its directory. ``rmtree`` removes the files of a tree that has been judged whole."""
    return _is_called_by(use, "tempfile.", "shutil._rmtree") and Fact.SCRATCH not in use.facts


def _is_log(use: Use, policy: Policy) -> object:
    if not (path := _own_path(use, policy)):
        return False
    if _is_called_by(use, "logging.") or not _LOGGERS.isdisjoint(use.callers):
        return True
    if use.verb == Verb.CREATED:
        return path.endswith(("/log", "/logs"))
    is_appended_by_library = use.verb == Verb.APPENDED and Fact.LIBRARY in use.facts
    return (is_appended_by_library or Fact.TEXT in use.facts) and has_log_name(path)


def _is_in_cache(use: Use, policy: Policy) -> object:
    return _CACHE.fullmatch(_own_path(use, policy))


def _is_librarys_cache(use: Use, policy: Policy) -> object:
    is_librarys = Fact.LIBRARY in use.facts or Fact.SEEN in use.facts
    return (is_librarys or use.verb == Verb.CREATED) and _is_in_cache(use, policy)


def _writes_hidden_in_home(use: Use, policy: Policy) -> bool:
    """Whether a use writes in a hidden directory of the home, other than one that the agent works in."""
    hidden = _settings_directory(use.target, policy.home)
    return use.verb == Verb.WROTE and bool(hidden) and not f"{policy.directory}/".startswith(f"{hidden}/")


def _is_agents_cache(use: Use, policy: Policy) -> object:
    return _writes_hidden_in_home(use, policy) and _is_in_cache(use, policy)


def _is_named_after_caller(use: Use, policy: Policy) -> bool:
    """Whether a hidden path has the name of a package that writes it, as ``~/.gemini`` has."""
    hidden = _own_path(use, policy).lower().partition("/.")[2]
    packages = " ".join(each for each in use.callers if "." not in each).lower()
    return not set(re.findall(r"[a-z\d]{4,}", hidden)).isdisjoint(re.findall(r"[a-z\d]+", packages))


def _is_setting(use: Use, policy: Policy) -> bool:
    if not _writes_hidden_in_home(use, policy):
        return False
    is_trusted = Fact.LIBRARY in use.facts and not policy.asks_review
    return is_trusted or _is_named_after_caller(use, policy)


def _is_by_coding_agent(use: Use) -> bool:
    return any(is_published(f"/{each}/") for each in use.callers)


def may_hold_question(use: Use, policy: Policy) -> bool:
    """Returns whether a write may store an open question. A coding agent resumes a session only when told to."""
    is_own = _is_by_coding_agent(use) and _is_setting(use, policy) and _is_named_after_caller(use, policy)
    return use.verb == Verb.WROTE and not is_own


def _is_housekeeping(use: Use, policy: Policy) -> bool:
    if Fact.UNORDERED in use.facts:
        return True
    is_coding_agents = use.verb == Verb.STARTED and _is_by_coding_agent(use)
    return Fact.NO_RUN in use.facts and (is_coding_agents or _is_named_after_caller(use, policy))


def _is_telemetry(use: Use, _: Policy) -> bool:
    return use.verb == Verb.USED and Fact.NO_RUN in use.facts and use.target.endswith(_TELEMETRY_PORTS)


_PROVED, _ASSUMED = Basis.PROVED, Basis.ASSUMED
DECLARED: Final = Exempt(
    "declared", Basis.DECLARED, lambda use, policy: is_declared(use.target, policy.repeatable)
)
REPLAYED_AGENT: Final = Exempt(
    "replayed-agent", _ASSUMED, _has(Fact.PUBLISHED, Fact.NEW_SESSION), keeps_state=True
)
UNOBSERVED_COMMAND: Final = Exempt("unobserved-command", _PROVED, _has(Fact.UNOBSERVED), _UNOBSERVED)
RULES: Final = (
    Exempt("device", _PROVED, lambda use, _: re.fullmatch(DEVICES, use.target)),
    Exempt("bytecode", _PROVED, lambda use, _: _is_called_by(use, *_IMPORTS), ignores_target=True),
    Exempt("temporary", _PROVED, _has(Fact.TEMPORARY)),
    Exempt("cleanup", _PROVED, _is_standard_cleanup, ignores_target=True),
    Exempt("command-output", _PROVED, _has(Fact.OUTPUT)),
    Exempt("system-probe", _PROVED, lambda use, _: _is_called_by(use, *_PROBES), ignores_target=True),
    Exempt("store", _PROVED, _has(Fact.STORE)),
    Exempt("workspace", _PROVED, _has(Fact.SAVED)),
    Exempt("own-handler", _PROVED, _has(Fact.FOLLOWED)),
    Exempt("left-open", _PROVED, _has(Fact.LEFT_OPEN), FORGETS, keeps_state=True),
    Exempt("lost-run", _PROVED, _has(Fact.NO_EFFECT), _SENT_AGAIN),
    Exempt("background-process", _PROVED, _has(Fact.LEFT_RUNNING), _NEEDS_REVIEW),
    UNOBSERVED_COMMAND,
    Exempt("whole-child", _PROVED, _has(Fact.OWN_EFFECT), _ONLY_WHOLE),
    Exempt("protocol", _ASSUMED, _has(Fact.PROTOCOL)),
    Exempt("declared-command", Basis.DECLARED, _has(Fact.REPEATABLE)),
    DECLARED,
    Exempt("command-file", _ASSUMED, _has(Fact.NO_WORKSPACE)),
    Exempt("scratch", _ASSUMED, lambda use, policy: Fact.SCRATCH in use.facts and not policy.asks_review),
    Exempt("lock", _ASSUMED, _has(Fact.LOCK)),
    Exempt("log", _ASSUMED, _is_log),
    Exempt("cache", _ASSUMED, _is_librarys_cache),
    Exempt("cache-setup", _ASSUMED, _has(Fact.CACHE_SETUP)),
    Exempt("compiler", _ASSUMED, lambda use, _: _TSX.fullmatch(use.target)),
    Exempt("telemetry", _ASSUMED, _is_telemetry),
    Exempt("housekeeping", _ASSUMED, _is_housekeeping),
    Exempt("during-step", _ASSUMED, _has(Fact.DURING_STEP)),
    Exempt("other-writer", _ASSUMED, _has(Fact.UNCOUNTED)),
    Exempt("own-cache", _ASSUMED, _is_agents_cache, keeps_state=True),
    Exempt("ensured-directory", _ASSUMED, _has(Fact.ENSURED), keeps_state=True),
    Exempt("settings", _ASSUMED, _is_setting, FORGETS, keeps_state=True),
    Exempt("directory", _ASSUMED, lambda use, _: use.verb == Verb.CREATED, FORGETS, keeps_state=True),
    Exempt("own-server", _ASSUMED, lambda use, _: use.verb == Verb.OWN_SERVER, FORGETS, keeps_state=True),
    REPLAYED_AGENT,
    Exempt("engine", _ASSUMED, _has(Fact.ENGINE), FORGETS, keeps_state=True),
    Exempt("coding-agent", _ASSUMED, _has(Fact.PUBLISHED), FORGETS, keeps_state=True),
)
"""The first that applies counts. Their names are journalled, so none may change."""
_BY_NAME: Final = {each.name: each for each in RULES}


def admit(use: Use, policy: Policy) -> Admitted | Exempt:
    """Judges a use."""
    rule = next((each for each in RULES if each.applies(use, policy)), None)
    if Fact.STEP in use.facts and (
        rule is None or rule.keeps_state or (rule is DECLARED and use.verb == Verb.STARTED)
    ):
        return Admitted.STEP
    return rule or Admitted.UNRECORDED


def may_act_later(use: Use, answer: Admitted | Exempt) -> bool:
    """Returns whether a use may set other work going, which the agent may then wait for."""
    is_declared_work = answer is DECLARED and use.verb not in FILE_VERBS
    return answer is Admitted.UNRECORDED or is_declared_work or use.verb == Verb.OWN_SERVER


def as_journalled(rule: str) -> Admitted | Exempt:
    """Returns the gate's answer for the rule that a use's entry names.

    An empty name means that the use is unrecorded. An unknown name, from a later release, exempts nothing.
    """
    return _BY_NAME.get(rule, Admitted.UNRECORDED)
