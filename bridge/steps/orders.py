"""Finds the commands that a model's answer orders, and recognizes them inside an agent's wrapper."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Final, NamedTuple

from bridge.calls.content.streams import events_of
from bridge.calls.services.coding_agents import INSERTIONS, name_of
from bridge.jsontext import object_at, objects_in

SHELLS: Final = frozenset({"sh", "bash", "dash", "zsh", "ksh"})

_NAME: Final = r"(?i:\w{0,20}(?:cmd|command|script))s?"
_STRING: Final = r'"(?:[^"\\]|\\.)*+"'
_MEMBER = re.compile(rf'\b{_NAME}"?\s*+:\s*+({_STRING}|\[(?:\s*+{_STRING}\s*+,?)++\s*+\])')
_FILE_NAME: Final = r"(?i:(?:file|notebook|absolute)?_?path)"
_FILE = re.compile(rf'"{_FILE_NAME}"\s*+:\s*+"([^"]++)"')
_NEW_CONTENT = re.compile(r'"(?:content|edits|file_text|new\w{1,10})"\s*+:')
_PATCHED = re.compile(r"\*\*\* (?:(?:Add|Update|Delete) File|Move to): ([^\n\\]++)")
_MCP_TOOL = re.compile(r"(?:\A|\btools\.)(mcp_[\w-]{1,64})")
_SESSION_OPTION = re.compile(r"resume|-r|--(?:continue|resume|restore|session|thread|conversation)[\w-]*(?:=.*)?")
_BLOCK = re.compile(r"```\w{0,30}\n(.*?)```", re.DOTALL)
_COMPUTED = re.compile(r'\btools\W{1,2}exec_command(?!\(\s*\{\s*"?cmd"?\s*:\s*"(?:[^"\\\t]|\\["\\nt])*+"\s*[,}])')
_LITERAL = re.compile(r"""(["'`])((?:(?!\1)[^\\]|\\.)*+)\1""", re.DOTALL)
_CHANGES_DIRECTORY = re.compile(r"\Acd \S+ && ")
_QUOTING = re.compile(r"""\\?<\s*/dev/null|[\s'"\\]""")
_PATH = re.compile(r"""(?<![\w/.~-])/[^\s'";|&<>()]+""")
_INSERTION = re.compile("|".join(INSERTIONS))
_REFUSAL: Final = {"error": "Tool execution denied by policy."}
_WRAPPER_MAX: Final = 500
_STYLE = re.compile(r"\x1b\[[\d;]*m")
_BLANK_LINES = re.compile(rb"\A\s*\n")
_LINES_MAX: Final = 200
_DEPTH: Final = 2


class Orders(NamedTuple):
    """The commands in one answer.

    Attributes:
        calls: those in the arguments of tool calls.
        blocks: the blocks of code in its text, which some agents run, and scripts for Codex with their strings.
        edits: the paths that its calls of an agent's own tools write.
        servers: the MCP tools that it calls.
    """

    calls: Sequence[str] = ()
    blocks: Sequence[str] = ()
    edits: Sequence[str] = ()
    servers: Sequence[str] = ()

    @property
    def has_unknown(self) -> bool:
        """Whether such a script may compute a command."""
        return any(map(_COMPUTED.search, self.blocks))


def orders_in(content_type: str, answer: bytes) -> Orders:
    """Returns the commands in a decoded answer, which may still be arriving."""
    pieces: dict[tuple[object, ...], list[str]] = {}
    for event in events_of(content_type.lower(), answer):
        for place, text in _texts(event, ()):
            pieces.setdefault(place, []).append(text)
    texts, calls = ["".join(each) for each in pieces.values()], list[str]()
    for found in (each for text in texts for each in _MEMBER.findall(text)):
        with suppress(ValueError):
            value = json.loads(found)
            calls += [value] if isinstance(value, str) else [script_of(value) or shlex.join(value), *value[1:2]]
    blocks = [each for text in texts for each in _BLOCK.findall(text)]
    scripts = [*filter(_COMPUTED.search, texts)]
    blocks += scripts + [found[2].replace("\\n", "\n") for each in scripts for found in _LITERAL.finditer(each)]
    edits = [each for text in texts if _NEW_CONTENT.search(text) for each in _FILE.findall(text)]
    edits += [each for text in texts for each in _PATCHED.findall(text)]
    servers = [each for text in texts for each in _MCP_TOOL.findall(text)]
    kinds = calls, blocks, edits, servers
    return Orders(*([*{text.strip(): None for text in each if text.strip()}] for each in kinds))


def _texts(value: object, place: tuple[object, ...]) -> Iterator[tuple[tuple[object, ...], str]]:
    """Yields the texts in an event, each with a place that is the same for all pieces of one text."""
    if isinstance(value, dict):
        place += tuple(str(each) for name, each in value.items() if name.lower().endswith("index"))
        if any(re.fullmatch(_FILE_NAME, name) for name in value):
            yield (object(),), json.dumps(value, ensure_ascii=False)
        for name, each in value.items():
            if re.fullmatch(_NAME, name):
                yield (object(),), json.dumps({name: each})
            elif name not in ("tools", "instructions"):  # Responses repeats them
                yield from _texts(each, (*place, name))
    elif isinstance(value, list):
        for each in value:
            yield from _texts(each, place)
    elif isinstance(value, str):
        yield place, value


def script_of(arguments: Sequence[str]) -> str:
    """Returns the script that a shell is given with ``-c``, or ""."""
    if not arguments or name_of(arguments[0]).lstrip("-") not in SHELLS:
        return ""
    at = next((at for at, each in enumerate(arguments) if re.fullmatch(r"-[a-zA-Z]*c[a-zA-Z]*", each)), None)
    return "" if at is None else next((each for each in arguments[at + 1 :] if not each.startswith("-")), "")


def names_session(arguments: Sequence[str]) -> bool:
    """Returns whether a coding agent's command line may choose a saved session. Codex's ``-c`` sets a value."""
    pairs = pairwise([*arguments, ""])
    return any(_SESSION_OPTION.fullmatch(word) or (word == "-c" and "=" not in value) for word, value in pairs)


def ordered(arguments: Sequence[str], commands: Collection[str]) -> str:
    """Returns the longest of some commands that a command line carries out, or "".

    It is the whole script, a word of it that is evaluated, or a statement in a short wrapper.
    """
    script = script_of(arguments) or shlex.join(arguments)
    found = _ordered(script, commands)
    if _INSERTION.search(script):
        return max(found, _ordered(_INSERTION.sub("", script), commands), key=len)
    return found


def _ordered(script: str, commands: Collection[str]) -> str:
    words = {_squeezed(each) for each in (script, *_evaluated(script, _DEPTH))}
    for command in sorted(commands, key=len, reverse=True):
        if words & {_squeezed(command), _squeezed(_CHANGES_DIRECTORY.sub("", command))}:
            return command
        statement = rf"(?:\A|[;&{{(\n])\s*{re.escape(command)}\s*(?:\Z|[;&}})\n])"
        if command in script and len(script) <= len(command) + _WRAPPER_MAX and re.search(statement, script):
            return command
    return ""


def _evaluated(script: str, depth: int) -> Iterator[str]:
    with suppress(ValueError):
        words = shlex.split(script) if depth else []
        for before, word in pairwise(words):
            if before == "eval" or re.fullmatch(r"-[a-z]*c", before):
                yield from (word, *_evaluated(word, depth - 1))


def _squeezed(text: str) -> str:
    """Returns a text without what an agent changes when it quotes a command and closes its input."""
    return _QUOTING.sub("", text)


def wrapper_paths(script: str, command: str) -> list[str]:
    """Returns the absolute paths that an agent has added to a command, such as a file for its last directory."""
    return [*dict.fromkeys(each for each in _PATH.findall(script) if each not in command)]


def is_quoted_in(command: str, prompt: object) -> bool:
    """Returns whether a parsed request to a model repeats a command, and so has its result.

    A tool call that Gemini CLI has refused to carry out does not count.
    """
    contents = objects_in((object_at(prompt, "request") or object_at(prompt)).get("contents"))
    parts = [part for each in contents for part in objects_in(each.get("parts"))]
    results = (object_at(each, "functionResponse") for each in parts)
    if refused := [each["id"] for each in results if each.get("id") and each.get("response") == _REFUSAL]:
        prompt = [call for each in parts if (call := object_at(each, "functionCall")).get("id") not in refused]
    wanted, text = (_squeezed(json.dumps(each, ensure_ascii=False)) for each in (command, prompt))
    return wanted in text


def quoted_length(output: bytes, prompt: object) -> int:
    """Returns the length of a command's output up to the last of its final lines that a prompt has."""
    text, size = _squeezed(json.dumps(prompt, ensure_ascii=False)) if output else "", len(output)
    for line in output.splitlines(keepends=True)[: -_LINES_MAX - 1 : -1]:
        words = max(_STYLE.split(line.decode(errors="replace").strip()), key=len)
        if words and _squeezed(json.dumps(words, ensure_ascii=False)) in text:
            return len(output) - len(_BLANK_LINES.sub(b"", output[size:]))
        size -= len(line)
    return 0
