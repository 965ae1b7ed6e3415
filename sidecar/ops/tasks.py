"""The ``dhp-sidecar review``, ``dlq`` and ``purge`` commands, and the orders about a single task.

Lists are read from the store. An order goes to a running sidecar, which forwards it to the task's owner. No
sidecar owns a worker's handoff, so orders about those are executed directly by a function that the caller
supplies.
"""

from __future__ import annotations

import argparse
import http.client
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from functools import partial
from typing import Any

from bridge.advice import RESTORE_WARNING, advice, case_of, replied
from bridge.consensus.placement import MEMBERS
from bridge.consensus.tombstone import Tombstone
from bridge.errors import BridgeError
from bridge.forks.copies import FORK
from bridge.journal import TERMINAL, Entry, tip_of
from bridge.lifecycle.deadletter import dead_letter_info, settled_by
from bridge.lifecycle.erasure import is_erased
from bridge.lifecycle.public_ids import public_in, short_id
from bridge.lifecycle.states import FINAL, State
from bridge.lifecycle.work import PRINCIPAL, is_worker_journal
from bridge.review import DONE, NOT_DONE
from sidecar.base.config import Config
from sidecar.base.errors import ConfigError, ErasurePending, OrderRefused, StoreCorrupt
from sidecar.base.records import Json, TaskOrder, TaskView
from sidecar.base.util.command_line import BOLD, GREEN, RED, visible
from sidecar.ops import inspect
from sidecar.ops.answers import order_of
from sidecar.ops.calls import print_questioned
from sidecar.ops.client import current_operator, report_failed_order, send_order
from sidecar.ops.helptext import LOCAL_TOOLS
from sidecar.ops.inspect import OK, PROBLEMS_FOUND, CommandOutput, JournalReader
from sidecar.ops.listing import warn_if_partial
from sidecar.ops.orders import TASKS
from sidecar.ops.readonly import open_journals
from sidecar.ops.reviews import CONTROL_OPTIONS, advice_lines, command_arguments, open_review
from sidecar.ops.summary import show_summary
from sidecar.ops.timeline import day
from sidecar.ops.verify import fold_valid_prefix
from sidecar.store.backends import backend_for

Direct = Callable[[TaskOrder], Json]
_ORDER_FIELDS = ("why", "to", "force", "deadline", "step", "review")
_DAY_S = 86_400
_WIDEST = 500
_UNREADABLE, _BAD_EVIDENCE = "unreadable", "bad_evidence"


def run_task_command(screen: CommandOutput, config: Config, args: argparse.Namespace, direct: Direct) -> int:
    """Runs one of the commands defined in ``arguments`` and returns its exit status.

    ``direct`` executes an order about a worker's handoff.
    """
    action = getattr(args, "action", args.command)
    with open_journals(config.store.url) as reader:
        if action in ("show", "list"):
            options = command_arguments(config, vars(args), reader.value(CONTROL_OPTIONS))
            if action == "show":
                return show_review(reader, screen, args.task, options)
            warn_if_partial(reader)
            if args.command == "review":
                return list_reviews(reader, screen, options)
            found = _listed(reader, {State.FAILED, State.EXPIRED}, _dead_letter)
            return _print_list(screen, found, "no unresolved dead letters", options)
        journal = inspect.resolve(reader, args.task)
        task = reader.public_of(journal)
        target = task if reader.journal_of(task) == journal else journal
        try:
            entries = reader.entries(journal)
            workers, review = is_worker_journal(entries), open_review(entries) or {}
            workers = workers and not (config.peer_urls or reader.entries(MEMBERS))  # only a sidecar reaches peers
        except BridgeError as error:
            hint = f"see dhp-sidecar review show; if you restore the store, {RESTORE_WARNING}"
            raise StoreCorrupt(f"task {task}: {error}", hint) from error
    if action == "erase" and not args.yes:
        prompt = f"task {task}: this would permanently erase its content on all hosts"
        unsure = {"code": "not_sure", "detail": prompt, "hint": "add --yes to confirm", "changed": False}
        return _answer(screen, task, http.client.CONFLICT, unsure)
    details = {name: value for name in _ORDER_FIELDS if (value := getattr(args, name, None))}
    if action == "resolve":
        action, answers = order_of(review, args)
        details |= answers
    if action == FORK and getattr(args, "step", None) == "":
        raise ConfigError("--from needs a step", f"dhp-sidecar calls {short_id(task)} lists the steps")
    if workers:
        direct = partial(_of_erased, config.store.url, entries) if is_erased(entries) else direct
        status = _directly(screen, TaskOrder(action, task, current_operator(), **details), direct)
    elif "deadline" in details:
        raise ConfigError(
            "--deadline applies only to workers' handoffs, not to a client's task", "remove --deadline"
        )
    else:
        order = {"action": action, "task": target, **details}
        status = _answer(screen, task, *send_order(config, TASKS, order), action, journal)
    if action == "resolve" and status == OK and not screen.json:
        _print_consequences(screen, review, details.get("done", {}) | details.get("responses", {}))
    if action == "erase" and status == OK and config.store.remote and not screen.json:
        screen.line(
            "  Postgres keeps the content in dead rows until they are vacuumed, and in its WAL and backups"
        )
    return status


def purge(screen: CommandOutput, config: Config, days: float) -> int:
    """Deletes the worker handoffs that ended more than ``days`` ago and prints the counts."""
    with open_journals(config.store.url):
        pass  # fail if the store does not exist, instead of creating it
    with closing(backend_for(config.store.url).open_blocking(config.store.url)) as voter:
        gone, waiting = voter.purge(int((time.time() - days * _DAY_S) * 1000))
    if screen.json:
        screen.object({"purged": gone, "waiting": waiting})
        return OK
    screen.line(f"{screen.paint('done', GREEN)}  finished handoffs deleted: {gone}")
    if waiting:
        screen.line(f"  unresolved dead letters kept: {waiting} (dhp-sidecar dlq list)")
    return OK


def open_reviews(reader: JournalReader, options: Sequence[str] = ()) -> Iterator[Json]:
    """Yields the tasks in review with their advice, and open worker handoffs that fail verification."""
    for each in _listed(reader, {State.REVIEW}, open_review):
        yield each if each["reason"] == _UNREADABLE else each | {"advice": advice(each["task"], each, options)}


def list_reviews(reader: JournalReader, screen: CommandOutput, options: Sequence[str] = ()) -> int:
    """Prints ``open_reviews``."""
    return _print_list(screen, open_reviews(reader, options), "no task waits for a review", options)


def show_review(reader: JournalReader, screen: CommandOutput, prefix: str, options: Sequence[str] = ()) -> int:
    """Prints a task as ``show`` does, the whole request of each call in question, and the advice."""
    task = inspect.resolve(reader, prefix)
    damage = _bad_evidence(reader, view) if (view := reader.view(task)) else None
    try:
        entries = inspect.read_journal(reader, task)
    except inspect.Unreadable:
        if damage and not screen.json:
            _print_advice(screen, damage, advice(reader.public_of(task), damage, options))
        raise
    is_open = TERMINAL.isdisjoint(each.kind for each in entries) and not fold_valid_prefix(task, entries)[1]
    review = damage or (open_review(entries) if is_open else None)
    found = advice(public_in(task, entries), review, options) if review else {}
    if screen.is_for_a_person:
        status = show_summary(reader, screen, task, options, has_advice=bool(review))
    else:
        status = inspect.show(reader, screen, task, more=review and {"review": review | {"advice": found}})
    if review and not screen.json:
        print_questioned(screen, entries, (each["step"] for each in review.get("effects") or ()))
        _print_advice(screen, review, found)
    return status


def _print_advice(screen: CommandOutput, review: Json, found: Json) -> None:
    screen.line()
    screen.line(f"{screen.paint('review', BOLD)} {screen.paint(visible(str(review['reason'])), RED)}")
    for line in advice_lines(found):
        screen.line(line)


def _print_consequences(screen: CommandOutput, review: Json, done: Json) -> None:
    for mark in review.get("effects") or ():
        answer = DONE if mark["step"] in done else NOT_DONE
        choices = case_of(review, mark).choices
        then = "".join(f" {each.then}" for each in choices if each.answer in (answer, "resolve"))
        if done.get(mark["step"]) is not None:
            then = " Your result is stored, and the step is not repeated."
        screen.line(f"  {visible(str(mark['step']), _WIDEST)}: {replied(review, mark, answer)}.{then}")


def _directly(screen: CommandOutput, order: TaskOrder, direct: Direct) -> int:
    try:
        return _answer(screen, order.task, http.client.OK, direct(order), order.action)
    except OrderRefused as refusal:
        refused = {"code": refusal.why, "detail": refusal.message, "hint": refusal.hint, "changed": False}
        return _answer(screen, order.task, http.client.CONFLICT, refused)
    except ErasurePending as error:
        pending = {"code": error.code, "detail": error.message, "hint": error.hint, "changed": True}
        return _answer(screen, order.task, http.client.SERVICE_UNAVAILABLE, pending)


def _of_erased(url: str, entries: Sequence[Entry], order: TaskOrder) -> Json:
    """Handles an order about an erased worker handoff: ``erase`` is finished, and every other order is refused."""
    if order.action != "erase":
        text = f"task {order.task}: it has ended and its content was erased"
        raise OrderRefused("ended", text, "dhp-sidecar show prints the remaining entries")
    with closing(backend_for(url).open_blocking(url)) as voter:
        voter.erase(Tombstone(order.task, tip_of(order.task, entries)))
    return {"task": order.task, "state": "erased"}


def _answer(
    screen: CommandOutput, task: str, status: int, answer: Json, action: str = "", journal: str = ""
) -> int:
    if screen.json:
        screen.object(answer)
    elif status != http.client.OK:
        report_failed_order(screen, status, answer)
    elif action == "resolve":
        screen.line(f"{screen.paint('resolved', GREEN)}  task {task} goes on")
    elif FORK in answer:
        screen.line(visible(str(answer[FORK])))
    else:
        retried = f", sent again as task {answer['retried']}" if answer.get("retried") else ""
        done = screen.paint("done", GREEN)
        state = visible(str(answer.get("state")))
        waits = ": the next free sidecar continues it" if state == State.ORPHANED else ""
        where = " on the hosts that answer" if answer.get("away") else ""
        screen.line(f"{done}  task {task} is {state}{retried}{waits}{where}")
        for host in answer.get("away") or ():
            screen.line(f"  {visible(str(host))} does not answer: it will erase its copy when it returns")
        if "displaced" in answer:
            for path in answer["displaced"]:
                screen.line(f"  kept displaced files that no snapshot has: {visible(str(path), 4096)}")
            screen.line(f"  on other hosts, look in workspace.state_directory for */displaced/*-{journal[:8]}-*")
        for copy in answer.get("copies") or ():
            screen.line(f"  task {visible(str(copy))} shares content with it by a fork, and was not erased")
    if FORK in answer or ("recorded" in answer and not screen.json):
        sys.stderr.writelines(f"dhp-sidecar: {visible(each, _WIDEST)}\n" for each in _fork_notes(answer))
    return OK if status == http.client.OK else PROBLEMS_FOUND


def _fork_notes(answer: Mapping[str, Any]) -> Iterator[str]:
    """Yields what an operator must know about a fork or a retry that has begun."""
    yield LOCAL_TOOLS
    if not answer["recorded"]:
        yield "The old task has no recorded calls, so every call is made again."
    if answer["files"]:
        yield "The workspace gets the old task's files. The current ones are moved aside; the log says where."
    for task in answer.get("at_work", ()):
        yield f"The earlier fork {task} has not ended. If it goes on, both forks may have the same new effect."


def _listed(
    reader: JournalReader, states: set[State], extract: Callable[[Sequence[Entry]], Json | None]
) -> Iterator[Json]:
    for view in reader.views():
        details = _read_details(reader, view, extract) if view.state in states else None
        if details is not None or (State.REVIEW in states and view.state not in FINAL):
            details = _bad_evidence(reader, view) or details
        if details is not None:
            yield {"task": reader.listed_as(view.task_id), "context": view.context_id, **details}


def _print_list(screen: CommandOutput, items: Iterable[Json], none: str, options: Sequence[str]) -> int:
    found = 0
    for each in items:
        found += 1
        if screen.json:
            screen.object(each)
            continue
        since = day(each["since"]) if "since" in each else ""
        label = screen.paint(visible(str(each["reason"])), RED)
        screen.line(f"{visible(each['task'], sys.maxsize)}  {since}  {label}".rstrip())
        if "advice" in each or each["reason"] == _BAD_EVIDENCE:
            for line in advice_lines(advice(each["task"], each, options), _WIDEST):
                screen.line(f"    {line}")
        elif each.get("detail"):
            screen.line(f"    {visible(str(each['detail']), _WIDEST)}")
    if not found and not screen.json:
        screen.line(none)
    return OK


def _read_details(
    reader: JournalReader, view: TaskView, extract: Callable[[Sequence[Entry]], Json | None]
) -> Json | None:
    try:
        return extract(reader.entries(view.task_id))
    except BridgeError as error:
        task = short_id(reader.listed_as(view.task_id))
        return {"reason": _UNREADABLE, "detail": f"see dhp-sidecar verify {task}: {error}"}


def _bad_evidence(reader: JournalReader, view: TaskView) -> Json | None:
    """Returns a review item if a worker's journal fails verification.

    The journal cannot record this itself, because no entry may follow a broken one.
    """
    if view.principal != PRINCIPAL or not (problems := inspect.verdict_of(reader, view.task_id).problems):
        return None
    return {"reason": _BAD_EVIDENCE, "detail": f"The journal fails verification: {problems[0]}"}


def _dead_letter(entries: Sequence[Entry]) -> Json | None:
    return None if settled_by(entries) is not None else dead_letter_info(entries)
