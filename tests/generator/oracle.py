"""Judges a run under the sidecar by the run of the same program alone, and by ``docs/recovery.md``.

Fresh values differ between any two runs, so calls and results are compared by the labels of their values. A second
check proves that each label had one value. Only ``_waits`` and ``_beats`` depend on how long anything took.

Each allowance here is a sentence of the manual. A fault of the product belongs in ``known_failures.json``.
"""

from __future__ import annotations

import json
import math
import os
import re
import shutil
from collections import Counter, defaultdict

from bridge.advice import COLLIDES, OWN_QUEUE
from bridge.steps.kinds.redis import MOVED
from tests.generator.keys import KEY, STEPS
from tests.generator.programs import LONG_WAIT_S, REDIS, WORDS, uses

SQL = ("insert", "transaction")
BURST = "unrecorded-burst"
COMMANDS = ("command", "order", "curl")
COMMANDS_ARE_OBSERVED = os.geteuid() == 0 or not any(map(shutil.which, ("sudo", "doas", "newuidmap")))
UNAWAITED = re.compile(r"(background|later)\.")
UNAWAITED_CODER = re.compile(r"(background|later)\..*coder$")
IN_FLIGHT = "unknown_effect"
"""The reason of a review of an effect that a kill has interrupted."""
SERVED_SHARE = 0.75
"""The events during a wait come after this share of it."""
TICKS_S = 0.03
"""The clock of the agents' notes is coarse."""


class Fault(Exception):
    """A difference from the run alone. Shrinking keeps its ``kind``."""

    def __init__(self, kind, text):
        super().__init__(f"{kind}: {re.sub(r'r[0-9a-f]{8}[.]', '', text)}")
        self.kind = kind


def is_held(word):
    """Whether a service or the client holds the word back while its ``during`` events happen."""
    kind = WORDS[word["do"]]
    return kind.asks or word["do"] in REDIS or (bool(kind.call) and word["do"] not in SQL)


def judge(trial, alone):
    """Returns the faults of a finished trial."""
    if trial.faults:
        return trial.faults
    compared = {*map(_shape, alone.visits)}  # alone, a task may end before the moment of a visit
    trial.visits |= {at: None for at in trial.visits if _shape(at) not in compared}
    checks = (
        _results, _visits, _calls, _keys, _outcomes, _outputs,
        _preambles, _waits, _beats, _values, _runs, _clients, _files, _answers, _verdicts,
    )  # fmt: skip
    return [fault for check in checks for fault in check(trial, alone)]


def check_control(alone):
    """A program that fails alone is the generator's own bug."""
    states = {task.state for task in alone.tasks.values()}
    errors = [at for what, at in alone.notes if what == "error"]
    wrong = [*judge(alone, alone), *errors, *(states - {"COMPLETED"})]
    assert not wrong, "\n".join([f"the program fails alone: {wrong}", *alone.timeline, repr(alone.tasks)])


def _shape(value):
    """Returns a value as text, without the run's name and without fresh values."""
    return re.sub(r'r[0-9a-f]{8}\.|(?<=~)(?!yes")[^"]+', "", json.dumps(value))


def _remembered(trial, task, values):
    """Returns the values of the run alone, without those that a task was allowed to forget."""
    name = task.at.split(".")[1]
    return [each for each in values if each.split(".")[1] == name] if _has_forgotten(trial, task) else values


def _results(trial, alone):
    for task, control in zip(trial.tasks.values(), alone.tasks.values(), strict=True):
        if not task.id:  # an earlier task has ended its conversation
            continue
        got = Counter(map(_shape, task.artifacts))
        wanted = Counter(
            _shape({**each, "seen": _remembered(trial, task, each["seen"])}) for each in control.artifacts
        )
        if got == Counter(map(_shape, control.artifacts)):  # a replay that has failed may leave the memory intact
            wanted = got
        states = {task.must_end_as or "COMPLETED", *(["CANCELED"] if task.is_cut else [])}
        if task.state not in states:
            yield Fault("state", f"{task.at} is {task.state}: {task.message}")
        elif got != wanted if task.state == "COMPLETED" else got - wanted and not task.is_cut:
            yield Fault("result", f"{task.at} has {[*(got - wanted)]}, and alone {[*(wanted - got)]}")
        # A tool that is called again asks again.
        asked = [*dict.fromkeys(task.questions)] if trial.reviews else task.questions
        if _shape(asked) != _shape(control.questions[: None if task.state == "COMPLETED" else len(asked)]):
            yield Fault("questions", f"{task.at} has asked {task.questions}, and alone {control.questions}")


def _visits(trial, alone):
    wanted = {_shape(at): _shape(result) for at, result in alone.visits.items()}
    for at, result in trial.visits.items():
        if result is not None and _shape(result) != wanted[_shape(at)]:
            yield Fault("visit", f"{at} gets {result}, and alone {wanted[_shape(at)]}")


def _calls(trial, alone):
    controls = {_shape(call.at): call.seen for call in alone.calls}
    counts = Counter(call.at for call in trial.calls)
    for call in (each for each in trial.calls if trial.visits.get(_visit_of(each.at), ()) is not None):
        if _shape(call.at) not in controls and trial.words[call.at].get("gives_up"):
            continue  # alone, the agent has given up before it had sent the request
        if "later." in call.at and trial.reviews and any("in_review" in each for each in call.seen):
            continue  # see "Work after the answer"
        wanted = controls[_shape(call.at)]
        if _shape(call.seen) not in (_shape(wanted), _shape(_remembered(trial, trial.task_of(call.at), wanted))):
            yield Fault("call", f"{call.at} was sent with {call.seen}, and alone {wanted}")
    for at, word in trial.words.items():
        kind = WORDS[word["do"]].call
        repeats = sum(at in kill.open for kill in trial.kills if kill.whom != "agent") if kind == "read" else 0
        if kind == "read" and _has_forgotten(trial, trial.task_of(at)):  # its prompt has changed
            repeats += 1
        if kind == "read" and _is_unrecorded(trial, at, trial.crowded):  # by a re-run or a restored turn
            repeats += len(trial.kills)
        elif kind == "read" and _has_redone(trial, trial.task_of(at)):  # once for each prompt
            repeats += len({json.dumps(call.seen) for call in trial.calls if call.at == at} or [""]) - 1
        if word["do"] == "poll":
            repeats += _polls(trial, word) - 1
        if counts[at] > 1 + repeats:
            yield Fault(f"repeated {kind}", f"{at} was carried out {counts[at]} times")
        elif kind and not counts[at] and _is_due(trial, at) and not word.get("gives_up"):
            yield Fault("lost call", f"{at} was never carried out")


def _keys(trial, alone):
    """Redis has the same counts, the same order in each history, and no lock. ``_calls`` checks the entries."""

    def of_completed(run):
        found = {}
        for word, own in zip(run.words.values(), trial.words.values(), strict=True):
            if "key" in word and all(_is_due(trial, at) for at in _sharing(trial, own["key"])):
                value = run.keys.get(word["key"])
                found[word["key"]] = [each["at"] for each in value] if isinstance(value, list) else value
        return _shape(found)

    if of_completed(trial) != of_completed(alone):
        yield Fault("redis", f"Redis has {of_completed(trial)}, and alone {of_completed(alone)}")


def _sharing(trial, key):
    return [at for at, word in trial.words.items() if word.get("key") == key]


def _polls(trial, word):
    """Returns the calls that a loop's own payment reports. Their number depends on the load, so alone differs."""
    counts = [int(call.seen[-1].partition("~")[2]) for call in trial.calls if call.at == word["payment"]["at"]]
    return min(counts, default=math.inf)


def _outcomes(trial, _):
    """A race or a time-out ends as the service has arranged it, wherever its outcome shows."""
    values = [value for call in trial.calls for value in call.seen]
    values += [value for task in trial.tasks.values() for each in task.artifacts for value in each["seen"]]
    for at, word in ((at, word) for at, word in trial.words.items() if "gives_up" in word):
        found = {each.partition("~")[2] for each in values if each.startswith(f"{at}.outcome~")}
        allowed = {"gave up"} if word["gives_up"] else set()
        if not word["gives_up"] or trial.was_cut(at) or trial.reviews:
            allowed |= {call.answer for call in trial.calls if call.at == at}
        if found - allowed or (len(found) > 1 and not _has_taken_another_path(trial, trial.task_of(at))):
            yield Fault("outcome", f"{at} has ended with {found}, and not with one of {allowed}")


def _outputs(trial, _):
    """A coding agent that repeats its call shows the same output, because its command is a step of its own."""
    for at in (at for at, word in trial.words.items() if word["do"] == "coder" and not _visit_of(at)):
        found = {(*call.seen[:-1],): call.seen[-1] for call in trial.calls if call.at == at}
        is_changed = any(call.seen[-1] != found[(*call.seen[:-1],)] for call in trial.calls if call.at == at)
        if is_changed and not _is_unrecorded(trial, at, trial.crowded):
            yield Fault("repeated command", f"the command of {at} has run again")


def _files(trial, _):
    """No person edits the workspace, so a task that has repeated its work has undone nobody's changes.

    A restore does not recognise a nanoid in a file's name, so in Node it may name the files of a replay.
    """
    for task in trial.tasks.values() if trial.deployment.language == "python" else ():
        is_undone = any(key.endswith("/displaced-files") for key in task.metadata)
        if is_undone and task.state == "COMPLETED" and not (trial.reviews or _has_forgotten(trial, task)):
            yield Fault("files", f"{task.at} has the notices {task.metadata}")


def _preambles(trial, _):
    """A prompt has the date of a process that has run its word, so a new task has that of the new process."""
    for call in trial.calls:
        if call.preamble and call.preamble not in trial.preambles[call.at]:
            yield Fault("date", f"{call.at} was sent with {call.preamble}, not {trial.preambles[call.at]}")


def _waits(trial, _):
    """No wait is over sooner than its length after its first start, and a long one is not served twice."""
    for at, spans in ((at, spans) for at, spans in trial.spans.items() if trial.words[at]["do"] == "wait"):
        seconds, first = trial.words[at]["seconds"], spans[0]
        if any(each.ended and each.ended - first.began < seconds - TICKS_S for each in spans):
            yield Fault("short wait", f"{at} of {seconds} s was over too soon: {spans}")
        is_served = first.ended or (uses(trial.words[at].get("during"), "kill") and len(trial.kills) == 1)
        is_repeated = any(each.ended - each.began >= seconds - TICKS_S for each in spans[1:])
        if seconds == LONG_WAIT_S and is_served and is_repeated and not _may_wait_again(trial, at):
            yield Fault("repeated wait", f"{at} of {seconds} s was served again: {spans}")


def _may_wait_again(trial, at):
    """Whether a process may have been held up, or the task may have done some work again."""
    task = trial.task_of(at)
    return (
        bool(trial.happened & {"pause", "quota", "outage"})
        or uses([*trial.words.values()], "compute")
        or bool(trial.reviews)
        or _has_redone(trial, task)
        or _has_forgotten(trial, task)
    )


def _beats(trial, _):
    """A heartbeat has no more beats than fit into the time since its first start. Load only makes them rarer."""
    for at, spans in trial.spans.items():
        for span in (each for each in spans if each.beats and each.ended):
            if span.beats > 1 + 1.1 * (span.ended - spans[0].began) / trial.words[at]["period"]:
                yield Fault("spin", f"{at} has had too many beats: {spans}")


def _visit_of(at):
    return at.rpartition("visit.")[0] + "visit" if "visit." in at else ""


def _is_due(trial, at):
    if visit := _visit_of(at):
        return trial.visits.get(visit) is not None
    if "later." in at and _may_lose_late_work(trial, at):
        return False
    return trial.task_of(at).state == "COMPLETED"


def _may_lose_late_work(trial, at):
    """Work after the answer dies with its process, and may be refused beside another task's stopped run."""
    later = at.partition("later.")[0] + "later"
    is_killed = any(later in kill.lingering for kill in trial.kills)
    return is_killed or (at in trial.crowded and bool(trial.happened & {"kill", "cancel"}))


def _values(trial, _):
    """Results and effects must stem from one run: each label has one value, which its service has given."""
    calls = {f"{call.at}~{call.answer}": call for call in trial.calls}
    todo = [value for task in trial.tasks.values() for each in task.artifacts for value in each["seen"]]
    todo += [value for result in trial.visits.values() for value in result or ()]
    todo += [value for value, call in calls.items() if WORDS[trial.words[call.at]["do"]].call == "effect"]
    found = defaultdict(set)
    while todo:
        at, is_value, _ = (value := todo.pop()).partition("~")
        if is_value and at in trial.words and value not in found[at]:
            found[at].add(value)
            todo += calls[value].seen if value in calls else ()
            if WORDS[trial.words[at]["do"]].call and value not in calls and not trial.task_of(at).is_cut:
                yield Fault("value", f"no service has answered {value}")
    for at, values in found.items():
        task = trial.task_of(at)
        if len(values) > 1 and not (_has_taken_another_path(trial, task) or _has_redone(trial, task)):
            yield Fault("value", f"one word has two values: {values}")


def _runs(trial, _):
    """Only a kill or a review is a reason to start the agent again, or to give it a message twice."""
    if trial.notes["start", ""] > len(trial.kills) + len(trial.reviews):
        yield Fault(
            "restart", f"the agent has started {trial.notes['start', '']} times, at {len(trial.kills)} kills"
        )
    again = [at for (what, at), count in trial.notes.items() if what == "turn" and count > 1]
    if again and not trial.kills:
        yield Fault("run again", f"without a kill, the agent has got these messages again: {again}")


def _clients(trial, _):
    """Only the sidecar's death breaks a client's connection, and only a lost store gets the client an error."""
    stalls = ("pause", "quota") if trial.deployment.store else ()  # Postgres gives up on a stalled sidecar
    for error in trial.errors:
        if error.is_broken_connection:
            is_allowed = error.met_dead_sidecar
        else:
            is_allowed = "store_unavailable" in error.text and error.happened & {"outage", *stalls}
        if not is_allowed:
            yield Fault("client", error.text)


def _answers(trial, _):
    """An operator who knows what the services have done can answer every review."""
    for at, reason in trial.unanswered.items():
        yield Fault("unanswered", f"the services' records do not answer the review {reason} of {at}")


def _verdicts(trial, _):
    """A task that is called protected has its outcome alone, with no review but for an effect in flight.

    The other checks compare the outcomes. They allow a difference only for the causes that this one lists.
    """
    for tasks in trial.conversations:
        for index, task in enumerate(tasks):
            if task.verdict != "protected":
                continue
            costs = [f"the review {reason}" for reason in sorted(task.reviews - {IN_FLIGHT})]
            if any(earlier.verdict != "protected" for earlier in tasks[:index]):
                costs = [cost for cost in costs if cost != "the review stored_session"]  # their verdict warns
            elif is_flagged_forgotten(task):
                costs.append("the loss of its conversation")
            if _has_repeated_unrecorded(trial, task):
                costs.append("a repeat of an unrecorded step")
            if costs:
                yield Fault("verdict", f"{task.at} is called protected, but a kill has cost {', '.join(costs)}")


def _has_repeated_unrecorded(trial, task):
    own = (call.at for call in trial.calls if trial.task_of(call.at) is task and not trial.was_cut(call.at))
    return any(count > 1 and _is_unrecorded(trial, at, trial.crowded) for at, count in Counter(own).items())


def doubted_words(trial, task, review, requests):
    """Returns for each step of a review the words that it may be about. Requests name theirs, except in SQL.

    Raises:
        Fault: the docs do not allow the review, or one of its questions has been answered already.
    """
    own = {at: word for at, word in trial.words.items() if trial.task_of(at) is task and not _visit_of(at)}
    doubts = Counter(
        at for kill in trial.kills for at in kill.open if at in own and _may_need_review(own[at], kill)
    )
    found = {}
    for mark in review.get("effects") or [{"step": BURST * (review.get("cause") == "burst")}]:
        reason = mark.get("reason", review["reason"])
        among = doubts if reason == "unknown_effect" else own
        named = re.findall(rf"{trial.run}[.\w]+(?![.\w~!])", requests.get(mark["step"], ""))
        words = [trial.words[at] for at in named[:1] if at in trial.words]
        words = words or [own[at] for at in among if _fits(own[at], mark.get("call", ""))]
        if mark["step"] == BURST:
            writes = sum(trial.notes["begin", at] for at, word in own.items() if is_quick_write(word))
            is_allowed = writes > 1 and any(kill.whom != "agent" for kill in trial.kills)
        elif OWN_QUEUE in mark.get("because", ()):
            is_allowed = words and words[0].get("queued") and trial.questions[task.at, reason] < len(trial.kills)
            words = [words[0] | {"do": "draw"}] if words else []  # the job has died, whatever it has paid
        elif mark.get("use") == COLLIDES:
            words = [each for each in words if each.get("claims")]
            is_allowed = trial.kills and trial.questions[task.at, reason] < len(words)
        elif reason == "unknown_effect" and mark.get("call", "").startswith("REDIS"):
            words = _cut_writes(trial, own, *_command_of(mark, requests))
            asked = words and (words[-1]["at"], words[-1]["doubted"])
            is_allowed = words and trial.questions[asked] < words.count(words[-1])
            trial.questions.update([asked] if words else ())
            words, reason = words[-1:], "Redis write"
        elif reason == "unknown_effect" and "serves several tasks" in mark.get("use", ""):
            is_allowed = trial.kills and any(map(UNAWAITED_CODER.search, trial.words))
        elif reason == "unknown_effect":
            is_allowed = trial.questions[task.at, reason] < doubts.total()
        elif reason == "diverged" and mark.get("use") == MOVED:
            is_allowed = any(own[at]["do"] == "lock" for kill in trial.kills for at in kill.open if at in own)
        elif reason == "diverged" and [each["do"] for each in words] == ["pay_pid"]:
            is_allowed = trial.kills and not trial.questions[words[0]["at"], reason]
            trial.questions[words[0]["at"], reason] += 1
        else:
            is_allowed = _is_rarer_reason(trial, task, reason)
        if not is_allowed:
            raise Fault(f"review {reason}", f"{task.at} needs a review: {json.dumps(review)}")
        trial.questions[task.at, reason] += 1
        found[mark["step"]] = words
    return found


def _command_of(mark, requests):
    """Returns the key of a review's Redis command, and which step of its word that is."""
    key = KEY.search(requests.get(mark["step"], ""))
    return key and key[0], STEPS.get(mark.get("call", "").rpartition("#")[2])


def _cut_writes(trial, own, key, step):
    """Returns for each kill the word whose Redis write may have been in flight, with that step as ``doubted``."""
    found = []
    for kill in trial.kills if key and step not in (None, "read") else ():
        # An agent that outlives its sidecar by a moment begins further words.
        for at in [at for at in _sharing(trial, key) if at in own and at in kill.open][:1]:
            is_inside_lock = kill.whom == "agent" and any(each.startswith(f"{at}.") for each in kill.open)
            found += [] if is_inside_lock else [own[at] | {"doubted": step}]
    return found


def is_quick_write(word):
    """Whether a word writes to SQLite or Redis. It may make several writes, which may form a burst."""
    return word["do"] in REDIS or (word["do"] in SQL and word.get("database") == "sqlite")


def _fits(word, label):
    if label.startswith("SQL"):
        return word["do"] in SQL
    return label.startswith("RUN") and word["do"] == "order"


def _may_need_review(word, kill):
    """The table "What a kill costs", for a word that was open at a kill."""
    if word["do"] in REDIS:  # see ``_cut_writes``
        return False
    if word["do"] in SQL:
        return word.get("database") == "sqlite"
    if kill.whom == "agent":
        return word["do"] == "mcp_refund"  # the tool waits for a reply that the dead agent cannot give
    return WORDS[word["do"]].call == "effect" or (word["do"] in ("command", "order") and not COMMANDS_ARE_OBSERVED)


def _is_rarer_reason(trial, task, reason):
    """The reasons in ``docs/reference/replay.md`` that a program can give."""
    if not trial.kills:
        return False
    if reason == "session_lost":
        stdio = any(word.get("transport") == "stdio" for word in trial.words.values())
        return stdio and any(kill.whom != "agent" for kill in trial.kills)
    if reason == "stored_session":  # a conversation that was not given back
        return _follows_unreplayable(trial, task)
    if reason == "workspace":  # a change just before the host's death, or those of a task that is in review
        return any(kill.whom == "both" for kill in trial.kills) or trial.questions.total() > 0
    if reason == "unknown_origin":  # an effect that no task awaits, beside another task
        return any(UNAWAITED.search(at) and _is_effect(trial, at) for at in trial.crowded)
    is_audited = "audit" in trial.deployment.traits and trial.deployment.is_polled  # "Other routes of the agent"
    if reason == "open_question":  # a re-run that was given up counts as one that may have asked again
        return is_audited or _tool_has_asked(trial, task) or _was_stopped_in_a_process_that_stays(trial, task)
    return reason == "diverged" and (
        is_audited
        or any(check(trial, task) for check in (_tool_has_asked, _has_forgotten, _has_redone, _has_lost_command))
    )


def _was_stopped_in_a_process_that_stays(trial, task):
    """Whether a review has stopped a task that asks, where a restart would cost another conversation its turns."""
    others = [each for tasks in trial.conversations if task not in tasks for each in tasks]
    has_had_review = any(count for (at, _), count in trial.questions.items() if at == task.at)
    return bool(task.questions) and has_had_review and any(_is_unreplayable(trial, each) for each in others)


def _is_unreplayable(trial, task):
    if _tool_has_asked(trial, task):
        return True
    has_obstacle = uses(task.words, "pay_pid") or _has_unrecorded(trial, task, trial.crowded)
    return bool(trial.kills) and (has_obstacle or _has_late_effect(trial, task))


def _has_late_effect(trial, task):
    """Whether a task has begun an effect after its answer before a kill. A replay would repeat it."""
    begun = (at for kill in trial.kills for at in kill.begun if trial.task_of(at) is task)
    return any("later." in at and _is_effect(trial, at) for at in begun)


def _is_effect(trial, at):
    return WORDS[trial.words[at]["do"]].call == "effect"


def _is_unrecorded(trial, at, crowded):
    """Whether a word is a step in the background beside another task: see "What is not recorded"."""
    name = trial.words[at]["do"]
    return (
        at in crowded and "background." in at and bool(WORDS[name].call or name in ("command", "select", "lock"))
    )


def _has_unrecorded(trial, task, crowded):
    return any(_is_unrecorded(trial, at, crowded) for at in crowded if trial.task_of(at) is task)


def _has_redone(trial, task):
    """Whether a re-run of a task has had to make an unrecorded step again, and so may have got a new value."""
    return any(_has_unrecorded(trial, task, kill.crowded) for kill in trial.kills)


def _has_taken_another_path(trial, task):
    """Whether the operator has let a re-run go on whose values had a reason to differ."""
    has_reason = _has_forgotten(trial, task) or _has_lost_command(trial, task)
    return has_reason and trial.questions[task.at, "diverged"] > 0


def _has_lost_command(trial, task):
    """Whether a command has died with its sidecar. It may have written files, so the earlier ones run again."""
    lost = (at for kill in trial.kills if kill.whom != "agent" for at in kill.open)
    return any(trial.task_of(at) is task and trial.words[at]["do"] in COMMANDS for at in lost)


def _tool_has_asked(trial, task):
    """Whether an MCP tool may have put its question before a kill. A replay of its call does not ask again."""
    return any(
        at.startswith(f"{task.at}.") and at.endswith("mcp_refund") for kill in trial.kills for at in kill.begun
    )


def _has_forgotten(trial, task):
    """Whether a task is flagged as having lost its conversation, and an earlier task could not be replayed."""
    return is_flagged_forgotten(task) and _follows_unreplayable(trial, task)


def is_flagged_forgotten(task):
    return any(key.endswith("/forgotten") for key in task.metadata)


def _follows_unreplayable(trial, task):
    [tasks] = [each for each in trial.conversations if task in each]
    return any(_is_unreplayable(trial, each) for each in tasks[: tasks.index(task)])
