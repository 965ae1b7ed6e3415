"""Runs one application once: two conversations of three turns, with at most one kill in the second turn."""

import json
import os
import shutil
import subprocess
import sys
import threading
import time
import uuid
from concurrent.futures import Future, wait
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path

import httpx
import psutil

from sidecar.ops.readonly import open_journals
from sidecar.testing.processes import CARD_PATH
from tests.applications.client import Client, Turn
from tests.applications.containers import Composed
from tests.applications.world import ANSWER, CUSTOMERS, KILLED_TURN, STEPS, World, order_of, prompt
from tests.published.coding_agents.session import ORDINARY_USER
from tests.published.harness import Served

WAYS = {
    "alone": "without a sidecar or a kill",
    "retry": "without a sidecar; after the kill it is started again, and the clients send their messages again",
    "sidecar": "under the sidecar, without a kill",
    "kill": "under the sidecar, with a kill",
}
POLL_S = 0.2


@dataclass
class Outcome:
    """What a trial's customers, model and shop have seen. See ``World`` for the counts.

    Attributes:
        answers: by order, the last state of its turn and the answer. A conversation ends at a review.
        refusals: the provider's errors.
        reviews: the reason for each.
        forgotten: the number of tasks that the sidecar has flagged so.
        verdicts: the sidecar's, on each task.
        error: why the trial could not be held to its end.
        costs: the seconds of its start and of its turns, and the application's CPU time in those turns, and
            in those after the first.
    """

    answers: dict = field(default_factory=dict)
    effects: dict = field(default_factory=dict)
    loop_calls: dict = field(default_factory=dict)
    side_calls: int = 0
    outlines: dict = field(default_factory=dict)
    refusals: list = field(default_factory=list)
    reviews: list = field(default_factory=list)
    forgotten: int = 0
    verdicts: list = field(default_factory=list)
    error: str = ""
    seconds: int = 0
    costs: list = field(default_factory=list)

    @classmethod
    def load(cls, directory):
        return cls(**json.loads((directory / "outcome.json").read_text()))


class TrialError(Exception):
    """The application did not start, or did not reach the point of its kill."""


def run(application, way, point, directory, model_s=0, docker=None):
    """Holds a trial in a directory, whose earlier content it replaces, and returns its outcome.

    With ``docker``, a trial under the sidecar runs in containers of that engine.
    """
    shutil.rmtree(directory, ignore_errors=True)
    (directory / "project").mkdir(parents=True)
    began, outcome = time.monotonic(), Outcome()
    has_sidecar = way in ("sidecar", "kill")
    docker = docker if has_sidecar else None
    host = docker.host if docker else "127.0.0.1"
    with World(application.tool, point, reasoning=application.reasoning, model_s=model_s, host=host) as world:
        kind = partial(_ContainerTrial, docker) if docker else _Trial
        trial = kind(application, world, directory, outcome, has_sidecar=has_sidecar)
        with trial.served:
            try:
                trial.converse(point)
            except TrialError as error:
                outcome.error = str(error)
            trial.read_journals()
    outcome.effects, outcome.loop_calls = dict(world.effects), dict(world.loop_calls)
    outcome.side_calls, outcome.outlines = world.side_calls, world.outlines
    outcome.refusals, outcome.seconds = world.provider.refusals, round(time.monotonic() - began)
    (directory / "outcome.json").write_text(json.dumps(asdict(outcome), indent=1))
    with (directory / "model.jsonl").open("w") as log:
        for exchange in world.provider.log:
            answer = exchange.refusal.message if exchange.refusal else exchange.response
            request = exchange.body if exchange.transcript else exchange.raw.decode(errors="replace")
            log.write(json.dumps({"path": exchange.path, "request": request, "response": answer}) + "\n")
    return outcome


class _Trial:
    def __init__(self, application, world, directory, outcome, *, has_sidecar):
        self._application, self._world, self._directory, self._outcome = application, world, directory, outcome
        self._store = f"sqlite:///{directory}/journal.db" if has_sidecar else None
        self._contexts = {customer: str(uuid.uuid4()) for customer in CUSTOMERS}
        self.served = self._serve(application.set_up(directory, world))
        self.served.web.headers.update(application.headers)
        self._client = Client(application, self.served)

    def _serve(self, launch):
        return Served(
            launch.command,
            self._directory,
            sidecar=bool(self._store),
            env=launch.env,
            cwd=self._directory / "project",
            card=self._application.card,
            gives_url=False,
            before=ORDINARY_USER if os.geteuid() == 0 else (),
        )

    def converse(self, point):
        began = time.monotonic()
        self._wait_until_ready()
        ready, cpu_s = time.monotonic(), self._agent_cpu_s()
        used_s = [self._agent_cpu_s() for _ in self._hold_turns(point)]
        if used_s:
            self._outcome.costs = [
                ready - began,
                time.monotonic() - ready,
                used_s[-1] - cpu_s,
                used_s[-1] - used_s[0],
            ]

    def _agent_cpu_s(self):
        """Returns the CPU time of all processes but the sidecar's, with that of their ended children."""
        total, sidecars_python = 0.0, os.path.realpath(sys.executable)
        for process in self.served.family():
            with suppress(psutil.Error):
                total += sum(process.cpu_times()[:4]) if process.exe() != sidecars_python else 0
        return total

    def _hold_turns(self, point):
        """Yields after each turn."""
        customers = CUSTOMERS
        for turn in STEPS:
            sent = self._send(customers, turn)
            if point and turn == KILLED_TURN:
                self._kill_at_gate(point, sent)
                if self._store:
                    self._wait_for_restart(sent)
                else:
                    wait(sent.values(), self._application.turn_timeout_s)
                    self.served.start()
                    self._wait_until_ready()
                    sent = self._send(customers, turn)
            ended = self._wait_for_ends(sent)
            for customer, end in ended.items():
                self._outcome.answers[order_of(customer, turn)] = _summary(end, order_of(customer, turn))
                self._contexts[customer] = end.context or self._contexts[customer]
            if not self._store and not point and not all(ANSWER.search(end.text) for end in ended.values()):
                return  # it fails alone
            customers = [customer for customer, end in ended.items() if end.state not in ("review", "no end")]
            yield

    def _wait_until_ready(self):
        try:
            _in_background(self.served.ready).result(self._application.start_timeout_s)
        except (AssertionError, TimeoutError) as error:
            raise TrialError(f"it did not start: {self.served.log()[-300:]}") from error

    def _wait_for_restart(self, sent):
        """Waits until the agent serves again, so that a slow start is not taken for a hung turn."""
        deadline = time.monotonic() + self._application.start_timeout_s
        while not all(self._end_of(*item) for item in sent.items()):
            if time.monotonic() > deadline:
                raise TrialError("it did not serve on its port again after the kill")
            if self._has_card():
                return
            time.sleep(POLL_S)

    def _has_card(self):
        with suppress(httpx.TransportError):
            card = f"http://127.0.0.1:{self.served.agent_port}{self._application.card or CARD_PATH}"
            return self.served.web.get(card, timeout=self._application.turn_timeout_s).is_success
        return False

    def _send(self, customers, turn):
        """Starts a turn of each conversation. An application that takes one at a time gets them in order."""
        sent, deadline = {}, time.monotonic() + self._application.turn_timeout_s
        for customer in customers:
            order = order_of(customer, turn)
            calls = self._world.loop_calls[order]
            sending = _in_background(self._client.send, prompt(customer, turn), self._contexts[customer])
            sent[customer] = sending
            has_follower = self._application.at_once == 1 and customer != customers[-1]
            while has_follower and self._world.loop_calls[order] == calls and time.monotonic() < deadline:
                if self._end_of(customer, sending):
                    break
                wait([sending], POLL_S / 10)
        return sent

    def _kill_at_gate(self, point, sent):
        deadline = time.monotonic() + self._application.turn_timeout_s
        while not self._is_ready_for_kill(sent):
            if time.monotonic() > deadline or all(self._end_of(*item) for item in sent.items()):
                raise TrialError(f"its conversations did not reach {point}")
            time.sleep(POLL_S / 10)
        self._kill()
        self._world.gate.open()

    def _kill(self):
        victims = self._agent_processes() if self._store else self.served.family()
        for victim in victims:
            with suppress(psutil.NoSuchProcess):
                victim.kill()
        for victim in victims:
            while _is_running(victim):
                time.sleep(0.01)
        if not self._store:
            self.served.process.wait()

    def _is_ready_for_kill(self, sent):
        """Returns whether each conversation is at the gate, or else waits behind another one or was refused."""
        if len(self._world.gate.held) < self._application.at_once:
            return False
        is_journalled = len(self._views()) >= KILLED_TURN * len(CUSTOMERS)
        return not self._store or is_journalled or self._application.blocks or any(map(Future.done, sent.values()))

    def _agent_processes(self):
        """Returns the processes that serve the agent's port, and their ancestors below the sidecar."""
        victims, sidecars_python = [], os.path.realpath(sys.executable)
        for process in self.served.family():
            with suppress(psutil.NoSuchProcess):
                ports = [
                    link.laddr.port for link in process.net_connections() if link.status == psutil.CONN_LISTEN
                ]
                ancestor = process
                while self.served.agent_port in ports and ancestor.exe() != sidecars_python:
                    victims.insert(0, ancestor)
                    ancestor = ancestor.parent()
        if not victims:
            raise TrialError("no process of the agent listens on its port")
        return victims

    def _wait_for_ends(self, sent):
        deadline = time.monotonic() + self._application.turn_timeout_s
        while True:
            ends = {customer: self._end_of(customer, sending) for customer, sending in sent.items()}
            if all(ends.values()) or time.monotonic() > deadline:
                return {customer: end or Turn("no end", "") for customer, end in ends.items()}
            wait([sending for sending in sent.values() if not sending.done()], POLL_S)

    def _end_of(self, customer, sending):
        """Returns how a turn has ended, or None. A client is not told that its task waits for a review."""
        if sending.done():
            return Turn("error", repr(sending.exception())) if sending.exception() else sending.result()
        if any(view.state == "review" and view.context_id == self._contexts[customer] for view in self._views()):
            return Turn("review", "")
        return None

    def _views(self):
        if not self._store or not Path(self._store.removeprefix("sqlite:///")).exists():
            return []
        with open_journals(self._store) as reader:
            return [reader.view(task) for task in reader.find("")]  # views() leaves out replies

    def read_journals(self):
        for view in self._views():
            handoff = self.served.handoff(view.task_id)
            self._outcome.verdicts.append(self.served.protection(view.task_id)["verdict"])
            self._outcome.forgotten += "forgotten" in (handoff.bound or {})
            if view.state == "review":
                self._outcome.reviews.append(str(handoff.review))
            if view.state == "review" or handoff.attempts > 1:
                self._save_show(view.task_id)

    def _save_show(self, task):
        command = [Path(sys.executable).with_name("dhp-sidecar"), "show", "--all", "--store", self._store, task]
        with (self._directory / "show.txt").open("a") as file:
            subprocess.run(command, env={"HOME": self.served.home}, stdout=file, stderr=file, check=False)


class _ContainerTrial(_Trial):
    """Kills the agent's container and starts it again, as the README shows."""

    def __init__(self, docker, *arguments, **options):
        self._docker = docker
        super().__init__(*arguments, **options)
        self._store = self.served.store

    def _serve(self, launch):
        return Composed(self._docker, launch, self._directory, self._application.card)

    def _has_card(self):
        return self.served.has_card()

    def _kill(self):
        self.served.kill_agent()
        self._world.gate.open()
        self.served.start()


def _summary(end, order):
    """Returns a turn's state with its answers to the order, or else with the end of its text."""
    answers = dict.fromkeys(found[0] for found in ANSWER.finditer(end.text) if found[1] == order)
    # A sidecar that has queued a message answers with a task, where the agent alone sends a message.
    state = "completed" if end.state == "message" else end.state
    return f"{state}: {' '.join(answers) or end.text[-300:]}"


def _is_running(process):
    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def _in_background(function, *arguments):
    """Returns a call's future. Its thread is a daemon, since a turn that waits for a review never ends."""
    future = Future()

    def call():
        try:
            future.set_result(function(*arguments))
        except Exception as error:  # noqa: BLE001
            future.set_exception(error)

    threading.Thread(target=call, daemon=True).start()
    return future
