"""A program that the agent starts: its arguments, directory and input, and then its output and status.

A command begins as repeatable, because a re-run restores the workspace. Before it uses anything else, such as a
connection, it becomes an effect (``inputs.Escalating``). Its recorded calls are steps inside it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from enum import Enum, auto
from fnmatch import fnmatchcase
from typing import Final, NamedTuple

from bridge.admission import CACHES, UNNOTICED
from bridge.calls.identity import keys
from bridge.calls.identity.credentials import secrets_of, without_secrets
from bridge.calls.identity.fresh import Fresh
from bridge.calls.identity.keys import COMMANDS, Call, CallContext, Effect
from bridge.calls.stored.commands import Result
from bridge.calls.stored.ledger import content_members
from bridge.jsontext import Json
from bridge.step_kinds import StepKind
from bridge.steps.kinds import http
from bridge.workspace.tree import Exclusions, escaped

IS_TOOL = True

CONTENT_TYPE: Final = "application/vnd.dhp.command"
PROCESSES: Final = ""
"""Stands for a command's background processes among the paths that it has left."""

_LABEL_MAX: Final = 80

describe, outcome = http.describe, http.outcome


class Identity(NamedTuple):
    """What tells a command from others.

    Attributes:
        text: for people, and for declarations.
        words: its arguments, or only the text that the model has ordered.
        directory: from the workspace, if it is inside.
        input_file: the digest of a file that is its input. Input from a pipe is compared with ``Result.input``.
        changed: the digest of the variables that the agent has set for it.
    """

    text: str
    words: Sequence[str]
    directory: str
    input_file: str = ""
    changed: str = ""


def identify(identity: Identity, env: Mapping[str, str], fresh: str, context: CallContext, *, shown: bool) -> Call:
    """Identifies a command.

    Args:
        identity: see ``Identity``.
        env: its variables. Those that look secret are kept out of the journal, as a request's headers are.
        fresh: the hook's report of the ids in its arguments.
        context: has the keys for digests.
        shown: its text may be stored. Otherwise the label has only its first word.
    """
    settings = {"x-api-key": identity.changed} if identity.changed else {}  # they count as its credentials
    call = keys.describe_local(StepKind.COMMAND, COMMANDS, "POST /", body_of(identity), settings, context)
    secrets = secrets_of("", {name: value for name, value in env.items() if not value.startswith("/")}, None)
    text = without_secrets(identity.text.encode(errors="replace"), secrets).decode(errors="replace").split()
    label = f"RUN {' '.join(text if shown else text[:1])[:_LABEL_MAX]}"
    reported = Fresh.parse(fresh)
    values = Fresh(reported.ids, secrets=[each.decode() for each in secrets], server_ids=reported.server_ids)
    return replace(call, label=label, effect=Effect.REPEATABLE, fresh=values)


def body_of(identity: Identity) -> bytes:
    """Returns a command's request."""
    members = {"command": [*map(escaped, identity.words)], "directory": escaped(identity.directory)}
    return json.dumps(members | ({"input": identity.input_file} if identity.input_file else {})).encode()


def is_declared(text: str, patterns: Sequence[str]) -> bool:
    """Returns whether one of ``record.repeatable`` names a command, as ``@commands#TEXT`` or ``@commands``."""
    shown = " ".join(text.split()).rstrip("/")  # a label has single spaces, and a declaration no final slash
    names = (COMMANDS, f"{COMMANDS}#{text}", f"{COMMANDS}#{shown}")
    return any(fnmatchcase(name, each) for each in patterns for name in names)


def places(root: str, exclusions: Exclusions | None, temporary: Collection[str], named: Sequence[str]) -> Json:
    """Returns what the observer needs to judge a write.

    Args:
        root: the workspace, or else the command's directory.
        exclusions: the workspace's, or None without one.
        temporary: the directories for temporary files.
        named: the paths that the agent has added to the command.
    """
    excluded = exclusions.expressions if exclusions else ()
    found = {"root": root, "saves": exclusions is not None, "excluded": excluded, "temporary": [*temporary]}
    return found | {"named": named, "ignored": _below(root, UNNOTICED), "caches": _below(root, CACHES)}


def _below(root: str, expression: str) -> str:
    """Returns an expression for paths in which the name of a directory above the root has no meaning."""
    tops = (root[:end] for end in range(1, len(root) + 1) if root[end : end + 1] in ("", "/"))
    if (top := next((each for each in tops if re.fullmatch(expression, each)), None)) is None:
        return expression
    return rf"{re.escape(top)}(?:{expression})|(?!{re.escape(top)}(?:/|\Z))(?:{expression})"


def render(call: Call, result: object) -> Json:  # noqa: ARG001
    """See ``KindRules.render``. The command has succeeded, and the operator's text is its output."""
    text = "" if result is None else result if isinstance(result, str) else json.dumps(result)
    output = text.encode(errors="replace")
    return given(Result(chunks=[[1, len(output)]]), output)


def given(result: Result, output: bytes) -> Json:
    """Returns the answer of a command that does not run, on an operator's word: only its status and its output."""
    body = Result(result.status, result.chunks, saved=True).body(output)
    return {"status": 200, "headers": [["content-type", CONTENT_TYPE]], **content_members(body), "given": True}


class Situation(NamedTuple):
    """The run and its machine when a command has matched a recording.

    Attributes:
        sends: see ``Policy.sends``.
        has_other_files: the run has left its recordings, and its files are not known to be as they were.
        missing: the paths in ``Result.left`` that are not as the earlier run last saw them.
        needs_server: the command, or one that it has used, had processes until that run was lost.
        is_late: those processes wrote output after the command's end, which the agent may have read.
        host: this machine.
        writes_again: there is no workspace, and the re-run will write files that the earlier run has written.
        has_some_files: a file in ``Result.left`` is not among the ``missing``.
    """

    sends: bool = True
    has_other_files: bool = False
    missing: Sequence[str] = ()
    needs_server: bool = False
    is_late: bool = False
    host: str = ""
    writes_again: bool = False
    has_some_files: bool = False


class Reuse(Enum):
    """What to do with a command's recording."""

    REPLAY = auto()
    RESTORE = auto()  # run it for the files that it leaves, and then replay it
    DISCARD = auto()  # run it again, or ask for a review if it is an effect


def reuse(result: Result, now: Situation) -> tuple[Reuse, str]:
    """Returns what to do with a recording, and why it cannot simply be replayed."""
    # The files that are not listed are still on their machine, unless the re-run writes over them.
    lacks_files = bool(now.missing) or (result.has_more and not result.saved and now.writes_again)
    would_write_twice = not result.saved and (now.has_some_files or now.writes_again)
    lacks = f"it has left {now.missing[0] if now.missing else 'files'}, which no snapshot has"
    if not now.sends:
        must_run = lacks_files and not (
            result.saved or result.is_outside or result.is_running or now.has_some_files
        )
        return (Reuse.RESTORE, lacks) if must_run else (Reuse.REPLAY, "")
    obstacles = {
        "the re-run differs from the earlier run, and so may its files": now.has_other_files,
        "it has left or used a background process, which is gone": now.needs_server,
        "its background processes wrote output that is not recorded": now.is_late,
        "it was not observed, and may have left files on another machine": result.host not in ("", now.host),
        # ``rm -f out`` has done nothing the first time.
        "the files are not restored, so it may have more to do now": now.writes_again and not result.is_outside,
        lacks: lacks_files and (result.is_outside or would_write_twice),
    }
    if reason := next((text for text, holds in obstacles.items() if holds), ""):
        return Reuse.DISCARD, reason
    return (Reuse.RESTORE, lacks) if lacks_files else (Reuse.REPLAY, "")
