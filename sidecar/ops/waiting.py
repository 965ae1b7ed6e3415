"""``dhp-sidecar review`` and ``dlq``: tasks that wait for a person, and what one may order of any task.

Lists are read from the store. Orders are given to a running sidecar, which has the task's owner follow them; those
about a worker's handoff, which no sidecar has, are carried out at once. This file must not write to a store. The
failure it prevents: a task that is set aside for somebody who never learns of it, or learns of it and finds
nothing that could be done.
"""

from __future__ import annotations

import argparse
import http.client
import shlex
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import orjson

from bridge import approval
from bridge.deadletter import given_up, settled_by
from bridge.erasure import erased
from bridge.errors import BridgeError
from bridge.journal import Entry, Kind
from bridge.jsontext import parse_stored, write
from bridge.states import FINAL, State
from bridge.work import PRINCIPAL, of_a_worker
from sidecar.config import Config
from sidecar.errors import ConfigError, OrderRefused, StoreCorrupt
from sidecar.ops import inspect
from sidecar.ops.asking import not_done, ordered, whoever
from sidecar.ops.desk import TASKS
from sidecar.ops.inspect import OK, WRONG, Screen, Shelf
from sidecar.ops.shelf import open_shelf
from sidecar.ops.timeline import day, paint, visible
from sidecar.records import TaskOrder, TaskView

Json = dict[str, Any]
Direct = Callable[[TaskOrder], Json]
_SAID = ("why", "to", "force", "not_done", "deadline")
_DAY_S = 86_400
_SHORT = 8
_WIDEST = 500
_GREEN, _RED = "32", "31"


def carry_out(screen: Screen, config: Config, given: argparse.Namespace, direct: Direct) -> int:
    """One of the commands of ``taskarguments``.

    Args:
        screen: where to write.
        config: which store, and whom to ask.
        given: what was typed.
        direct: carries out what is ordered of a worker's handoff, which no sidecar has.
    """
    action = getattr(given, "action", given.command)
    with open_shelf(config.store_path) as shelf:
        if action == "list":
            return reviews(shelf, screen) if given.command == "review" else letters(shelf, screen)
        if action == "show":
            return inspect.show(shelf, screen, given.task)
        task = inspect.resolve(shelf, given.task)
        try:
            entries = shelf.entries(task)
            workers, review = of_a_worker(entries), _in_review(entries) or {}
        except BridgeError as error:
            raise StoreCorrupt(f"task {task}: {error}", "restore the store from a copy") from error
    if action == "erase" and not given.yes:
        asked = f"task {task}: what its client and its agent said would be erased for ever, on all hosts"
        unsure = {"code": "not_sure", "detail": asked, "hint": "--yes does it", "changed": False}
        return _answer(screen, task, http.client.CONFLICT, unsure)
    said = {name: value for name in _SAID if (value := getattr(given, name, None))}
    if done := getattr(given, "done", None):
        said["done"] = results(done, [each["step"] for each in review.get("effects") or ()])
    if workers:
        return _directly(
            screen, TaskOrder(action, task, whoever(), **said), _of_erased if erased(entries) else direct
        )
    if "deadline" in said:
        raise ConfigError("--deadline is for workers' handoffs: a task of a client has none", "leave it out")
    return order(screen, config, action, task, said)


def purge(screen: Screen, config: Config, days: float, delete: Callable[[int], tuple[int, int]]) -> int:
    """Have workers' handoffs deleted that ended so long ago.

    Args:
        screen: where to write.
        config: which store.
        days: how long they are kept.
        delete: those that ended before a moment; how many are gone, and how many dead letters are not.
    """
    with open_shelf(config.store_path):
        pass  # one that is not there is not made
    gone, waiting = delete(int((time.time() - days * _DAY_S) * 1000))
    if screen.json:
        screen.object({"purged": gone, "waiting": waiting})
        return OK
    screen.line(f"{paint('done', _GREEN, on=screen.colour)}  finished handoffs deleted: {gone}")
    if waiting:
        screen.line(f"  dead letters that wait for somebody: {waiting} (dhp-sidecar dlq list)")
    return OK


def reviews(shelf: Shelf, screen: Screen) -> int:
    """List the tasks that are in review and what is in question, and workers' open ones that do not verify."""
    return _list(shelf, screen, {State.REVIEW}, _in_review, "no task waits for a review")


def letters(shelf: Shelf, screen: Screen) -> int:
    """List the tasks that were given up, until somebody has retried or discarded them."""
    return _list(shelf, screen, {State.FAILED, State.EXPIRED}, _dead_letter, "no dead letter waits for anybody")


def order(screen: Screen, config: Config, action: str, task: str, said: Mapping[str, Any]) -> int:
    """Have a running sidecar do something about a task, and print what came of it.

    Returns:
        ``OK`` if it is done, else ``WRONG``: it is not, or nobody knows.

    Raises:
        ConfigError: no sidecar answers there.
    """
    status, answer = ordered(config, TASKS, {"action": action, "task": task, **said})
    return _answer(screen, task, status, answer)


def _directly(screen: Screen, given: TaskOrder, direct: Direct) -> int:
    try:
        return _answer(screen, given.task, http.client.OK, direct(given))
    except OrderRefused as why:
        refused = {"code": why.why, "detail": why.message, "hint": why.hint, "changed": False}
        return _answer(screen, given.task, http.client.CONFLICT, refused)


def _of_erased(given: TaskOrder) -> Json:
    """What is done about a worker's handoff that has no content any more."""
    if given.action != "erase":
        text = f"task {given.task}: it is over, and its content was erased"
        raise OrderRefused("ended", text, "dhp-sidecar show tells what is left")
    return {"task": given.task, "state": "erased"}


def _answer(screen: Screen, task: str, status: int, answer: Json) -> int:
    if screen.json:
        screen.object(answer)
    elif status != http.client.OK:
        not_done(screen, status, answer)
    else:
        again = f", sent again as task {answer['retried']}" if answer.get("retried") else ""
        done = paint("done", _GREEN, on=screen.colour)
        screen.line(f"{done}  task {task} is {visible(str(answer.get('state')))}{again}")
        for host in answer.get("away") or ():
            screen.line(f"  {visible(str(host))} does not answer: it erases its copy when it is back")
    return OK if status == http.client.OK else WRONG


def results(given: Sequence[str], asked: Iterable[str]) -> Json:
    """What was said of effects that have happened: ``STEP`` or ``STEP=JSON`` to a result by step.

    Args:
        given: as it was typed.
        asked: the steps in question. One of them may have ``=`` in its name: the longest that fits is meant.

    Raises:
        ConfigError: a result is not JSON, or a step has two.
    """
    found: Json = {}
    for each in given:
        meant = max((step for step in asked if f"{each}=".startswith(f"{step}=")), key=len, default="")
        step = meant or each.partition("=")[0]
        equals, text = each[len(step) :][:1], each[len(step) + 1 :]
        if step in found:
            raise ConfigError(f"--done says twice what came of {step}", "say it once")
        try:
            found[step] = orjson.loads(text) if equals else None
        except orjson.JSONDecodeError:
            hint = f"""a text stands in quotes: --done '{step}="{text}"'"""
            raise ConfigError(f"the result of {step} is not JSON: {text}", hint) from None
    return found


def _list(
    shelf: Shelf, screen: Screen, states: set[State], of: Callable[[Sequence[Entry]], Json | None], none: str
) -> int:
    found = 0
    for view in shelf.views():
        said = _said(shelf, view, of) if view.state in states else None
        if said is not None or (State.REVIEW in states and view.state not in FINAL):
            said = _bad_evidence(shelf, view) or said
        if said is None:
            continue
        found += 1
        if screen.json:
            screen.object({"task": view.task_id, "context": view.context_id, **said})
            continue
        since = day(said["since"]) if "since" in said else ""
        word = paint(visible(str(said["reason"])), _RED, on=screen.colour)
        screen.line(f"{view.task_id}  {since}  {word}".rstrip())
        if said.get("detail"):
            screen.line(f"    {visible(str(said['detail']), _WIDEST)}")
        for line in _questions(said):
            screen.line(f"    {line}")
    if not found and not screen.json:
        screen.line(none)
    return OK


def _said(shelf: Shelf, view: TaskView, of: Callable[[Sequence[Entry]], Json | None]) -> Json | None:
    try:
        return of(shelf.entries(view.task_id))
    except BridgeError as error:
        return {"reason": "unreadable", "detail": f"see dhp-sidecar verify {view.task_id[:_SHORT]}: {error}"}


def _bad_evidence(shelf: Shelf, view: TaskView) -> Json | None:
    """What does not hold of a worker's journal. No entry can say so: none may follow a broken one."""
    if view.principal != PRINCIPAL or not (wrong := inspect.verdict_of(shelf, view.task_id).wrong):
        return None
    return {"reason": "bad_evidence", "detail": f"{wrong[0]}; restore the store from a copy"}


def _in_review(entries: Sequence[Entry]) -> Json | None:
    for entry in reversed(entries):
        if entry.kind is Kind.REVIEW and entry.body is not None:
            return {"since": entry.at, "detail": "", **parse_stored(entry.body)}
        if entry.kind is Kind.RESOLVED:
            return None
    return None


def _dead_letter(entries: Sequence[Entry]) -> Json | None:
    return None if settled_by(entries) is not None else given_up(entries)


def _questions(said: Json) -> Iterator[str]:
    for effect in said.get("effects") or ():
        step = visible(str(effect["step"]), _WIDEST)
        if said["reason"] == approval.REASON:
            yield f"with {visible(write(said.get('asked')).decode(), _WIDEST)}"
            yield f"to allow it: --done {shlex.quote(step)}; to deny it: --not-done"
        else:
            key = f" (key {visible(str(effect['key']), _WIDEST)})" if effect.get("key") else ""
            yield f"did {step} happen?{key}"
