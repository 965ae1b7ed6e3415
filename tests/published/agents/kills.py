"""Holds one conversation with an agent alone, one under the sidecar, and one for each kill, and compares them."""

import re
import threading
import time
import uuid
from concurrent.futures import Future, wait
from contextlib import suppress
from typing import NamedTuple

import psutil

from sidecar.ops.readonly import open_journals
from sidecar.testing.processes import CARD_PATH
from tests.published.agents.catalog import AGENTS, NO_TELEMETRY
from tests.published.agents.client import Client
from tests.published.agents.world import Conversation, Till
from tests.published.coding_agents.models import Model
from tests.published.harness import Served
from tests.published.servers import Server
from tests.published.syscalls import Trace

BETWEEN = "between the turns"
DEADLINE_S = 120
COSTS = ("paid_again", "effects_repeated", "reviews", "wrong_results")


class Outcome(NamedTuple):
    """How a conversation went.

    Attributes:
        steps: see ``Conversation``.
        turns: each turn's last state, and the names of the tokens that the client was sent.
        stored: the same for ``GetTask``, with repeats. Empty without the sidecar.
        tasks: the id of each turn's task.
    """

    steps: list
    turns: list
    stored: list
    tasks: list


class Rig:
    """An agent with a model and a shop.

    Attributes:
        kills: how many processes it has killed.
    """

    def __init__(self, name, directory, model, shop, *, sidecar, options=()):
        agent, self._model, self._shop = AGENTS[name], model, shop
        env = {"PORT": "{port}", "SHOP": shop.url, "OPENAI_API_KEY": "sk-fake", **NO_TELEMETRY}
        env |= dict.fromkeys(("OPENAI_BASE_URL", "OPENAI_API_BASE"), f"{model.url}/v1")
        env |= {"GEMINI_API_KEY": "fake", "GOOGLE_GEMINI_BASE_URL": model.url, **getattr(model, "env", {})}
        command = agent.set_up(name, directory / "project")
        self.served = Served(
            command,
            directory,
            sidecar=sidecar,
            env=env,
            cwd=directory / "project",
            card=agent.card,
            options=options,
        )
        self.kills = 0
        self._card = CARD_PATH if sidecar else agent.card or CARD_PATH
        self._store = sidecar and f"sqlite:///{directory}/journal.db"

    def converse(self, kill_at=None):
        """Kills the agent during the step of that number, or ``BETWEEN`` the turns."""
        conversation = Conversation(lambda number: number == kill_at and self._kill())
        self._model.reply, self._shop.pay = conversation.reply, conversation.pay
        client, context = Client(self.served.ready(), self._card), str(uuid.uuid4())
        turns, stored, tasks = [], [], []
        for prompt in conversation.prompts:
            if turns and kill_at == BETWEEN:
                self._kill()
            sending = _in_background(client.send, prompt, context)
            if stop := self._wait_for(sending, context):
                return Outcome(conversation.steps, [*turns, (stop, [])], stored, tasks)
            turn = sending.result()
            if kill_at == BETWEEN and turns and (turns[0][0], turn.state) == ("message", "completed"):
                # A slow restart has queued the message, so the reply has come as a task (docs/queue.md).
                assert client.get(turn.task).text == turn.text
                turn = turn._replace(task="", state="message")
            state = f"error {turn.text[:300]}" if turn.state == "error" else turn.state
            turns.append((state, sorted({*conversation.names_in(turn.text)})))
            task, context = turn.task, turn.context or context
            tasks.append(task or self._journal_of(prompt))
            if self._store and task:
                stored.append(conversation.names_in(client.get(task).text))
        return Outcome(conversation.steps, turns, stored, tasks)

    def _journal_of(self, prompt):
        """Returns the id under which a turn is journalled. A client does not learn it from a Message."""
        if not self._store:
            return ""
        with open_journals(self._store) as reader:
            return next((each for each in reader.find("") if prompt.encode() in reader.entries(each)[0].body), "")

    def _views(self, context):
        if not self._store:
            return []
        with open_journals(self._store) as reader:
            return [each for each in reader.views() if each.context_id == context]

    def _wait_for(self, sending, context):
        """Returns why a turn does not end, or ""."""
        deadline = time.monotonic() + DEADLINE_S
        while not wait([sending], 0.5).done:
            if any(each.state == "review" for each in self._views(context)):
                return "review"
            if time.monotonic() > deadline:
                return "no end"
        return ""

    def _kill(self):
        for each in self.served.family():
            with suppress(psutil.Error):
                if "PORT" in each.environ() and "dhp-sidecar" not in " ".join(each.cmdline()[:2]):
                    each.kill()
                    self.kills += 1


def _in_background(function, *arguments):
    """Returns a call's future. Its thread is a daemon, since a turn that waits for a review never ends."""
    future = Future()

    def run():
        try:
            future.set_result(function(*arguments))
        except Exception as error:  # noqa: BLE001
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def costs(outcome, alone, clean):
    """Returns what a conversation has cost beyond the one without a sidecar. ``clean`` had no kill."""
    payments = [sum(name == "payment" for name, _ in each.steps) for each in (outcome, alone)]
    calls = [len(each.steps) - paid for each, paid in zip((outcome, alone), payments, strict=True)]
    is_held = outcome.turns[-1][0] == "review"
    is_same = (outcome.turns, outcome.steps[-1:], outcome.stored) == (alone.turns, alone.steps[-1:], clean.stored)
    amounts = (max(calls[0] - calls[1], 0), max(payments[0] - payments[1], 0), is_held, not (is_held or is_same))
    return dict(zip(COSTS, map(int, amounts), strict=True))


def watch(name, directory):
    """Returns the verdicts of a new process's first conversation, and as faults what only strace has seen."""
    with Server(Model) as model, Server(Till) as shop:
        rig = Rig(name, directory / "inside", model, shop, sidecar=True)
        with rig.served:
            with Trace(rig.served, directory / "trace") as trace:
                outcome = rig.converse()
            assert "answer 2" in outcome.turns[-1][1], outcome
            return {
                "verdicts": [*map(rig.served.protection, outcome.tasks)],
                "faults": trace.unexplained(outcome.tasks),
            }


def examine(name, directory, say, *, asks_review=False, tested=20):
    """Returns an agent's row of the manual's table.

    With ``asks_review`` it runs under ``--unrecorded review``, and gets only one kill, in its last step: that
    needs both a replay of the first turn and a re-run. Otherwise ``test --kill`` tries up to ``tested`` kills.
    If that is 0, the row has the ``recording`` of a second task instead.
    """
    row = {"name": name, "version": AGENTS[name].version(name), "language": AGENTS[name].language, "kills": 0}
    row |= {**dict.fromkeys(COSTS, 0), "forgotten": 0, "verdict": None, "test_kill": None, "faults": []}
    review = ["--unrecorded", "review"] * asks_review
    with Server(Model) as model, Server(Till) as shop:
        rig = Rig(name, directory / "alone", model, shop, sidecar=False)
        with rig.served:
            say(f"alone: {(alone := rig.converse())}")
        assert "answer 2" in alone.turns[-1][1], f"it fails alone: {alone}\n{rig.served.log()[-3000:]}"
        rig = Rig(name, directory / "inside", model, shop, sidecar=True, options=review)
        with rig.served:
            rig.converse()  # a process that is killed has usually served others
            clean = rig.converse()
            verdicts = [rig.served.protection(each)["verdict"] for each in clean.tasks]
            row["verdict"] = next((each for each in verdicts if each != "protected"), "protected")
            points = [len(alone.steps)] if asks_review else [*range(1, len(alone.steps) + 1), BETWEEN]
            for point in (None, *points):
                before, outcome = rig.kills, rig.converse(point) if point else clean
                where = (
                    f"step {point} ({alone.steps[point - 1][0]})" if isinstance(point, int) else point or "no kill"
                )
                found = {cost: amount for cost, amount in costs(outcome, alone, clean).items() if amount}
                say(f"{where}: {f'{found} {outcome}' if found else 'ok'}")
                row |= {cost: row[cost] + amount for cost, amount in found.items()}
                row["forgotten"] += any("forgotten" in rig.served.handoff(each).bound for each in outcome.tasks)
                row["kills"] += rig.kills > before
                row["faults"] += [f"{where}: {cost.replace('_', ' ')}" for cost in found]
                row["faults"] += [f"{where}: nothing was killed"] * bool(point and rig.kills == before)
                if found and not point:
                    return row
        if asks_review:
            return row
        if not tested:
            AGENTS[name].set_up(name, directory / "image" / "project")
            return row | {"recording": rig.served.recording(clean.tasks[-1])._asdict()}
        model.reply = shop.pay = lambda *_: row["faults"].append("test --kill has reached the world")
        done = rig.served.test_kills(clean.tasks[-1], "--kills", tested)
    say(done.stdout + done.stderr)
    return row | {"test_kill": done.returncode, "faults": with_verdict(row, done.stdout + done.stderr)}


def with_verdict(row, output):
    """Returns a row's faults, given the output of ``test --kill``, which also kills during SQL steps."""
    faults, kills = row["faults"], re.findall(r"^(?:call-\d|the pause).*", output, re.MULTILINE)
    is_costly = any(each.split()[-4:] != ["0", "0", "0", "same"] for each in kills)
    if not kills or is_costly != any(row[cost] for cost in COSTS):
        return [*faults, "test --kill disagrees with the real kills"]
    return faults
