"""The values that an agent makes up for a model call. ``volatile`` has those that are simply left out.

Ids are numbered in their order, so two calls are equal only if one is a one-to-one renaming of the other:

- the id that pairs a tool call with its result, if the request holds that call;
- a *handle*: the id of a job, a sub-agent or a file, which a known tool has returned and the model may use.
  ``bridge.calls.stored.handles`` puts the new ones into a replayed answer.

Times and routing ids are left out. Any other value counts, however random it looks.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping
from typing import Any, Final

from bridge.calls.content.prompts import ID_MEMBERS, OUTPUT_MEMBERS, RESULT_MEMBERS
from bridge.calls.identity import listings
from bridge.calls.identity.volatile import refers_to_stored_items, steady_body
from bridge.calls.services.apis import Api
from bridge.incremental import mapped
from bridge.jsontext import Json, object_at

_FILE: Final = r"/[^\n]{1,4096}?[/-](?P<session>[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12})/"
RESULTS: Final = {
    "Agent|Task|SendMessage": (  # Claude
        r"(?m)^agentId: (?P<agent>a[\da-f]{16}) \(",
        rf"\noutput_file: {_FILE}tasks/",
        r"\nduration_ms: (\d+)</usage>\Z",
    ),
    "Bash": (  # Claude
        rf"\ACommand [^\n]{{1,100}}ID: (?P<job>b\w{{8}})\)?\. Output is being written to: {_FILE}tasks/",
        rf"\A<persisted-output>\n[^\n]{{1,60}} saved to: {_FILE}tool-results/(?P<file>\w{{8,40}})\.txt\n",
    ),
    "exec|wait|exec_command|write_stdin": (  # Codex
        r"\AScript [^\n]{1,60}\nWall time ([\d.]+) seconds\n",
        r'\{"chunk_id":"(\w{6})","wall_time_seconds":([\d.e-]+),(?:"session_id":(?P<job>\d+),)?',
        r"\AChunk ID: .*\nWall time: .*\nProcess running with session ID (?P<job>\d+)\n",
    ),
    "run_shell_command": (  # Gemini CLI
        r"\A(?:<untrusted_context.*>\n)?Command (?:moved to|is running in) background\W+PID: (?P<job>\d+)",
        r"\n(?:Background PIDs: (?P<all>\d+(?:, \d+)*)\n)?Process Group PGID: (?P<id>\d+)\n</untrusted_context>\Z",
        rf"\AOutput too large\. [^\n]{{1,100}} see: {_FILE}(?P<file>\w{{8,200}})\.txt\n",
    ),
}
"""By the names of tools, the patterns in their results. A named group holds handles, and any other is left out."""
PROMPTS: Final = (
    r"\Ax-anthropic-billing-header:((?: \w+=[^\s;]*;)+)\Z",
    r"(?s)\AThe following deferred tools .*?\nToday's date is ([\d-]{10})\.",  # Claude's sub-agents
    r"</tool_uses><duration_ms>(\d+)</duration_ms></usage>\n</task-notification>",
    r"\A<command_sessions>running (?P<jobs>\d+(?:,? ?\d++)*+)",  # Codex
    r"\A<session_context>\nThis is the Gemini CLI\. .*\nToday's date is (.{1,60}) \(formatted according to",
)
"""Patterns like those of ``RESULTS``, for the texts that are no tool's result."""

_BRANCH = re.compile(r"(\bgitStatus:?\sThis is the git status [^\n]*\n+Current branch: )[^\n]*")
_SKILL_LISTS: Final = (
    (
        r'(?<=<available_skills>\\n  <skill>)((?:[^"\\]|\\.)*?)(?=</skill>\\n</available_skills>)',
        r"</skill>\n  <skill>",
    ),
    (r"(?<=agent skill by name \(Available: )([\w', .:-]+)", ", "),
    (r'(?<="enum": \[)("[\w.:-]+"(?:, "[\w.:-]+")*)(?=\], "description": "The name of the skill)', ", "),
)
"""In JSON text: each list, and what separates its items."""
_ROUTING = re.compile(r"(.+-)?(affinity|routing-hint)(-id|-key)?|x-claude-code-.+")
_SESSION = re.compile(r"(.+[-_])?(session|conv|conversation|thread|task|turn|message|user_prompt)[-_]id")
_CONVERSATION: Final = ("system", "messages", "contents", "input", "content", "parts", "tool_calls", "text")
_CALLS: Final = ("functionCall", "function_call", "toolUse")
_ARGUMENTS: Final = ("function", "arguments", "args", "input")
_ITEM_NOTES: Final = "internal_chat_message_metadata_passthrough"  # Codex
WORD_START: Final = r"(?:(?<![A-Za-z\d])|(?<=\\[nt]))"
JOB_COMMAND: Final = r"kill(?: -\w{1,7})?|ps -p"
_LABEL: Final = rf"(?i:pg?id|session.id|{JOB_COMMAND})\W{{1,8}}"


def uses_of(handles: Collection[str]) -> re.Pattern[str]:
    """Returns a pattern whose last group is one of some handles. A number needs a label: it may be an amount."""
    numbers, words = (
        "|".join(re.escape(each) for each in handles if each.isdecimal() is is_number) or "(?!)"
        for is_number in (True, False)
    )
    return re.compile(rf"{WORD_START}(?:{_LABEL}({numbers})|({words}))(?![A-Za-z\d]|\.\d)")


def is_reasoning(part: Json) -> bool:
    """Whether a part holds the model's thoughts. They are signed, and must go back to it unchanged."""
    return part.get("thought") is True or any(each in str(part.get("type")) for each in ("thinking", "reasoning"))


def plain_headers(headers: Mapping[str, str], *, is_stateless: bool) -> dict[str, str]:
    """Returns a model call's headers without routing ids, and for ``apis.is_stateless`` without session ids."""
    return {
        name: value
        for name, value in headers.items()
        if not (_ROUTING.fullmatch(name) or (is_stateless and _SESSION.fullmatch(name)))
    }


def plain_body(body: Any, *, is_stateless: bool) -> tuple[Any, list[str]]:
    """Returns a model call's body without its made-up values, and its handles in order."""
    if not isinstance(body, dict) or refers_to_stored_items(body):
        return body, []
    renaming = _Renaming()
    if "contents" in object_at(body, "request"):  # Gemini Code Assist
        request = _with_sorted_skills(steady_body(Api.GEMINI, body["request"]))
        plain = _without_sessions(body | {"request": renaming.part(request)})
    else:
        body = _with_sorted_skills(body)
        plain = renaming.part(_without_sessions(body) if is_stateless else body)
    return plain, [*renaming.handles]


def without_branch(body: Any) -> Any:
    """Returns a model call's body without the branch that Claude names in its first message.

    The CLI notices a switch only at its next poll, so the name depends on timing. The status and commits do not.
    """
    match body:
        case {"messages": [{"role": "user", "content": [*parts]} as first, *others]}:
            if (content := [*map(_part_without_branch, parts)]) != parts:
                return {**body, "messages": [{**first, "content": content}, *others]}
        case _:
            pass
    return body


def _part_without_branch(part: Any) -> Any:
    text = object_at(part).get("text")
    is_claudes = isinstance(text, str) and text.startswith("<system-reminder>") and "gitStatus" in text
    return part | {"text": _BRANCH.sub(r"\1", part["text"], count=1)} if is_claudes else part


def _with_sorted_skills(body: Json) -> Json:
    """Gemini CLI lists its skills in the order in which it happens to have read their files."""
    if "<available_skills>" not in str(body.get("systemInstruction")):
        return body
    text = json.dumps({name: body[name] for name in ("systemInstruction", "tools") if name in body})
    for pattern, joint in _SKILL_LISTS:
        pieces = re.split(pattern, text)
        pieces[1::2] = [joint.join(sorted(each.split(joint))) for each in pieces[1::2]]
        text = "".join(pieces)
    return {**body, **json.loads(text)}


def _without_sessions(members: Json) -> Json:
    return {
        name: _without_sessions(value) if name in ("metadata", "request") and isinstance(value, dict) else value
        for name, value in members.items()
        if not _SESSION.fullmatch(name) or name.startswith(("previous", "parent"))
    }


class _Renaming:
    """Walks through one request. It follows only the protocols' own members, never those of a tool's data."""

    def __init__(self) -> None:
        self.handles: dict[str, str] = {}  # the placeholder of each handle
        self._calls: dict[str, tuple[str, str]] = {}  # by id, the placeholder and the tool's name

    def part(self, value: Any) -> Any:
        if isinstance(value, list):
            return mapped(value, _Renaming, self.part, self.handles, self._calls)
        if not isinstance(value, dict):
            return self._data(listings.keyed(value) if isinstance(value, str) else value, PROMPTS)
        kind = str(value.get("type"))
        is_whole = kind in ("additional_tools", "agent_message", "tool_search_output")
        dropped = (_ITEM_NOTES, "id") if is_whole else (_ITEM_NOTES,)
        value = {name: each for name, each in value.items() if name not in dropped}
        if is_reasoning(value):
            return value
        if kind in ("tool_use", "function_call", "custom_tool_call") or "arguments" in object_at(
            value, "function"
        ):
            return self._call(value)
        if value.get("role") == "tool" or kind in (
            "tool_result",
            "function_call_output",
            "custom_tool_call_output",
        ):
            return self._result(value)
        for names, change in ((_CALLS, self._call), (RESULT_MEMBERS, self._result)):
            value |= {name: change(value[name]) for name in names if isinstance(value.get(name), dict)}
        return value | {name: self.part(value[name]) for name in _CONVERSATION if name in value}

    def _call(self, call: Json) -> Json:
        call = call | {name: self._arguments(call[name]) for name in _ARGUMENTS if name in call}
        if member := _id_member(call):
            entry = f"\0{len(self._calls)}", str(call.get("name"))
            call[member] = self._calls.setdefault(call[member], entry)[0]
        return call

    def _arguments(self, value: object) -> object:
        if not self.handles or isinstance(value, str):
            return self._data(value, ())
        text = json.dumps(value, sort_keys=True)  # a member's name may be a number's label
        return value if (plain := self._data(text, ())) == text else plain

    def _result(self, result: Json) -> Json:
        tool = str(result.get("name"))
        if (member := _id_member(result)) and result[member] in self._calls:
            placeholder, tool = self._calls[result[member]]
            result = result | {member: placeholder}
        patterns = [each for tools, group in RESULTS.items() if tool in tools.split("|") for each in group]
        return result | {name: self._data(result[name], patterns) for name in OUTPUT_MEMBERS if name in result}

    def _data(self, value: Any, patterns: Collection[str]) -> Any:
        if not (patterns or self.handles):
            return value
        if isinstance(value, dict):
            return {name: self._data(value[name], patterns) for name in sorted(value)}
        if not isinstance(value, str):
            return [self._data(each, patterns) for each in value] if isinstance(value, list) else value
        for pattern in patterns:
            value = re.sub(pattern, self._defined, value)
        present = [each for each in self.handles if each in value]
        return uses_of(present).sub(self._used, value) if present else value

    def _defined(self, found: re.Match[str]) -> str:
        pieces, at = [], found.start()
        for group, (start, end) in enumerate(found.regs):
            if group and start >= 0:
                handles = found[group].replace(",", " ").split() if group in found.re.groupindex.values() else ()
                names = [self.handles.setdefault(each, f"\0{len(self.handles)}\0") for each in handles]
                pieces += [found.string[at:start], "\0", *sorted(names)]
                at = end
        return "".join(pieces) + found.string[at : found.end()]

    def _used(self, found: re.Match[str]) -> str:
        handle = found[1] or found[2]
        return found[0].removesuffix(handle) + self.handles[handle]


def _id_member(value: Json) -> str:
    return next((name for name in ID_MEMBERS if isinstance(value.get(name), str)), "")
