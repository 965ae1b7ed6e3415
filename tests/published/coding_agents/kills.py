"""Runs jobs under one sidecar, kills a process at a chosen point of each, and judges the outcome."""

import json
import secrets
import threading
import time
from contextlib import ExitStack, suppress
from typing import NamedTuple

import httpx
import psutil

from bridge.journal import Kind
from bridge.lifecycle.states import FINAL
from sidecar.ops.readonly import open_journals
from sidecar.testing.postgres import PostgresServer
from tests.published.coding_agents.catalog import filled
from tests.published.coding_agents.defaults import DEFAULTS
from tests.published.coding_agents.models import Model
from tests.published.coding_agents.providers import Providers
from tests.published.coding_agents.task import NAME, PAUSE, STEPS, Job, empty
from tests.published.harness import Served
from tests.published.servers import Server, Shop
from tests.published.syscalls import Trace

VICTIMS = ("agent", "cli", "all", "host")
"""The agent's process; only its CLI child; the sidecar too; or these and every file of their host."""
SLOW_STEPS = ("test", "commit", "issue", "push")
DEADLINE_S = 90
_RESTING = {*FINAL, "review", "suspended"}
_POLL_S = 0.03


class Point(NamedTuple):
    """When to kill: while the ``model`` orders a step, ``inside`` its command, or ``after`` the order."""

    phase: str
    step: str
    delay_ms: int = 0

    @classmethod
    def parse(cls, text):
        """Parses what ``str`` returns, such as ``inside:push`` or ``after:edit:20``."""
        phase, step, *delay = text.split(":")
        if step not in {"model": STEPS, "inside": SLOW_STEPS, "after": STEPS[:-1]}.get(phase, ()):
            raise ValueError(text)
        return cls(phase, step, *map(int, delay))

    @classmethod
    def draw(cls, random):
        """Returns a random point. Most delays are short, as most tools are."""
        return random.choice([
            cls("model", random.choice(STEPS)),
            cls("inside", random.choice(SLOW_STEPS)),
            cls("after", random.choice(STEPS[:-1]), int(200 * random.random() ** 2)),
        ])  # fmt: skip

    def __str__(self):
        return f"{self.phase}:{self.step}" + (f":{self.delay_ms}" if self.phase == "after" else "")


class Tracker(Shop):
    """Files an issue with ``server.file``."""

    def do_POST(self):
        self.server.file(NAME.search(self.path)[0], self.body().decode())
        self.answer(201, f"filed as {secrets.token_hex(4)}\n".encode())


class Rig:
    """An agent under a sidecar, with a model and a tracker. It serves one trial after another."""

    job_type = Job

    def __init__(self, agent, command, directory, *, victim, conversations, asks_review=False, before=()):
        self._before = before
        self._options = ["--unrecorded", "review"] * asks_review
        self._agent, self._command, self._directory = agent, command, directory
        self._victim, self._conversations = victim, conversations
        self._workspace = str(directory / "work" / ("{context}" if conversations > 1 else "repository"))
        self._jobs, self._streams, self._target, self._point = {}, {}, None, None
        self._reached, self._killed = threading.Event(), threading.Event()
        with ExitStack() as stack:
            self._model = stack.enter_context(
                Providers(directory) if agent in DEFAULTS.values() else Server(Model)
            )
            self._tracker = stack.enter_context(Server(Tracker))
            self._model.reply, self._tracker.file = self._reply, self._file
            self._store = f"sqlite:///{directory}/journal.db"
            if victim == "host":
                self._store = stack.enter_context(PostgresServer({"fsync": "off"})).create_database()
            (directory / "key").write_text(secrets.token_hex(32))
            self._served = self._serve()
            stack.callback(lambda: self._served.__exit__())  # noqa: PLW0108 - a lost host is replaced
            self._served.ready()
            self._journals = stack.enter_context(open_journals(self._store))
            self._stack = stack.pop_all()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._stack.close()

    def _serve(self):
        """Starts a sidecar and its agent on a host that has no files yet."""
        for name in ("home", "tmp", "work"):  # the state directory is in the home directory
            empty(self._directory / name)
        if self._conversations == 1:
            empty(self._directory / "work" / "repository")
        env = {**self._agent.prepare(self._directory, self._model.url), "WORKSPACE": self._workspace}
        env |= getattr(self._model, "env", {})
        options = ["--workspace", self._workspace, "--secret-key-file", self._directory / "key", *self._options]
        return Served(
            self._command, self._directory, sidecar=True, env=env, options=options, store=self._store,
            cwd=self._directory / "tmp", before=self._before,
        )  # fmt: skip

    def trial(self, point=None, tested=0):
        """Runs one job in each conversation, and kills when the first reaches the point. Returns their rows.

        With ``tested``, ``dhp-sidecar test --kill`` then tries so many steps of the first task.
        """
        self._reached, self._killed = threading.Event(), threading.Event()
        self._model.seen.clear()
        self._served.ready()
        jobs = [self._new_job() for _ in range(self._conversations)]
        self._target, self._point, began = jobs[0], point, time.monotonic()
        tasks = [self._send(each) for each in jobs]
        is_killed = point is not None and self._kill_at(point, tasks[0])
        _until(lambda: all(self._state(each) in _RESTING for each in tasks), 0.1)
        self._served.ready()
        rows = [self._row(job, task, is_killed) for job, task in zip(jobs, tasks, strict=True)]
        if point and not is_killed:
            rows[0]["faults"].append("nothing was killed")
        if tested:
            rows[0]["test_kill"], faults = self._tested(jobs[0], tasks[0], tested)
            rows[0]["faults"] += faults
        for task in tasks:
            self._end(task)
        (self._directory / f"requests-{jobs[0].name}.json").write_text(json.dumps(self._model.seen))
        return [{**each, "point": str(point or "clean"), "seconds": time.monotonic() - began} for each in rows]

    def _end(self, task):
        if self._state(task) not in FINAL:
            self._call("CancelTask", "tasks/cancel", {"id": task})
            _until(lambda: self._state(task) in FINAL)

    def watch(self):
        """Like ``trial`` without a kill. What only strace has seen is a fault."""
        with Trace(self._served, self._directory / "trace") as trace:
            rows = self.trial()
        rows[0]["faults"] += trace.unexplained([each["task"] for each in rows], str(self._directory / "work"))
        return [each | {"protection": self._served.protection(each["task"])} for each in rows]

    def _tested(self, job, task, count):
        """Returns the exit status of ``test --kill``, and the faults. It must reach neither model nor tracker."""
        answer = self._shown(job, task)
        before = len(job.paid), job.counts(), job.faults(answer)
        done = self._served.test_kills(task, "--kills", count, "--secret-key-file", self._directory / "key")
        (self._directory / "tested").write_text(done.stdout + done.stderr)
        faults = [f"test --kill exits with {done.returncode}:\n{done.stdout}{done.stderr}"] * bool(done.returncode)
        has_changed = before != (len(job.paid), job.counts(), job.faults(answer))
        return done.returncode, faults + ["test --kill has changed the world"] * has_changed

    def _new_job(self):
        name = f"job-{len(self._jobs):04}"
        workspace = self._directory / self._workspace.format(context=name)
        self._jobs[name] = self.job_type(name, workspace, self._directory / "remotes" / name, self._tracker.url)
        return self._jobs[name]

    def _reply(self, request, results):
        job = self._jobs[NAME.search(json.dumps(request))[0]]
        answer = job.reply(self._agent, request, results)
        if job is self._target and self._point and self._point.step == job.paid[-1]:
            if self._point.phase == "model":
                self._wait_for_kill()
            elif self._point[:2] != ("inside", "issue"):
                self._reached.set()
        return answer

    def _file(self, name, text):
        self._jobs[name].issues.append(text)
        if self._jobs[name] is self._target and self._point == Point("inside", "issue"):
            self._wait_for_kill()

    def _wait_for_kill(self):
        self._reached.set()
        self._killed.wait(DEADLINE_S)

    def _request(self, method, old_method, params):
        is_old = self._agent.version == "0.3"
        body = {"jsonrpc": "2.0", "id": 1, "method": old_method if is_old else method, "params": params}
        url = self._served.url + ("/" if is_old else "/rpc")
        return {"method": "POST", "url": url, "json": body, "headers": {"A2A-Version": self._agent.version}}

    def _call(self, *request):
        return self._served.web.request(**self._request(*request)).text

    def _send(self, job):
        """Sends a job's prompt, and returns the id of its task. The client listens for as long as it can."""
        message = {"role": "ROLE_USER", "parts": [{"text": job.prompt}]}
        if self._agent.version == "0.3":
            message = {"kind": "message", "role": "user", "parts": [{"kind": "text", "text": job.prompt}]}
        message |= {"messageId": job.name, "contextId": job.name}
        message["metadata"] = filled(self._agent.metadata, workspace=job.workspace)
        request, lines = self._request("SendStreamingMessage", "message/stream", {"message": message}), []
        self._streams[job.name] = lines

        def listen():
            with suppress(httpx.TransportError), httpx.stream(**request, trust_env=False, timeout=None) as answer:
                lines.extend(each for each in answer.iter_lines() if "{" in each)

        threading.Thread(target=listen, daemon=True).start()
        assert _until(lambda: lines), self._served.log()[-3000:]
        first = json.loads(lines[0].removeprefix("data:"))
        assert "result" in first, first
        return first["result"].get("task", first["result"])["id"]

    def _shown(self, job, task):
        """Returns what a client has of a task. Gemini CLI's own Task has no history, so the stream counts too."""
        return "\n".join([self._call("GetTask", "tasks/get", {"id": task}), *self._streams[job.name]])

    def _state(self, task):
        return self._journals.view(self._journals.journal_of(task)).state

    def _kill_at(self, point, task):
        """Returns whether the job has reached the point, and the victim was there."""
        _until(lambda: self._reached.wait(0.2) or self._state(task) in _RESTING, 0)
        if point.phase == "inside" and point.step != "issue":
            _until(
                lambda: self._target.paid[-1] != point.step or self._is_pausing() or self._state(task) in _RESTING
            )
        time.sleep(point.delay_ms / 1000)
        victims = self._victims() if self._reached.is_set() else []
        for each in victims:
            with suppress(psutil.NoSuchProcess):
                each.kill()
        self._point = None
        self._killed.set()
        if victims and self._victim in ("all", "host"):
            self._served.process.wait()
            _until(lambda: not _matching(victims, lambda each: each.status() != psutil.STATUS_ZOMBIE))
            if self._victim == "host":
                self._served.__exit__()
                self._served = self._serve()
            else:
                self._served.start()
        return bool(victims)

    def _is_pausing(self):
        return _matching(self._served.family(), lambda each: each.cmdline() == PAUSE and self._target.name in (
            each.cwd() if self._conversations > 1 else self._target.name
        ))  # fmt: skip

    def _victims(self):
        family = self._served.family()
        if self._victim == "agent":
            return _matching(family, lambda each: each.cmdline()[:2] == [*map(str, self._command[:2])])[:1]
        if self._victim == "cli":
            own = str(self._target.workspace)
            return _matching(family, lambda each: each.name() == self._agent.cli and each.cwd() == own)[:1]
        return family

    def _row(self, job, task, is_killed):
        state, entries = self._state(task), self._journals.entries(self._journals.journal_of(task))
        reviews = [json.loads(each.body) for each in entries if each.kind is Kind.REVIEW]
        # The sidecar's death may cost the step in flight: its model call, its commit, or a review.
        may_lose_step = is_killed and self._victim in ("all", "host")
        again = len(job.paid) - len({*job.paid})
        faults = [f"paid again for {again}"] if again > may_lose_step else []
        if state == "review":
            steps = [each["step"] for each in reviews[-1].get("effects") or ()]
            state = f"review:{reviews[-1]['reason']}"
            if not may_lose_step or state != "review:unknown_effect" or again:
                faults.append(f"review of {steps}: {reviews[-1].get('detail', '')[:200]}")
            faults += [f"{count} {name}" for name, count in job.counts().items() if count > 1]
        elif state == self._agent.ends_in:
            faults += job.faults(self._shown(job, task))
            faults += ["a commit is displaced"] * (job.displaced_commits() > may_lose_step)
        else:
            faults.append(f"it stopped at {job.paid[-1:]}")
        runs = max((json.loads(each.body).get("run", 0) for each in entries if each.kind is Kind.CALL), default=0)
        return {
            "task": task,
            "state": state,
            "runs": runs,
            "verdict": self._served.protection(task)["verdict"],
            "paid": len(job.paid),
            **job.counts(),
            "faults": faults,
        }


def _matching(processes, condition):
    found = []
    for each in processes:
        with suppress(psutil.Error):
            found += [each] if condition(each) else []
    return found


def _until(condition, poll_s=_POLL_S):
    """Returns whether a condition came true in time."""
    deadline = time.monotonic() + DEADLINE_S
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(poll_s)
    return True
