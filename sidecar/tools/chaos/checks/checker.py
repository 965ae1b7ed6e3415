"""The history checker: one function for each invariant that clients are promised.

    python -m sidecar.tools.chaos.checks.checker FILE

It shares no code with the product and has its own fold and text comparison. Each function returns a description of
every violation; an empty list means that the invariant held.
"""

from __future__ import annotations

import json
import re
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from sidecar.tools.chaos.checks.costs import long_gaps_are_explained, repeats_follow_a_sidecars_fault
from sidecar.tools.chaos.checks.observations import (
    TERMINAL,
    ClientView,
    observations_of,
    state_of,
    terminal,
    terminals,
    text_of,
    view_from_task,
)
from sidecar.tools.chaos.history import FOREVER, RELEASED, UNREAD, Json, Op, Record, read
from sidecar.tools.chaos.script import PAYING, Script, outcome, parse
from sidecar.tools.chaos.topology import DATABASE

# -----------------------------------------------------------------------------------------------------------------
# Classification of client errors. Each kind is expected only under its condition; any other is a violation.
#
# gateway          the connection to a gateway that was itself under a fault was lost; clients reconnect
# ended            the task had ended, so it was too late to cancel, subscribe or answer
# cancel_waits     during a fault, the owner could not carry out a cancel within 5 s; retry
# behind           the replica with the newest state of the task was unavailable; retry
# no_agent         no agent was available for longer than a new message waits; resend
# no_list          during a fault, no agent could say whether it lists tasks, and none had said so before; retry
# draining         a gateway that is shutting down accepts nothing new; send to another
# no_majority      too few voters were reachable (with one store per host); resend
# store_held       a stopped process held SQLite's only write lock, which cannot be revoked
# disk_full        a host's disk was full; resend, or send to another host
# no_database      Postgres was restarting or failing over; resend. It does not excuse a broken stream
# too_old          an accepted task that no client knew of could not start for a minute; send a new message
# left             the client disconnected


UNFORESEEN = "unforeseen"
ABSENT_S = 1.5
"""The minimum agent outage that explains ``no_agent``.

A new message waits 4 s for an agent, but the outages in the history are only approximate.
"""

RECENT_S = 10.0
TOO_OLD_S = 60.0
NO_MAJORITY = re.compile(
    "voters do not answer|(?:no voter|none of its voters) is reachable|no majority of its voters|is not known yet"
    "|cannot be written|has not yet connected to|stored on the other host|the connection was lost"
    "|members do not answer|cannot be reached"
)
NO_AGENT = re.compile("is not reachable|No agent of the group is reachable")
NO_DATABASE = re.compile("postgresql://|cannot be written|store_unavailable")
FULL = re.compile("disk I/O error|disk is full|store_full")


def kind(record: Record, op: Op) -> str:
    """Classifies an operation's error by the condition that explains it; returns ``UNFORESEEN`` if none does."""
    reported = str(op.end.get("said", ""))
    first_sent = record.first_sent.get(op.note.get("message", ""), op.started_at)
    gate = record.was_faulty(op.gate, op.started_at, op.ended_at)
    # Look back: a message that is resent before its response is journaled gets the same error again.
    absent = (
        record.longest_outage(record.topology.pairs, op.started_at - RECENT_S, op.ended_at)
        if NO_AGENT.search(reported)
        else 0.0
    )
    voters = [(name,) for name in record.topology.sidecars]
    alone = (
        gate
        or record.longest_outage(voters, op.started_at - RECENT_S, op.ended_at, record.topology.healthy_needed) > 0
    )
    database_down = record.was_faulty(DATABASE, op.started_at - RECENT_S, op.ended_at)
    fault = record.fault_within(op.started_at - RECENT_S, op.ended_at)
    internal = {
        "cancel_waits": "has not canceled it yet" in reported and fault,
        "behind": "replicas are behind" in reported and fault,
        "no_agent": absent > ABSENT_S,
        "no_list": "whether it lists tasks" in reported and fault,
        "no_majority": NO_MAJORITY.search(reported) and alone,
        "store_held": "database is locked" in reported and record.struck("stop", op.started_at, op.ended_at),
        "disk_full": FULL.search(reported) and record.struck("full", op.started_at - RECENT_S, op.ended_at),
        "no_database": NO_DATABASE.search(reported) and database_down and not op.frames,
        "too_old": "too long to begin" in reported and op.ended_at - first_sent > TOO_OLD_S,
        "draining": "shutting down" in reported and gate,
    }
    match op.error:
        case "left":
            return "left"
        case "transport" if gate:
            return "gateway"
        case "-32002" | "-32004":
            return "ended"
        case "-32603":
            return next((name for name, explains in internal.items() if explains), UNFORESEEN)
        case _:
            return UNFORESEEN


# -----------------------------------------------------------------------------------------------------------------
# The invariants.


BOUND_S = 60.0
"""The time within which all tasks must end once every process has recovered."""

FINAL = "final"


def every_task_ends(record: Record) -> list[str]:
    """Checks that every accepted task ended within ``BOUND_S`` of the recovery from the last fault."""
    problems = []
    ended = terminals(record)
    for task in record.scripts:
        final = final_task(record, task)
        state = (final.state if final else "") or "unknown"
        if state not in TERMINAL:
            problems.append(f"task {task} ({record.scripts[task].kind}) is {state} at the end")
        elif (late := ended.get(task, 0.0) - record.recovered_at) > BOUND_S:
            problems.append(f"task {task} ended {late:.1f} s after all processes had recovered")
    return problems


def ids_grow(record: Record) -> list[str]:
    """Checks that every frame has an id and that the ids of a stream strictly increase."""
    problems = []
    for op in record.stream_ops:
        ids = [number for _, number, event in op.frames if "message" not in event]
        if None in ids:
            problems.append(f"{_name(op)}: a frame without an id")
        elif ids != sorted(set(ids), key=lambda each: each or 0):
            problems.append(f"{_name(op)}: ids do not grow: {ids}")
        after = op.note.get("after")
        if (
            after is not None
            and op.events
            and (op.events[0][1] or 0) <= after
            and len(op.events) == len(op.frames)
        ):
            problems.append(f"{_name(op)}: repeats events before Last-Event-ID {after}")
    return problems


def streams_agree(record: Record) -> list[str]:
    """Checks that all streams of a task have the same event under each id, and that no stream skips an event."""
    problems = []
    for task, ops in record.streams.items():
        events: dict[int, Json] = {}
        for op in ops:
            for _, number, event in op.events:
                if number is not None and events.setdefault(number, event) != event:
                    problems.append(f"task {task}: two events of id {number}: {event} and {events[number]}")
        known = sorted(events)
        for op in ops:
            ids = [number for _, number, _ in op.events if number is not None]
            if not ids:
                continue
            skipped = len(op.frames) - len(op.events)
            begin = op.frames[0][1] if skipped else op.note.get("after")
            begin = begin if begin is not None else (0 if op.first else ids[0] - 1)
            missing = [each for each in known if begin < each <= ids[-1] and each not in set(ids)]
            if missing:
                problems.append(f"{_name(op)}: misses {missing} of {known}")
    return problems


def one_terminal(record: Record) -> list[str]:
    """Checks that a task's only terminal event is last and error-free streams end there, or where it waits."""
    problems = []
    for task, ops in record.streams.items():
        ends = {number: terminal(event) for op in ops for _, number, event in op.events if terminal(event)}
        last = max((number or 0 for op in ops for _, number, _ in op.frames), default=0)
        if len(ends) > 1 or (ends and last > max(number or 0 for number in ends)):
            problems.append(f"task {task}: ends {ends}, last id {last}")
        for op in ops:
            event = op.frames[-1][2]
            needs_input = "INPUT_REQUIRED" in json.dumps(event) and op.method == "SendStreamingMessage"
            closed = not op.error and not op.end["left"]
            if closed and not (terminal(event) or needs_input or "message" in event or task in record.held):
                problems.append(f"{_name(op)}: closed at {event}")
            if closed and op.end["events"] != op.end["frames"]:
                problems.append(f"{_name(op)}: {op.end['frames']} frames, the SDK's client saw {op.end['events']}")
    return problems


def reads_agree(record: Record) -> list[str]:
    """Checks that a complete stream folds to the final GetTask result, and that all gateways agree on it."""
    problems = []
    for task in record.scripts:
        finals = [view_from_task(op.end["answer"]) for op in record.gets.get(task, []) if op.client == FINAL]
        if len({repr(each.comparable) for each in finals}) > 1:
            problems.append(f"task {task}: gateways differ: {[each.comparable for each in finals]}")
        for op in record.streams.get(task, []):
            if "task" not in op.frames[0][2] or not terminal(op.frames[-1][2]) or not finals:
                continue
            fold = ClientView()
            for _, _, event in op.frames:
                fold.apply(event)
            if fold.comparable != finals[0].comparable:
                problems.append(f"{_name(op)}: folds to {fold.comparable}, GetTask says {finals[0].comparable}")
    return problems


def reads_never_go_back(record: Record) -> list[str]:
    """Checks that a read includes everything that any client had seen before the read began.

    All clients run in one process, so their timestamps are comparable.
    """
    problems = []
    for task in record.scripts:
        observations = observations_of(record, task)
        shown: list[tuple[float, tuple[int, int, bool]]] = sorted(
            (seen, size) for _, seen, size, _ in observations
        )
        at, largest = 0, (0, 0, False)
        for started_at, _, size, op in sorted(observations, key=lambda observation: observation[0]):
            while at < len(shown) and shown[at][0] < started_at:
                largest = tuple(map(max, largest, shown[at][1]))  # type: ignore[assignment]
                at += 1
            if any(a < b for a, b in zip(size, largest, strict=True)):
                problems.append(
                    f"{_name(op)}: shows {size} of task {task}, but {largest} had been seen before the request"
                )
    return problems


def texts_are_the_agents(record: Record) -> list[str]:
    """Checks that artifacts and statuses match the agent's script, with nothing missing or duplicated."""
    problems = []
    for task, script in record.scripts.items():
        final = final_task(record, task)
        if script.kind == "echo" or final is None:
            continue
        answers = record.answers.get(task, [])
        whole = outcome(script, [*answers, *[""] * script.questions])
        reported = [text for _, text in final.messages]
        if final.state == "COMPLETED":
            if final.by_name != sorted(whole.artifacts.items()) or reported != whole.statuses:
                problems.append(f"task {task} ({script.kind}): {final.by_name} {reported}, not {whole}")
        elif final.state == "CANCELED":
            if reported[: len(whole.statuses)] == whole.statuses:
                reported = whole.statuses
            common = [text for text in reported if text in whole.statuses]
            if common != whole.statuses[: len(common)] or len(reported) - len(common) > 1:
                problems.append(f"task {task} ({script.kind}), canceled: {reported}")
            problems += [
                f"task {task} ({script.kind}), canceled: {name}: {text}"
                for name, text in final.by_name
                if not whole.artifacts.get(name, "").startswith(text)
            ]
        for op in record.gets.get(task, []):
            problems += [
                f"{_name(op)}: {name} is {text}"
                for name, text in view_from_task(op.end["answer"]).by_name
                if not whole.artifacts.get(name, "").startswith(text)
            ]
    return problems


def echoes_are_right(record: Record) -> list[str]:
    """Checks that each Message reply has the text that the agent sent."""
    problems = []
    for op in record.ops:
        if op.method == "SendMessage" and "kind=echo" in op.note["text"] and not op.error:
            answer = op.end["answer"]  # after waiting in the queue, it is the status of a completed task
            reported = text_of(answer.get("task", {}).get("status", answer).get("message", {}))
            nonce = op.note["text"].split("nonce=")[1].split()[0]
            if reported != f"echo {nonce}":
                problems.append(f"{_name(op)}: {op.end['answer']}")
    return problems


def effects_count_once(record: Record) -> list[str]:
    """Checks that no step was paid under two keys, and that every step of a completed task was paid."""
    problems = []
    for task, script in record.scripts.items():
        final = final_task(record, task)
        if script.kind not in PAYING or final is None:
            continue
        for step in range(1, script.steps + 1):
            keys = record.paid.get((script.nonce, step), [])
            if len(keys) > 1 or (not keys and final.state == "COMPLETED"):
                problems.append(f"task {task}: step {step} was paid under {keys or 'no key'}, it is {final.state}")
    return problems


def children_run_once(record: Record) -> list[str]:
    """Checks that no child task was begun or paid twice, and that each one of a completed tree has completed."""
    problems, listed = [], listed_states(record)
    for task, root_state, child in _children(record):
        states, is_due = listed.get(child.nonce, []), root_state == "COMPLETED"
        if len(states) > 1 or (is_due and states != ["COMPLETED"]):
            problems.append(f"task {task}: its child {child.nonce} is listed as {states}, it is {root_state}")
        for step in range(1, child.steps + 1) if child.kind in PAYING else ():
            keys = record.paid.get((child.nonce, step), [])
            if len(keys) > 1 or (is_due and not keys):
                problems.append(f"task {task}: step {step} of {child.nonce} was paid under {keys or 'no key'}")
    return problems


def cancels_reach_children(record: Record) -> list[str]:
    """Checks that each task below a canceled one was canceled too, unless it could complete before."""
    listed = listed_states(record)
    return [
        f"task {task} is canceled, and its child {child.nonce} ({child.kind}) is {state}"
        for task, root_state, child in _children(record)
        for state in listed.get(child.nonce, ())
        if root_state == "CANCELED" and state != "CANCELED" and (state != "COMPLETED" or "endless" in child.text)
    ]


def listed_states(record: Record) -> dict[str, list[str]]:
    """Returns the states of the tasks that the gateways list after the storm, by the nonce of their script."""
    pages = [op for op in record.ops if op.client == FINAL and op.method == "ListTasks" and not op.error]
    found: dict[str, list[str]] = {}
    for task in {each["id"]: each for op in pages for each in op.end["answer"].get("tasks", [])}.values():
        found.setdefault(parse(text_of(task["history"][0])).nonce, []).append(state_of(task["status"]))
    return found


def _children(record: Record) -> Iterator[tuple[str, str, Script]]:
    """Yields the root's id, the root's final state and the script for each task that a tree may have."""
    for task, script in record.scripts.items():
        if script.kind == "tree" and (final := final_task(record, task)) is not None:
            yield from ((task, final.state, child) for child in script.descendants())


def cancels_hold(record: Record) -> list[str]:
    """Checks that acknowledged cancels took effect, that no task was canceled unasked, and that none failed."""
    problems = []
    cancels = [op for op in record.ops if op.method == "CancelTask"]
    for task, script in record.scripts.items():
        final = final_task(record, task)
        state = final.state if final else ""
        task_cancels = [op for op in cancels if op.note["task"] == task]
        if any(not op.error for op in task_cancels) and state != "CANCELED":
            problems.append(f"task {task}: a cancel was answered with success, it is {state}")
        if state == "CANCELED" and not task_cancels:
            problems.append(f"task {task}: canceled without a cancel request")
        if state in {"FAILED", "REJECTED"}:
            problems.append(f"task {task} ({script.kind}): {state}: {final and final.messages[-1:]}")
    return problems


def messages_count_once(record: Record) -> list[str]:
    """Checks that a message creates one task however often it is sent, and that every gateway lists that task."""
    problems = [
        f"message {message} created the tasks {tasks}"
        for message, tasks in _tasks_by_message(record).items()
        if len(tasks) > 1
    ]
    sent = Counter(op.note["message"] for op in record.ops if op.method.startswith("Send") and op.error[:1] == "-")
    for task in record.scripts:
        for op in record.gets.get(task, []):
            reported = [
                each["messageId"] for each in op.end["answer"].get("history", []) if each["role"] == "ROLE_USER"
            ]
            # A message that is resent after an error response counts as a new one.
            twice = [each for each, n in Counter(reported).items() if n > 1 + sent[each]]
            problems += [f"{_name(op)}: has the message {each} twice" for each in twice]
    for gate in {op.gate for op in record.ops if op.client == FINAL}:
        pages = [op for op in record.ops if op.client == FINAL and op.gate == gate and op.method == "ListTasks"]
        tasks = [task for op in pages if not op.error for task in op.end["answer"].get("tasks", [])]
        first_messages = Counter(task["history"][0]["messageId"] for task in tasks)
        problems += [
            f"{gate}: message {each} is in {n} listed tasks" for each, n in first_messages.items() if n > 1
        ]
        listed = {task["id"] for task in tasks}
        missing = [task for task, script in record.scripts.items() if task not in listed and script.kind != "echo"]
        problems += [f"{gate}: does not list {task}" for task in missing]
    return problems


def reviews_follow_an_agents_fault(record: Record) -> list[str]:
    """Checks that a turn was held only for want of its stored Task, after a fault of the agent that ran it."""
    problems, ended = [], terminals(record)
    agents = {sidecar: agent for agent, sidecar in record.topology.pairs}
    began = {op.task: record.first_sent[op.note["message"]] for op in record.ops if op.first}
    for task, holds in record.held.items():
        for owner, reason in holds:
            if reason not in (UNREAD, RELEASED):
                problems.append(f"task {task}: was in review at {owner} for {reason}")
            elif not record.was_faulty(agents.get(owner, ""), began.get(task, 0.0), ended.get(task, FOREVER)):
                problems.append(f"task {task}: {reason} at {owner}, whose agent had no fault")
    return problems


def errors_are_foreseen(record: Record) -> list[str]:
    """Checks that every error that a client saw is explained by the conditions at the time (see ``kind``)."""
    return [
        f"{_name(op)}: {op.error}: {op.end.get('said')} (from {op.started_at:.2f} to {op.ended_at:.2f})"
        for op in record.ops
        if op.error and kind(record, op) == UNFORESEEN
    ]


PROMISES: list[Callable[[Record], list[str]]] = [
    every_task_ends, ids_grow, streams_agree, one_terminal, reads_agree, reads_never_go_back, texts_are_the_agents,
    echoes_are_right, effects_count_once, cancels_hold, messages_count_once, errors_are_foreseen,
    children_run_once, cancels_reach_children, reviews_follow_an_agents_fault, repeats_follow_a_sidecars_fault,
    long_gaps_are_explained,
]  # fmt: skip


def find_violations(lines: list[Json]) -> dict[str, list[str]]:
    """Returns the violations by invariant name; empty if all invariants held."""
    record = Record(lines)
    found = {promise.__name__: promise(record) for promise in PROMISES}
    return {name: problems for name, problems in found.items() if problems}


def final_task(record: Record, task: str) -> ClientView | None:
    """Returns a task as GetTask reported it after the chaos run, or None."""
    answers = [op.end["answer"] for op in record.gets.get(task, []) if op.client == FINAL]
    return view_from_task(answers[-1]) if answers else None


def _tasks_by_message(record: Record) -> dict[str, set[str]]:
    found: dict[str, set[str]] = {}
    for op in record.ops:
        if op.first and op.task:
            found.setdefault(op.note["message"], set()).add(op.task)
    return found


def _name(op: Op) -> str:
    return f"{op.client} {op.method} {op.number} at {op.gate} (task {op.task[:8]})"


# -----------------------------------------------------------------------------------------------------------------
# Classification of damaged tasks as lost, repeated or forked.
#
# The checker reports violations by invariant; this classification counts them by task and by their effect on a
# client. It shares no code with the product.


LOST, REPEATED, FORKED = "lost", "repeated", "forked"
_IN_FILES = re.compile(r"task (\S+): (?:committed otherwise|it has \d+ ends|fence )")


def damaged_tasks(record: Record, problems: Sequence[str]) -> dict[str, list[str]]:
    """Returns the ids of the lost, repeated and forked tasks.

    Args:
        record: the storm's history.
        problems: the findings of ``databases.disagreements``.
    """
    found: dict[str, set[str]] = {LOST: set(), REPEATED: set(), FORKED: set()}
    found[FORKED].update(match[1] for match in map(_IN_FILES.search, problems) if match)
    for task, script in record.scripts.items():
        if script.kind == "echo":  # answered with a Message
            continue
        for damage in (*_of_streams(record, task), *_of_the_end(record, task)):
            found[damage].add(task)
    for tasks in _tasks_by_message(record).values():
        found[REPEATED].update(tasks if len(tasks) > 1 else ())
    return {damage: sorted(tasks) for damage, tasks in found.items()}


def _of_streams(record: Record, task: str) -> Iterator[str]:
    events: dict[int, Json] = {}
    ends = set()
    for op in record.streams.get(task, []):
        seen = Counter(number for _, number, _ in op.frames if number is not None)
        if any(times > 1 for times in seen.values()):
            yield REPEATED
        for _, number, event in op.events:
            if number is not None and events.setdefault(number, event) != event:
                yield FORKED
            if terminal(event):
                ends.add(number)
    if len(ends) > 1:
        yield REPEATED


def _of_the_end(record: Record, task: str) -> Iterator[str]:
    final = final_task(record, task)
    if final is None or final.state not in TERMINAL:
        yield LOST
        return
    at_gates = [view_from_task(op.end["answer"]) for op in record.gets.get(task, []) if op.client == FINAL]
    if any(each.comparable != final.comparable for each in at_gates):
        yield FORKED
    script = record.scripts[task]
    payers = {each.nonce for each in (script, *script.descendants()) if each.kind in PAYING}
    if payers and any(len(keys) > 1 for (by, _), keys in record.paid.items() if by in payers):
        yield REPEATED
    if final.state == "COMPLETED":
        yield from _of_the_texts(record, task, final)


def _of_the_texts(record: Record, task: str, final: ClientView) -> Iterator[str]:
    script = record.scripts[task]
    whole = outcome(script, [*record.answers.get(task, []), *[""] * script.questions])
    reported = [text for _, text in final.messages]
    if reported != whole.statuses:
        yield LOST if len(reported) < len(whole.statuses) else REPEATED
    shown = dict(final.by_name)
    if len(final.by_name) != len(shown) or shown.keys() - whole.artifacts.keys():
        yield REPEATED
    for name, text in whole.artifacts.items():
        if shown.get(name, "") != text:
            yield LOST if len(shown.get(name, "")) < len(text) else REPEATED


if __name__ == "__main__":
    lines = read(Path(sys.argv[1]))
    for name, wrong in find_violations(lines).items():
        sys.stdout.write("\n".join([f"{name}: {len(wrong)}", *(f"  {each[:600]}" for each in wrong[:10]), ""]))
