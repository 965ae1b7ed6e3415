"""The language of generated programs: its words, the world's events, and Hypothesis's strategies for them.

A program is JSON. Its conversations run at once, and the tasks of one conversation one after the other::

    {"store": "sqlite", "conversations": [{"copies": 1, "tasks": [[
        {"do": "pay", "client": "usual", "during": [{"do": "kill", "whom": "agent"}]}, {"do": "ask"}
    ]]}]}

Any word may have lists of events, ``before`` and ``during``. Among an argument's choices, the simplest is first.
A program may have a list ``server``, of ``TRAITS``.
"""

from __future__ import annotations

import json
import re
from typing import NamedTuple

import hypothesis
from hypothesis import strategies as st

MOMENTS = ("before", "during")
CLIENTS = ("usual", "usual", "other")
"""In Python, httpx, or urllib in a thread. In Node, ``fetch`` or ``node:http``."""
TIMERS = ("usual", "other")
"""The two ways of each language to sleep, to time out and to read a monotonic clock."""
TRANSPORTS = ("http", "stdio")
REDIS = ("counter", "history", "lock")
LANDS = (True, False)
"""Whether Redis has carried out the command that is held back for the events ``during`` a word."""
LONG_WAIT_S = 8
"""No replay of a wait takes this long, even on a busy machine."""
TRAITS = (
    "poller", "audit", "limiter", "task_store", "made_up_ids", "workspace",
    "own_stream", "poll_limit", "mounted", "private_card",
)  # fmt: skip
"""What the agent's server does around its tasks. The README describes each."""


class Word(NamedTuple):
    """One kind of instruction for the agents, or one kind of event.

    Attributes:
        weight: how often it is drawn.
        choices: the values of each argument.
        call: ``read`` or ``effect``, if the services see it.
        asks: it puts a question to the client.
        blocks: the arguments that are lists of words, each with its place: a key of ``PLACES``.
        pays: it ends with a ``payment`` that depends on its outcome.
    """

    weight: int
    choices: dict = {}  # noqa: RUF012 - never changed
    call: str = ""
    asks: bool = False
    blocks: dict = {}  # noqa: RUF012
    pays: bool = False


WORDS = {
    # A ``keyed`` request has an id that a library has made.
    "pay": Word(6, {"client": CLIENTS, "keyed": (False, False, True)}, "effect"),
    # Its request has the process id, so no re-run can repeat it.
    "pay_pid": Word(2, {"client": CLIENTS}, "effect"),
    "model": Word(5, {"client": CLIENTS, "stream": (False, True)}, "read"),
    "get": Word(2, {"client": CLIENTS, "introspects": (False, True)}, "read"),
    "draw": Word(3, {"source": ("uuid", "time", "random")}),
    "say": Word(2),
    "sleep": Word(2, {"seconds": (0.01, 0.1, 0.5)}),
    # A sleep that fails if the monotonic clock says that it was too short. The events during it come near its end.
    "wait": Word(3, {"seconds": (0.2, 0.6, LONG_WAIT_S), "timer": TIMERS}),
    # If the agent gives up, its timer is short and the service holds the answer back. Else the timer is long.
    "race": Word(3, {"gives_up": (False, True), "cancels": (True, False)}, "read", pays=True),
    "timeout": Word(2, {"gives_up": (False, True), "timer": TIMERS}, "read", pays=True),
    # A loop with a monotonic time budget. It pays for the number of its calls.
    # With ``slows``, which is not drawn, a timer counts four calls, which slow down after the next word's gate.
    "poll": Word(2, {"seconds": (0.1, 0.4), "timer": TIMERS}, "read", pays=True),
    "heartbeat": Word(1, {"period": (0.05,)}, "read"),
    # A model call whose prompt has a value from the start of the agent's process.
    "dated": Word(2, {"shows": ("date", "time"), "role": ("system", "user")}, "read"),
    "compute": Word(1, {"seconds": (0.05, 0.3, 2.5)}),
    "ask": Word(3, asks=True),
    "command": Word(3, {"blocking": (False, True)}),
    # A model orders a command, and the agent runs it after some other words.
    "order": Word(2, call="read", blocks={"words": "order"}),
    # A child process runs a command on its model's order, and sends the output with this word's call.
    # With ``known``, which is not drawn, it is a listed CLI that gets the task's id and outlives its turn.
    "coder": Word(1, call="read"),
    "curl": Word(2, call="effect"),
    # The first ``lazy`` one in each process creates a table in Postgres, if it finds that missing.
    "insert": Word(2, {"database": ("postgres", "sqlite"), "lazy": (False, True)}, "effect"),
    "select": Word(1, {"database": ("postgres", "sqlite")}),
    "transaction": Word(1, call="effect", blocks={"words": "transaction"}),
    "mcp_look": Word(1, {"transport": TRANSPORTS}, "read"),
    "mcp_book": Word(2, {"transport": TRANSPORTS}, "effect"),
    "mcp_refund": Word(2, {"transport": TRANSPORTS}, "effect", asks=True),
    # INCR and GET, RPUSH and LRANGE, and a lock around other words. ``held`` is the step that events hit.
    "counter": Word(2, {"held": ("write", "read"), "lands": LANDS}, "effect"),
    "history": Word(2, {"held": ("write", "read"), "lands": LANDS}, "effect"),
    "lock": Word(2, {"held": ("take", "release"), "lands": LANDS}, blocks={"words": "lock"}),
    "parallel": Word(3, blocks={"words": "branch", "beside": "aside"}),
    "background": Word(2, blocks={"words": "aside"}),
    "later": Word(1, blocks={"words": "after the answer"}),
}
EVENTS = {
    "visit": Word(4, blocks={"words": "visit"}),
    "cancel": Word(3),
    # After ``midnight``, the next agent starts in a time zone with another date.
    "kill": Word(5, {"whom": ("agent", "agent", "sidecar", "both"), "midnight": (False, True)}),
    "pause": Word(2, {"whom": ("sidecar", "agent"), "seconds": (0.3, 2.5, 5)}),
    "quota": Word(2, {"whom": ("sidecar", "agent"), "period": (0.08, 0.4, 2.2), "seconds": (2, 7, 20)}),
    # The word goes on when ``head_start`` of the outage has passed, so perhaps after the sidecar's lease.
    "outage": Word(2, {"seconds": (0.5, 4, 10), "head_start": (0, 0.5)}),
}
VOCABULARY = WORDS | EVENTS

_TIMED = ["race", "timeout", "poll", "heartbeat"]
_PLAIN = [name for name, word in WORDS.items() if not (word.blocks or word.asks or name in ("pay_pid", *_TIMED))]
PLACES = {
    "task": [*WORDS],
    # Only one branch asks, so that the order of a task's questions is fixed.
    "branch": [*_PLAIN, *_TIMED, "ask", "mcp_refund", "order", "transaction", "lock"],
    "aside": [*_PLAIN, "order", "transaction", "lock"],
    "transaction": ["model", "pay", "draw", "sleep"],
    "order": ["pay", "draw", "sleep"],
    "lock": ["pay", "model", "draw", "sleep", "counter", "history"],
    "crowd": ["pay", "model", "draw", "say", "sleep", "wait", "counter", "history"],
    # In Node, a visit's command would wait behind the one that is held back for it.
    "visit": [name for name in _PLAIN if name not in ("say", "compute", *REDIS)],
    "after the answer": ["pay", "model", "sleep"],
}
"""The words that may stand in each place."""
WITHOUT_EVENTS = ("visit", "after the answer")


def programs(without=()):
    """Returns the strategy for programs that lack some words, events and traits."""

    def one_of(draw, names):
        weighted = [name for name in names if name not in without for _ in range(VOCABULARY[name].weight)]
        kind = VOCABULARY[name := draw(st.sampled_from(weighted))]
        arguments = {key: draw(st.sampled_from(values)) for key, values in kind.choices.items()}
        return {"do": name, **arguments, **{key: block(draw, place) for key, place in kind.blocks.items()}}

    def block(draw, place):
        words = [one_of(draw, PLACES[place]) for _ in range(draw(st.integers(1, 5 if place == "task" else 2)))]
        for word in words if place not in WITHOUT_EVENTS and set(EVENTS) - set(without) else ():
            if moment := draw(st.sampled_from([""] * (2 if place == "crowd" else 7) + [*MOMENTS])):
                word[moment] = [one_of(draw, EVENTS) for _ in range(draw(st.sampled_from((1, 1, 2))))]
        # Only a kill puts these words to the test, so they get more of them.
        timed = [each for each in words if each["do"] in ("wait", "dated", *_TIMED)]
        if timed and place in ("task", "crowd") and "kill" not in without and draw(st.booleans()):
            words.append(last := one_of(draw, PLACES[place]))
            word, moment = draw(st.sampled_from([(last, "before"), (last, "during"), (timed[-1], "during")]))
            word[moment] = [one_of(draw, ["kill"])]
        return words

    def conversation(draw):
        copies = draw(st.sampled_from((1, 1, 1, 1, 1, 1, 3, 20)))
        place, tasks = ("task", draw(st.sampled_from((1, 1, 2)))) if copies == 1 else ("crowd", 1)
        return {"copies": copies, "tasks": [block(draw, place) for _ in range(tasks)]}

    @st.composite
    def program(draw):
        conversations = [conversation(draw) for _ in range(draw(st.integers(1, 3)))]
        store = draw(st.sampled_from(("sqlite", "sqlite", "postgres")))
        # Other traits need other processes, so most programs have none.
        count = draw(st.sampled_from((0, 0, 0, 0, 2, 4)))
        server = {draw(st.sampled_from(TRAITS)) for _ in range(count)} - {*without}
        return {"store": store, "server": sorted(server), "conversations": conversations}

    return program()


def generate(seed, count, without=()):
    """Returns a seed's programs.

    Hypothesis begins with its simplest example, and varies each one several times. A run costs seconds, so only
    every tenth is kept.
    """
    drawn, step = [], 10

    @hypothesis.seed(seed)
    @hypothesis.settings(
        max_examples=count * step, database=None, deadline=None, phases=[hypothesis.Phase.generate],
        suppress_health_check=list(hypothesis.HealthCheck),
    )  # fmt: skip
    @hypothesis.given(programs(without))
    def keep(program):
        drawn.append(program)

    keep()
    return [*{text_of(each): each for each in drawn[step - 1 :: step]}.values()]


def walk(node):
    """Yields all words and events in a part of a program."""
    if isinstance(node, dict):
        if "do" in node:
            yield node
        node = [*node.values()]
    for each in node if isinstance(node, list) else ():
        yield from walk(each)


def uses(node, *names):
    return any(each["do"] in names for each in walk(node))


def store_of(program):
    return "postgres" if uses(program, "outage") else program["store"]


def traits_of(program):
    return tuple(program.get("server", ()))


def labelled(words, prefix, keeps):
    """Returns a copy in which each word and event has its label, ``at``, with the events that ``keeps`` names."""
    copies = []
    for index, word in enumerate(words):
        copy = {**word, "at": f"{prefix}.{index}{word['do']}"}
        for key in VOCABULARY[word["do"]].blocks:
            copy[key] = labelled(word[key], f"{copy['at']}.{key[0]}", keeps)
        if word["do"] in REDIS:  # the words of one block share a key, as do those of a conversation's tasks
            copy["key"] = f"{word['do']}:{re.sub(r't[0-9]+$', '', prefix)}"
        if VOCABULARY[word["do"]].pays:
            copy["payment"] = {"do": "pay", "client": "usual", "at": f"{copy['at']}.payment"}
        for moment in (each for each in MOMENTS if each in word):
            events = labelled(word[moment], f"{copy['at']}.{moment}", keeps)
            copy[moment] = [each for each in events if each["do"] in keeps]
        copies.append(copy)
    return copies


def simpler(node):
    """Yields the variants of a part of a program that are one step simpler, the largest steps first."""
    if isinstance(node, list):
        yield from ([*node[:index], *node[index + 1 :]] for index in range(len(node)))
        for index, each in enumerate(node):
            blocks = WORDS[each["do"]].blocks if isinstance(each, dict) and each.get("do") in WORDS else ()
            yield from ([*node[:index], *each[key], *node[index + 1 :]] for key in blocks)
        for index, each in enumerate(node):
            yield from ([*node[:index], variant, *node[index + 1 :]] for variant in simpler(each))
    elif isinstance(node, dict):
        choices = VOCABULARY[node["do"]].choices if "do" in node else {"copies": (1, 3), "store": ("sqlite",)}
        for key, value in node.items():
            for variant in simpler(value):
                if variant or key == "server" or key in VOCABULARY.get(node.get("do"), Word(0)).blocks:
                    yield {**node, key: variant}
                elif key in MOMENTS:
                    yield {name: each for name, each in node.items() if name != key}
            values = [*dict.fromkeys(choices.get(key, ()))]
            yield from ({**node, key: each} for each in values[: values.index(value) if value in values else None])


def text_of(program):
    return json.dumps(program, separators=(",", ":"))
