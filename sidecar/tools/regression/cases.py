"""Reads the tasks of a test, from an export or from the store."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from bridge.a2a.cards.source import split
from bridge.a2a.protocol.dialect import ENDS_STREAM, context_id_of
from bridge.a2a.turns.repeats import TaskRecord
from bridge.a2a.turns.shared_history import PREFIX, Served
from bridge.entries import DispatchedBody, parse_entry
from bridge.forks.copies import Original
from bridge.journal import Entry, Kind
from bridge.jsontext import Json, parse_stored
from bridge.lifecycle.envelope import beginning_known
from bridge.lifecycle.erasure import is_erased
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import FINAL, State
from bridge.lifecycle.work import is_worker_journal
from sidecar.base.config import Config
from sidecar.base.errors import ConfigError
from sidecar.ops.inspect import JournalReader, read_journal, resolve
from sidecar.ops.readonly import open_journals
from sidecar.ops.verify import export_lines, read_export, verify
from sidecar.recorder.proxy.http.mcp_lists import lists_key
from sidecar.runtime.agent_state.cards import group_card_key
from sidecar.runtime.agent_state.lookups import has_ended
from sidecar.runtime.journals.views import task_identity

_ENDED = (*FINAL, State.SUSPENDED)
_EXPORT_HINT = "write it with dhp-sidecar export --for-test TASK > FILE"
FOR_TEST: Final = "for_test"
"""Its member of ``dispatched``: ``background``, ``declared``, ``in_kubernetes``, ``seed``, ``card``, ``lists``."""
DECLARATIONS: Final = ("masks", "except_hosts", "repeatable", "effects", "idempotent", "commands", "functions")
"""The options under ``record`` that a test shares with the task's sidecar."""


@dataclass
class Case:
    """An exported task.

    Attributes:
        difference: a heading and the lines of a diff; empty if the test has passed, and None until it has run.
        calls: the number of calls that matched.
        is_background: it is of another conversation, and runs only because the agent remembers it.
        lists: see ``mcp_lists``.
        card: see ``card_path``.
    """

    entries: Sequence[Entry]
    handoff: Handoff
    original: Original
    difference: list[str] | None = None
    calls: int = 0
    is_background: bool = False
    lists: Json = field(default_factory=dict)
    card: str = ""

    @property
    def context(self) -> str:
        """Its public context id, or "". One that only a reply has named counts if a replay opens it again."""
        context = task_identity(self.handoff, self.entries)[1]
        reply = next((each.body for each in self.entries if each.kind is Kind.REPLY), None)
        if context or reply is None:
            return context
        record = TaskRecord(self.handoff.task_id, context_id_of(parse_stored(reply).get("event") or {}))
        for each in self.entries:
            record.apply(each)
        return record.opened_context


def cases_of(source: str, config: Config) -> list[Case]:
    """Returns the tasks of an export, or a stored task after the earlier ones that its agent remembered.

    Raises:
        ConfigError: they cannot be a test.
    """
    if os.path.lexists(source) or re.search(r"/|\.jsonl?\Z", source):
        return _cases(source, _read(Path(source)))
    with open_journals(config.store.url) as reader:
        journals, background = with_earlier(reader, task := resolve(reader, source))
        lists, cases = mcp_lists(reader, task, journals[task]), _cases(source, journals)
        card = card_path(reader, journals[task][0])
    return [
        replace(each, is_background=each.handoff.task_id in background, lists=lists, card=card) for each in cases
    ]


def card_path(reader: JournalReader, dispatched: Entry) -> str:
    """Returns the path of the card of a task's agent, or "" if none is stored."""
    card = reader.value(group_card_key(parse_entry(dispatched, DispatchedBody).get("group", "")))
    return split(parse_stored(card.encode()))[1].path if card else ""


def mcp_lists(reader: JournalReader, task: str, entries: Sequence[Entry]) -> Json:
    """Returns the lists that a task's agent got from MCP servers outside its tasks."""
    endpoint = Handoff.fold(task, entries).binding.endpoint
    return parse_stored((reader.value(lists_key(endpoint)) or "{}").encode())


def with_earlier(reader: JournalReader, task: str) -> tuple[dict[str, Sequence[Entry]], set[str]]:
    """Returns a task's journal after those of its caller's tasks that the agent remembered, unless erased.

    It also returns which of them are of other conversations.
    """
    own, names = read_journal(reader, task), reader.earlier_in_context(task)
    others = {*_served_before(reader, task)} - {*names}
    earlier = {
        name: entries
        for name in (*names, *others - {task})
        if (entries := read_journal(reader, name))[0].at < own[0].at and not is_erased(entries)
        if not (handoff := Handoff.fold(name, entries)).fork and handoff.state in _ENDED
    }
    return dict(sorted(earlier.items(), key=lambda each: each[1][0].at)) | {task: own}, others - {task}


def _served_before(reader: JournalReader, task: str) -> list[str]:
    """Returns the earlier tasks in a history that all conversations share, if a sidecar could replay them."""
    for name in sorted(reader.value_names(PREFIX), reverse=True):
        if task in (served := Served.parse(reader.value(PREFIX + name) or "")).tasks:
            tasks, _ = served.split(task, "")
            views = [reader.view(each) for each in (task, *tasks)]
            callers = {each and (each.tenant, each.principal) for each in views}
            ended = [
                each.task_id for each in views if each and (each.task_state in ENDS_STREAM or has_ended(each))
            ]
            return [] if served.obstacle(tasks, ()) or len(callers) > 1 else ended
    return []


def _read(file: Path) -> Mapping[str, Sequence[Entry]]:
    hint = _EXPORT_HINT
    try:
        with file.open("rb") as stream:
            export = read_export(export_lines(stream))
    except OSError as error:
        raise ConfigError(f"{file} cannot be read: {error.strerror}", hint) from None
    if export.problems or not export.journals:
        raise ConfigError(f"{file} is not an export: {next(iter(export.problems), 'it is empty')}", hint)
    return export.journals


def _cases(file: str, journals: Mapping[str, Sequence[Entry]]) -> list[Case]:
    cases, hint = [], _EXPORT_HINT
    for task, entries in journals.items():
        if problems := ["its content was erased"] if is_erased(entries) else verify(task, entries).problems:
            raise ConfigError(f"{file}: task {task} cannot be a test: {problems[0]}", hint)
        handoff = Handoff.fold(task, entries)
        if is_worker_journal(entries) or not beginning_known(handoff.dispatched):
            raise ConfigError(f"{file}: task {task} has no client's message to send again")
        if handoff.state not in _ENDED:
            raise ConfigError(f"{file}: task {task} had not ended (state: {handoff.state})", "export it again")
        if (original := Original(entries)).has_skipped:
            text = (
                f"{file}: task {task} cannot be a test: it has resumed after a kill, and skipped finished rounds"
            )
            raise ConfigError(text, "record a conversation without a kill")
        facts = handoff.dispatched.get(FOR_TEST, {})
        is_background, lists, card = bool(facts.get("background")), facts.get("lists", {}), facts.get("card", "")
        cases.append(Case(entries, handoff, original, is_background=is_background, lists=lists, card=card))
    return sorted(cases, key=lambda each: each.entries[0].at)
