"""One run of a program on a deployment: its clients, the world's events and an operator. It only observes."""

from __future__ import annotations

import asyncio
import itertools
import json
import secrets
import time
from collections import Counter, defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from http import HTTPStatus

import aiohttp

from tests.generator import keys, oracle
from tests.generator.programs import EVENTS, MOMENTS, REDIS, WORDS, labelled, uses, walk
from tests.generator.services import Call

EXTENSION = "urn:dhp:a2a:durable-handoff:v1"
HEADERS = {"A2A-Version": "1.0", "A2A-Extensions": EXTENSION}
"""With the extension, a client may repeat a message that was not acknowledged."""
ENDED = ("COMPLETED", "CANCELED", "FAILED", "REJECTED")
KILLS_MAX = 3
"""Five crashes make a dead letter."""
GO_ON_IF_DONE = ("stored_session", "open_question")
"""For these questions, ``not_done`` would only try the same again."""
POLL_S = 0.1
HOLD_S, COMMIT_S = 20, 2
ANSWER_S = {"heartbeat": 0.2, "poll": 0.1}
"""These words' calls take a while, so that a replay is quicker than the first run."""


class RpcError(Exception):
    pass


@dataclass
class Task:
    """A task as its client and the operator see it.

    Attributes:
        is_cut: the client or the operator has tried to end it.
        reviews: the reasons of its reviews.
        verdict: that of ``show``, if a kill may have cost its conversation something.
    """

    at: str
    words: list
    is_last: bool
    id: str = ""
    state: str = ""
    message: str = ""
    metadata: dict = field(default_factory=dict)
    questions: list = field(default_factory=list)
    artifacts: list = field(default_factory=list)
    is_cut: bool = False
    must_end_as: str = ""
    reviews: set = field(default_factory=set)
    verdict: str = ""


@dataclass
class Kill:
    """The labels of the words that the agent had begun, and of those among them that it had not finished.

    ``crowded`` is ``Trial.crowded`` at that moment, without the words of tasks that had ended.
    ``lingering`` has the ``later`` words whose work had not ended.
    """

    whom: str
    begun: set = field(default_factory=set)
    open: set = field(default_factory=set)
    crowded: set = field(default_factory=set)
    lingering: set = field(default_factory=set)


@dataclass(frozen=True)
class ClientError:
    """A client's failed request, with the names of the events up to then."""

    text: str
    is_broken_connection: bool
    met_dead_sidecar: bool
    happened: frozenset


@dataclass
class Span:
    """One process's run of a word, by the host's clock. ``ended`` is 0 unless it got to the end."""

    began: float
    ended: float = 0
    beats: int = 0


class Trial:
    """Plays a program, and keeps what the oracle needs.

    Attributes:
        run: the first part of this run's labels.
        words: the words by their labels.
        calls: what the services have carried out.
        keys: what Redis has at the end.
        visits: the results of the requests to ``/chat``; None if a kill may have hit one, or it has no control.
        notes: how often the agent has printed each ``(note, label)``.
        spans: for each word, its runs in their order.
        preambles: for each ``dated`` word, the texts of the processes that have run it.
        questions: how many the reviews have asked, by a task's or a word's label and the reason.
        unanswered: by task, the reason of a review that the services' records could not answer.
        crowded: the labels of the words that the agent was running during a turn of another conversation.
        happened: the names of the events so far.
        errors: the failures of the clients' requests.
        faults: what went wrong in a way that has stopped the run.
    """

    def __init__(self, program, deployment, services, web, patience_s):
        self.run, self.deployment = f"r{secrets.token_hex(4)}", deployment
        self._services, self._web, self._patience_s = services, web, patience_s
        self.conversations = [*self._conversations(program)]
        self.tasks = {task.at: task for tasks in self.conversations for task in tasks}
        everything = walk([task.words for task in self.tasks.values()])
        self.words = {each["at"]: each for each in everything if each["do"] in WORDS}
        self.calls, self.visits, self.kills, self.reviews, self.errors, self.faults = [], {}, [], [], [], []
        self.notes, self.happened, self.timeline = Counter(), set(), []
        self.spans, self.preambles, self._given_up = defaultdict(list), defaultdict(set), set()
        self._open, self._fired, self._needed = set(), {}, []
        self._lingering, self._running, self._in_turn, self.crowded = set(), set(), set(), set()
        self._stores_answers = any(each.get("stores") for each in self.words.values())
        self._sidecar_kills = self._sidecar_restarts = 0
        self._unsettled = {}  # by task, its last database write and when that ended
        self.questions, self.unanswered, self._doubted = Counter(), {}, {}
        self.keys, self._redis = {}, services.redis if uses(program, *REDIS) else None
        assert self._redis or not uses(program, *REDIS), keys.NO_REDIS
        self._killing, self._ending = asyncio.Lock(), asyncio.Event()
        self._began = self._progress = time.monotonic()

    def _conversations(self, program):
        events = ["visit"] if self.deployment.is_alone else [*EVENTS]
        for number, conversation in enumerate(program["conversations"]):
            for copy in range(conversation["copies"]):
                tasks = []
                for index, words in enumerate(conversation["tasks"]):
                    at = f"{self.run}.c{number}x{copy}t{index}"
                    is_last = index == len(conversation["tasks"]) - 1
                    tasks.append(Task(at, labelled(words, at, () if copy else events), is_last))
                yield tasks

    def task_of(self, at):
        return self.tasks[".".join(at.split(".")[:2])]

    def was_cut(self, at):
        """Whether a kill has hit a word."""
        return any(at in kill.open for kill in self.kills)

    def _log(self, text):
        self._progress = time.monotonic()
        self.timeline.append(f"{self._progress - self._began:7.2f} {text}".replace(f"{self.run}.", ""))

    async def play(self):
        self.deployment.notes()
        self._services.listeners[self.run] = self._called
        if self._redis:
            self._redis.listeners[self.run] = self._relayed
        try:
            async with asyncio.TaskGroup() as self._group:
                watchers = [self._group.create_task(each) for each in (self._watch(), self._operate())]
                await asyncio.gather(*(self._group.create_task(self._talk(each)) for each in self.conversations))
                await self._settle()
                for each in watchers:
                    each.cancel()
        except* oracle.Fault as stopped:
            self.faults += stopped.exceptions[:1]
        finally:
            del self._services.listeners[self.run]
            if self._redis:
                del self._redis.listeners[self.run]
        self.keys = await self._keys()
        self.calls += await self._services.rows(self.run)
        self.calls += [Call(at, seen, "done") for at, seen in keys.writes(self.keys, self.words)]
        if self.kills and not self.faults:
            await self._read_verdicts()
        return self

    async def _read_verdicts(self):
        """Asks only about the conversations in which the oracle may allow a cost, since each needs a process."""
        has_background = {self.task_of(at).at for at in self.crowded if oracle.UNAWAITED.search(at)}
        for tasks in self.conversations:
            if any(
                task.reviews or oracle.is_flagged_forgotten(task) or task.at in has_background for task in tasks
            ):
                for task in (task for task in tasks if task.id):
                    task.verdict = await self.deployment.verdict_of(task.id)
                    self._log(f"verdict: {task.at} is {task.verdict}")

    async def _keys(self):
        return await self._redis.keys(self.run) if self._redis else {}

    async def _settle(self):
        """Ends the faults, and waits for the work that outlasts the tasks."""
        self._ending.set()
        self._read_notes()
        while self._is_lingering() or not all(each.done() for each in self._needed):
            await asyncio.sleep(0.01)
        await self.deployment.ready(self._web)
        self._read_notes()

    def _is_lingering(self):
        return any(self.task_of(at).state == "COMPLETED" for at in self._lingering)

    def _spawn(self, work):
        self._needed.append(task := self._group.create_task(work))
        return task

    # What the agent and the services report

    async def _watch(self):
        while True:
            self._read_notes()
            if not (self.deployment.process.alive or self._killing.locked()):
                raise oracle.Fault("exit", f"the process has exited: {self.deployment.process.lines()[-3:]}")
            if time.monotonic() > self._progress + self._patience_s:
                waiting = {task.at: task.state for task in self.tasks.values() if task.state not in ENDED}
                raise oracle.Fault("stuck", f"nothing happens; tasks {waiting}, words {sorted(self._open)}")
            await asyncio.sleep(0.01)

    def _read_notes(self):
        for note in self.deployment.notes():
            what, at = note["note"], note["at"]
            if at and not at.startswith(self.run):
                continue
            self._log(f"agent {note['pid']}: {what} {at}")
            self.notes[what, at] += 1
            self._note_running(what, at)
            self._note_timing(note)
            if what == "start":
                self._lingering.clear()
            elif what == "gate":
                self._fire(at, "before")
            elif what == "lingers":
                self._lingering.add(at)
            elif what == "settled":
                self._lingering.discard(at)
            elif what == "end":
                self._open.discard(at)
                if oracle.is_quick_write(self.words[at]):
                    self._unsettled[self.task_of(at).at] = at, time.monotonic()
            elif what == "begin" and not self.notes["end", at]:
                self._open.add(at)
                if not oracle.is_held(self.words[at]):
                    self._fire(at, "during")

    def _note_running(self, what, at):
        if what == "begin":
            self._running.add(at)
            self._note_crowded()
        elif what in ("end", "error"):
            self._running.discard(at)

    def _note_timing(self, note):
        what, at = note["note"], note["at"]
        if what == "start":
            self._given_up.clear()
        elif what == "gave up":
            self._given_up.add(at)
        elif what == "preamble":
            self.preambles[at].add(note["value"])
        elif what == "begin":
            self.spans[at].append(Span(note["clock"]))
        elif what == "end":
            self.spans[at][-1].ended = note["clock"]
        elif what == "beats":
            self.spans[at][-1].beats = note["value"]

    def _note_crowded(self):
        self.crowded |= {at for at in self._running if self._in_turn - {self.task_of(at).at}}

    async def _called(self, call):
        self._log(f"service: {call.at} gets {call.answer}")
        self.calls.append(call)
        self._unsettled.pop(self.task_of(call.at).at, None)  # its intent was committed after that outcome
        kills = len(self.kills)
        await self._events_of(call.at)
        word = self.words[call.at]
        if word["do"] in ANSWER_S:
            await asyncio.sleep(ANSWER_S[word["do"]])
        elif word.get("gives_up"):
            await self._hold(word, kills)

    async def _relayed(self, key, step, has_landed):
        """Holds a Redis command or its reply back for its word's events. Returns whether they have killed."""
        self._read_notes()
        if has_landed:
            self._log(f"redis: {step} {key}")
        for at, word in self.words.items():
            is_meant = (word.get("key"), word.get("held"), word.get("lands")) == (key, step, has_landed)
            if is_meant and at in self._open and (at, "during") not in self._fired:
                kills = len(self.kills)
                await self._events_of(at)
                return len(self.kills) > kills and uses(word.get("during"), "kill")
        return False

    async def _hold(self, word, kills):
        """Keeps an answer back until the agent has paid for giving up.

        A re-run and a review both wait for open calls. So a kill lets it go too, as does a payment that hangs.
        """
        self._read_notes()  # an earlier process may have given up, and this one not yet
        at, end = word["at"], time.monotonic() + HOLD_S
        while not (at in self._given_up or self.was_cut(at) or len(self.kills) > kills or self._ending.is_set()):
            if time.monotonic() > end and word["payment"]["at"] in self._running:
                return
            await asyncio.sleep(0.01)

    async def _events_of(self, at):
        if self.words[at].get("during"):
            await asyncio.wait([self._fire(at, "during")])

    # The world's events

    def _fire(self, at, moment):
        async def happen():
            if moment == "during" and self.words[at]["do"] == "wait" and self.words[at].get(moment):
                await asyncio.sleep(self.words[at]["seconds"] * oracle.SERVED_SHARE)
            for event in self.words[at].get(moment, ()):
                if not self._ending.is_set():
                    self._log(f"event: {event['at']} {event.get('whom', '')}")
                    self.happened.add(event["do"])
                    await getattr(self, f"_do_{event['do']}")(event)
            if moment == "before":
                (self.deployment.gates / at).touch()

        if (at, moment) not in self._fired:
            self._fired[at, moment] = self._spawn(happen())
        return self._fired[at, moment]

    async def _last(self, event):
        """Waits for as long as an event lasts. It ends early with the program."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._ending.wait(), event["seconds"])
        self._log(f"over: {event['at']}")

    async def _do_pause(self, event):
        async def pause():
            with self.deployment.stopped(event["whom"]):
                await self._last(event)

        self._spawn(pause())
        await asyncio.sleep(0)

    async def _do_quota(self, event):
        throttle = self._group.create_task(self.deployment.throttle(event["whom"], event["period"]))
        self._spawn(self._last(event)).add_done_callback(lambda _: throttle.cancel())
        await asyncio.sleep(0)

    async def _do_outage(self, event):
        async def end():
            await self._last(event)
            await self.deployment.start_store()

        await self.deployment.stop_store()
        self._spawn(end())
        await asyncio.sleep(event.get("head_start", 0) * event["seconds"])

    async def _do_kill(self, event):
        async def recover():
            if event["whom"] != "agent":
                await self.deployment.restart(self._web)
                self._sidecar_restarts += 1
            self._killing.release()

        await self._killing.acquire()
        if len(self.kills) == KILLS_MAX:
            self._killing.release()
            return
        self.kills.append(kill := Kill(event["whom"]))
        if event.get("midnight"):
            self.deployment.change_date()
        self._sidecar_kills += kill.whom != "agent"
        await self.deployment.kill(kill.whom)
        self._read_notes()
        kill.begun, kill.open = {at for what, at in self.notes if what == "begin"}, set(self._open)
        kill.open |= set() if kill.whom == "agent" else self._last_writes()
        kill.crowded = {at for at in self.crowded if self.task_of(at).state not in ENDED}
        kill.lingering = set(self._lingering)
        self._lingering.clear()
        self._spawn(recover())

    def _last_writes(self):
        """Returns the database writes whose outcomes may still await their commit, which no agent waits for.

        A held write has been sent, so the outcome before it has been committed.
        """
        held = (at for at in self._open if oracle.is_held(self.words[at]))
        is_writing = {self.task_of(at).at for at in held if oracle.is_quick_write(self.words[at])}
        return {
            at
            for task, (at, ended) in self._unsettled.items()
            if task not in is_writing and time.monotonic() < ended + COMMIT_S
        }

    async def _do_cancel(self, event):
        task = self.task_of(event["at"])
        if not task.is_last:  # a later task would depend on how far this one has come
            return
        task.is_cut = True
        while not task.id:
            await asyncio.sleep(0.01)
        while task.state not in ENDED:
            restarts = self._sidecar_restarts
            try:
                answer = await self._rpc("CancelTask", {"id": task.id})
            except (RpcError, aiohttp.ClientError) as error:
                if "-32002" in str(error):  # it has ended
                    return
                await self._failed("CancelTask", error, restarts)
            else:
                task.must_end_as = answer["status"]["state"].removeprefix("TASK_STATE_")
                task.must_end_as = task.must_end_as if task.must_end_as in ENDED else ""
                return

    async def _do_visit(self, event):
        while True:
            kills = len(self.kills) - self._killing.locked()
            try:
                url, headers = f"{self.deployment.agent_url}/chat", self.deployment.headers
                async with self._web.post(url, json=event["words"], headers=headers) as answer:
                    result = await answer.json()
            except aiohttp.ClientConnectorError:  # the agent is starting
                await asyncio.sleep(POLL_S)
                continue
            except aiohttp.ClientError as error:
                result = [f"{event['at']}!{error!r}"]
            self.visits[event["at"]] = result if kills == len(self.kills) else None
            return

    # The clients

    async def _talk(self, tasks):
        context = {} if len(tasks) > 1 else {"contextId": secrets.token_hex(8)}  # the server makes the former's
        for task in tasks:
            self._read_notes()
            while self._stores_answers and self._is_lingering():  # the client reads the answer
                await asyncio.sleep(0.01)
            said, answered = {"at": task.at, "words": _for_the_agent(task.words)}, []
            for turn in itertools.count(1):
                self._read_notes()
                self._in_turn.add(task.at)
                self._note_crowded()
                status = await self._turn(task, context, said, answered)
                self._read_notes()
                self._in_turn.remove(task.at)
                if task.state in ENDED:
                    break
                answered.append(status)
                task.questions.append(task.message)
                if task.message in self.words:
                    await self._events_of(task.message)
                said = {"at": f"{task.at}.turn{turn}", "answer": "yes"}
            if task.state != "COMPLETED":
                return

    async def _turn(self, task, context, said, answered):
        """Sends a message, and returns the status that ends its turn."""
        message = {"messageId": secrets.token_hex(8), "role": "ROLE_USER", **context}
        message |= {"parts": [{"text": json.dumps(said)}]} | ({"taskId": task.id} if task.id else {})
        is_sent = bool(task.must_end_as)
        while True:
            restarts = self._sidecar_restarts
            try:
                if not is_sent:
                    async for event in self._send(message):
                        is_sent, task.id = True, task.id or event["task"]["id"]
                        if not context:
                            context["contextId"] = event["task"]["contextId"]
                status = await self._get(task)
                if task.state in ENDED or (task.state == "INPUT_REQUIRED" and status not in answered):
                    self._log(f"client: {task.at} is {task.state} ({task.id})")
                    return status
                await asyncio.sleep(POLL_S)
            except (RpcError, aiohttp.ClientError) as error:
                if task.is_cut and task.id:  # an ended task takes no answer
                    with suppress(RpcError, aiohttp.ClientError):
                        status = await self._get(task)
                    if task.state in ENDED:
                        return status
                await self._failed(said["at"], error, restarts)

    async def _get(self, task):
        found = await self._rpc("GetTask", {"id": task.id})
        status = found["status"]
        task.state, task.metadata = status["state"].removeprefix("TASK_STATE_"), found.get("metadata", {})
        task.message = "".join(part.get("text", "") for part in status.get("message", {}).get("parts", ()))
        parts = [part for artifact in found.get("artifacts", ()) for part in artifact.get("parts", ())]
        task.artifacts = [json.loads(part["text"]) for part in parts]
        return status

    def _post(self, method, params):
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        return self._web.post(f"{self.deployment.url}/rpc", json=body, headers=HEADERS | self.deployment.headers)

    async def _rpc(self, method, params):
        async with self._post(method, params) as answer:
            return _result(await answer.read())

    async def _send(self, message):
        if self.deployment.is_polled:
            yield await self._rpc(
                "SendMessage", {"message": message, "configuration": {"returnImmediately": True}}
            )
            return
        async with self._post("SendStreamingMessage", {"message": message}) as answer:
            if answer.content_type != "text/event-stream":
                raise RpcError(await answer.text())
            async for line in answer.content:
                if line.startswith(b"data:"):
                    yield _result(line[5:])

    async def _failed(self, what, error, restarts):
        """Notes the failure of a request that began after so many restarts of the sidecar."""
        text = f"{what}: {type(error).__name__}: {error}"
        is_broken = not isinstance(error, RpcError)
        failure = ClientError(text, is_broken, self._sidecar_kills > restarts, frozenset(self.happened))
        is_limited = self.deployment.is_alone and "rate limited" in text  # the sidecar answers polls by itself
        if not is_limited and failure not in self.errors:
            self.errors.append(failure)
            self.timeline.append(f"{time.monotonic() - self._began:7.2f} client: {text}")
        await asyncio.sleep(2 * POLL_S)

    # The operator

    async def _operate(self):
        while not self.deployment.is_alone:
            await asyncio.sleep(0.5)
            if self.kills and not self.kills[-1].begun:  # the dying processes' last words are still to be read
                continue
            with suppress(aiohttp.ClientError):
                async with self._web.get(f"{self.deployment.control}/reviews") as answer:
                    reviews = (await answer.json()).get("reviews", ())
                for review in sorted(reviews, key=lambda each: each["since"]):  # one may cause the next
                    for task in (each for each in self.tasks.values() if each.id == review["task"]):
                        await self._answer(task, review)

    def _has_unawaited_work(self, task):
        return any(oracle.UNAWAITED.search(at) and self.task_of(at) is task for at in self.spans)

    async def _answer(self, task, review):
        """Answers an allowed review from the services' records, and lets a task go on if it names no call.

        If the records do not answer it, that is a fault. The task is then failed, so that the trial ends.
        """
        review.pop("advice", None)
        with suppress(RpcError):
            await self._get(task)  # for its notices
        key = task.at, review["since"]
        if key not in self._doubted:
            steps = (each["step"] for each in review.get("effects", ()) if each["step"].startswith("call-"))
            requests = {step: await self.deployment.request_of(task.id, step) for step in steps}
            if None in requests.values():
                return
            self.reviews.append(review)
            for mark in review.get("effects") or [review]:
                is_burst = mark.get("cause") == "burst"
                task.reviews.add(oracle.IN_FLIGHT if is_burst else mark.get("reason", review["reason"]))
            self._log(f"review: {task.at} {json.dumps(review)}")
            self._doubted[key] = oracle.doubted_words(self, task, review, requests)
        answers = {call.at: call.answer for call in [*self.calls, *await self._services.rows(self.run)]}
        truths, stored = {}, await self._keys()
        for step, words in self._doubted[key].items():
            if len(words) == 1 and "doubted" in words[0]:
                truths[step] = keys.truth(words[0], stored, self.words)
            elif not words and review["reason"] == "unknown_origin" and not self._has_unawaited_work(task):
                truths[step] = []  # its request is not stored, but it can only be another task's
            elif step == oracle.BURST:  # no record says which writes the journal lacks
                truths[step] = None
            elif step.startswith("call-"):
                truths[step] = _truth(task, words, answers)
                if truths[step] is None and len(self._doubted[key]) == 1 and all(map(_is_sqlite_insert, words)):
                    truths[step] = await self._count_rows(task, answers)
            elif step:
                truths[step] = [None] if step in GO_ON_IF_DONE else []
        order = {"task": task.id, "action": "fail", "why": "the operator cannot tell", "by": "generator"}
        if all(each is not None for each in truths.values()):
            done = {step: each[0] for step, each in truths.items() if each}
            order |= {
                "action": "resolve",
                "review": review["number"],
                "done": done,
                "not_done": [*truths.keys() - done.keys()],
            }
        else:
            task.is_cut, task.must_end_as = True, task.must_end_as or "FAILED"
            self.unanswered |= {} if oracle.BURST in truths else {task.at: review["reason"]}
        async with self._web.post(f"{self.deployment.control}/tasks", json=order) as answer:
            self.timeline.append(f"        operator: {order} gets {answer.status} {await answer.text()}")

    async def _count_rows(self, task, answers):
        """Judges one of several equal inserts: it has happened if there are more rows than known commits."""
        own = {at: word for at, word in self.words.items() if at.startswith(f"{task.at}.")}
        if any(word.get("claims") for word in own.values()):  # those make a second commit
            return None
        rows = [at for at, word in own.items() if at in answers and _is_sqlite_insert(word)]
        calls = await self.deployment.calls_of(task.id)
        commits = {
            call["step"]
            for call in calls
            if call["target"].startswith("sql:/") and call["effect"] and call["status"] == HTTPStatus.OK
        }
        return [None] if len(rows) > len(commits) else []


def _is_sqlite_insert(word):
    return word["do"] == "insert" and word["database"] == "sqlite" and "visit." not in word["at"]


def _truth(task, words, answers):
    """Returns a list with a step's result if it has happened, or else an empty one; None if that is not known."""
    own = (each["at"] for each in words if each["at"].startswith(f"{task.at}.") and "visit." not in each["at"])
    has_effect = [WORDS[each["do"]].call == "effect" and each["at"] in answers for each in words]
    has_effect = has_effect if any(own) else [False] * len(words)  # it may ask about another task's call
    found = [
        [_outcome(each, answers[each["at"]])] if has else [] for each, has in zip(words, has_effect, strict=True)
    ]
    return found[0] if found and all(each == found[0] for each in found) else None


def _outcome(word, answer):
    if word["do"] in oracle.SQL:
        return None
    return {"content": [{"type": "text", "text": answer}]} if word["do"].startswith("mcp_") else answer


def _result(text):
    try:
        return json.loads(text)["result"]
    except (ValueError, KeyError):
        raise RpcError(text.decode().strip()) from None


def _for_the_agent(words):
    """Returns words without their events. The agent needs to know only where to wait, and which words may ask."""
    copies = []
    for word in words:
        blocks = {key: _for_the_agent(word[key]) for key in WORDS[word["do"]].blocks}
        copy = {key: value for key, value in word.items() if key not in MOMENTS} | blocks
        asks = any(WORDS[each["do"]].asks for each in walk(copy))
        copies.append(copy | {"asks": asks, "before": bool(word.get("before"))})
    return copies
