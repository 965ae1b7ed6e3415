"""Kills an agent at every step of two parallel conversations, and compares each round with a clean one.

A step is a call of the model or the shop, or a statement that Postgres has completed. The agent dies before it has
the answer. Each round has customers of its own, and begins with a task that warms the process up.

An agent is started as ``COMMAND --port PORT``, answers ``GET /pid``, and finds ``API_URL`` and ``DATABASE_URL`` in
its environment. ``agents/serving.py`` does that for Python. A message is ``CUSTOMER ITEM``.
"""

import asyncio
import json
import os
import re
import signal
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from urllib.parse import urlsplit
from zlib import crc32

from examples.serving import RPC_PATH
from sidecar.testing.processes import Process, free_port, wait_for
from sidecar.testing.stage import message
from tests.integration.launch.conftest import Launched
from tests.integration.support.origin import Handler, origin

SLOW_S = 120
CONVERSATIONS = {"ann": ("tea", "cake"), "bob": ("cake", "tea")}
_COMPLETED = re.compile(rb"C\0\0\0.(SELECT|INSERT|UPDATE|DELETE|COMMIT)", re.DOTALL)
_HOOKS_OWN = re.compile(rb"txid_current|transaction_isolation")
_ROUND = re.compile(r"-r\d{3}")


@dataclass
class Tutorial:
    """An agent to sweep.

    Attributes:
        rows: returns all rows that matter, without generated ids. Each must name its customer.
        orders: returns a description of each order, by the id that a payment has for it.
        reply: returns the model's text, given the request and a word that depends on all of it.
        certificates: with these, the model and the shop speak TLS.
    """

    command: list
    env: dict = field(default_factory=dict)
    database: str = ""
    rows: Callable = list
    orders: Callable = dict
    reply: Callable = lambda _request, word: word
    certificates: Path | None = None


@dataclass
class Outcome:
    """What a round has left, without the round's number."""

    answers: dict
    rows: list
    payments: list
    paid_calls: list
    reviews: list
    steps: int = field(compare=False)


class Api(Handler):
    """A model, its embeddings and a shop's payments."""

    def answer(self):
        sweep, request = self.server.sweep, json.loads(self.body)
        sweep.step()
        number = crc32(_ROUND.sub("", self.body.decode()).encode())
        found = {"model": "m", "usage": {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2}}
        if self.path.endswith("/embeddings"):
            vector = [crc32(b"%d" % each, number) / 2**32 for each in range(request.get("dimensions", 1536))]
            found |= {"object": "list", "data": [{"object": "embedding", "index": 0, "embedding": vector}]}
        elif self.path.endswith("/chat/completions"):
            message = {"role": "assistant", "content": sweep.tutorial.reply(request, f"word{number}")}
            found |= {"id": "c", "object": "chat.completion", "created": 1}
            found["choices"] = [{"index": 0, "message": message, "finish_reason": "stop"}]
        elif self.path.endswith("/responses"):
            content = [{"type": "output_text", "text": sweep.tutorial.reply(request, f"word{number}")}]
            found |= {"id": "r", "object": "response", "status": "completed"}
            found["output"] = [{"type": "message", "role": "assistant", "content": content}]
        else:
            found = {"receipt": f"paid {request['amount']}"}
        self.respond(json.dumps(found).encode(), content_type="application/json")


class Sweep:
    """The servers around an agent, and its rounds."""

    def __init__(self, stage, tutorial, api):
        self.stage, self.tutorial, self._api, self.env = stage, tutorial, api, {}
        self._rounds, self._lock = count(), threading.Lock()
        self._steps = self._kill_at = self._pid = self.kills = 0

    def step(self):
        with self._lock:
            self._steps += 1
            if self._steps == self._kill_at:
                os.kill(self._pid, signal.SIGKILL)
                self.kills += 1

    async def relay(self, reader, writer):
        """Passes a connection on to Postgres, and counts the agent's statements."""
        from_server, to_server = await asyncio.open_connection("127.0.0.1", urlsplit(self.tutorial.database).port)
        is_hooks = False

        async def copy(source, target):
            nonlocal is_hooks
            with suppress(OSError):
                while data := await source.read(1 << 16):
                    if source is reader:
                        is_hooks |= bool(_HOOKS_OWN.search(data))
                    elif _COMPLETED.search(data):
                        if not is_hooks:
                            self.step()
                        is_hooks = False
                    target.write(data)
            target.close()

        await asyncio.gather(copy(reader, to_server), copy(from_server, writer))

    async def start(self, *, alone):
        """Starts the agent, by itself or under a sidecar with default options."""
        stage, port = self.stage, free_port()
        self._is_alone, self._agent = alone, f"http://127.0.0.1:{port}"
        command = [*map(str, self.tutorial.command), "--port", str(port)]
        if alone:
            self.front = Process("alone", command, self.env, stage.directory, f"{self._agent}/pid")
            self.front.url = self._agent
        else:
            before = ["env", *(f"{name}={value}" for name, value in self.env.items())]
            self.front = Launched(stage.directory, "sidecar", command, ["--store", stage.store_url], before)
        self.front.rpc_path = RPC_PATH
        stage.processes.append(self.front)
        stage.ready_s = SLOW_S
        await stage.ready()

    async def _turn(self, customer, item, reviews):
        """Returns a task's answer, or None if it needs a review."""
        seen = self.stage.stream(
            self.front, "SendStreamingMessage", message(f"{customer} {item}", contextId=customer)
        )

        async def has_ended():
            handoff = seen.task_id and await self.stage.handoff(seen.task_id)
            return handoff and (handoff.review or handoff.terminal) and handoff

        if not self._is_alone and (review := (await wait_for(has_ended, SLOW_S)).review):
            reviews.append(review)
            return None
        await seen.ended(SLOW_S)
        assert seen.completed, seen
        return _ROUND.sub("", seen.text)

    async def round(self, kill_at=0):
        """Holds the conversations, and kills the agent at one of their steps."""
        mark, answers, reviews = f"-r{next(self._rounds):03}", {name: [] for name in CONVERSATIONS}, []
        self._kill_at = 0
        assert await self._turn(f"first{mark}", "tea", reviews), reviews
        self._pid = int((await self.stage.web.get(f"{self._agent}/pid")).text)
        self._steps, self._kill_at = 0, kill_at
        self._api.seen.clear()

        async def converse(name):
            for item in CONVERSATIONS[name]:
                if None not in answers[name]:
                    answers[name].append(await self._turn(name + mark, item, reviews))

        await asyncio.gather(*map(converse, CONVERSATIONS))
        calls, orders = [(path, json.loads(body)) for _, path, _, body in self._api.seen], self.tutorial.orders()
        found = (
            [each for each in self.tutorial.rows() if mark in str(each)],
            [body | {"order": orders.get(str(body.get("order")))} for path, body in calls if path == "/payments"],
            [body for path, body in calls if path != "/payments"],
        )
        plain = (sorted(_ROUND.sub("", str(each)) for each in items) for items in found)
        return Outcome(answers, *plain, reviews, self._steps)


@asynccontextmanager
async def _served(stage, tutorial):
    async with AsyncExitStack() as stack:
        api = stack.enter_context(origin(Api, tutorial.certificates))
        found = api.sweep = Sweep(stage, tutorial, api)
        found.env = tutorial.env | {"API_URL": api.url, "OPENAI_BASE_URL": f"{api.url}/v1"}
        if tutorial.database:
            relay = await asyncio.start_server(found.relay, "127.0.0.1", port := free_port())
            stack.callback(relay.close)
            found.env["DATABASE_URL"] = re.sub(r":\d+/", f":{port}/", tutorial.database)
        yield found


async def sweep(stage, tutorial, shares=None):
    """Checks each round against one without a sidecar, and returns the reviews. Theirs must repeat nothing.

    Args:
        shares: kill only at these fractions of the steps.
    """
    async with _served(stage, tutorial) as served:
        await served.start(alone=True)
        clean, reviews = await served.round(), []
        stage.processes.pop().kill()
        await served.start(alone=False)
        same(recorded := await served.round(), clean, "without a kill")
        points = [round(each * recorded.steps) for each in shares] if shares else range(1, recorded.steps + 1)
        for point in points:
            outcome = await served.round(point)
            reviews += outcome.reviews
            if outcome.reviews:
                print(f"step {point}: {outcome.reviews}")  # noqa: T201
                assert not Counter(outcome.rows) - Counter(clean.rows), (point, outcome)
                assert len({*outcome.payments}) == len(outcome.payments), (point, outcome)
            else:
                same(outcome, clean, f"after a kill at step {point}")
        print(f"{served.kills} kills, {len(reviews)} reviews")  # noqa: T201
        assert served.kills
        return reviews


def same(outcome, clean, when):
    for name in ("reviews", "answers", "rows", "payments", "paid_calls"):
        assert getattr(outcome, name) == getattr(clean, name), f"{name} differ {when}: {outcome}, not {clean}"
