"""With the recording proxy and ``conversation.restore``, a kill costs an unmodified agent at most one model call.

    FRAMEWORK_KILLS=20 .venv/bin/pytest tests/frameworks/test_replay.py -n 3 --dist loadgroup

runs that many kills of each kind, and each test for all frameworks. ``FRAMEWORK_SEED`` repeats the points.
"""

import asyncio
import os
import random
import sys
import time
from collections import Counter

import pytest

from bridge.a2a.protocol.extension import FORGOTTEN, RESTORED
from sidecar.testing.processes import wait_for
from tests.frameworks.catalog import ON_DEMAND, frameworks
from tests.frameworks.fake_model import END, INVOICE, REPORT, TOOLS, WORD, WORDS_PER_CALL, Moment
from tests.frameworks.wire import TIMEOUT_S, answer, normal, state, tags

KILLS = int(os.environ.get("FRAMEWORK_KILLS", "1"))
SEED = os.environ.get("FRAMEWORK_SEED") or str(random.randrange(10**6))
INVOICE_STEP = TOOLS.index("send_invoice")
CONCURRENT = 10
ADA = "Your name is Ada."


def random_point(draw):
    """A moment of the report and a delay in seconds: in a model's answer, between two calls, or in the invoice."""
    step, kind = draw.randrange(len(TOOLS)), draw.random()
    if kind < 0.1:
        return Moment(INVOICE_STEP, INVOICE), 0
    if kind < 0.4:
        return Moment(step, END), draw.uniform(0, 0.03)
    return Moment(step, draw.randrange(WORDS_PER_CALL)), 0


async def introduce(cluster, name="Ada"):
    """Run the first turn, and return its context."""
    turn = await cluster.converse(f"my name is {name}")
    assert state(turn.result) == "completed", turn.result["status"]
    return turn.result["contextId"]


async def report_with_kill(cluster, context, moment, delay_s=0, *, whole=False, **fields):
    """Ask for the report, and kill its agent or ``whole`` host. Returns the turn, or None if it is in review."""
    model, killed = cluster.model, []

    def hook(now, call):
        if now == moment and not killed:
            killed.append(False)
            time.sleep(delay_s)
            cluster.hosts[call.agent].kill(whole=whole)
            killed[0] = True

    def reviews():
        return sum(host.sidecar.log.read_text().count("needs review") for host in cluster.hosts.values())

    async def over():
        await asyncio.wait([running], timeout=0.2)
        return running.done() or reviews() > before

    before = reviews()
    model.reset()
    model.hook = hook
    running = asyncio.ensure_future(cluster.converse(REPORT, contextId=context, **fields))
    try:
        await wait_for(over, TIMEOUT_S, "the task ends or is in review")
        await wait_for(lambda: killed == [True], what="the kill")
        return running.result() if running.done() else None
    finally:
        running.cancel()


def words_taken_back(turn):
    """The model's words that a streaming client held in an artifact, and lost when that was replaced."""
    held, lost = {}, set()
    for chunk, append in (
        (body["artifact"], body.get("append")) for kind, body in turn.events if "artifact" in body
    ):
        words = {word[0] for word in WORD.finditer(answer({"artifacts": [chunk]}))}
        before = held.get(chunk["artifactId"], set())
        lost |= set() if append else before - words
        held[chunk["artifactId"]] = before | words if append else words
    return lost


def statuses_by_step(turn, calls):
    """How many status messages had words of each of these calls."""
    said = [
        tags(body["status"].get("message", {}).get("parts"))
        for kind, body in turn.events
        if kind == "statusUpdate"
    ]
    return Counter(call.step for each in said for call in calls if call.tag in each)


def check(turn, calls, clean, clean_calls):
    """Assert that a client got what the ``clean`` turn's got, except for the answer that the kill cut."""
    assert state(turn.result) == "completed", turn.result["status"]
    assert FORGOTTEN not in turn.stored.get("metadata", {})
    kept = {call.step: call for call in calls}.values()
    for task in (turn.result, turn.stored):
        assert normal(task["artifacts"]) == normal(clean.result["artifacts"])
        assert tags(task["artifacts"]) <= {call.tag for call in kept}
    # Some frameworks replace their progress text by the answer in every run.
    usual = {WORD.match(word)["step"] for word in words_taken_back(clean)}
    replaced = {word for word in words_taken_back(turn) if WORD.match(word)["step"] not in usual}
    assert not tags([*replaced]) & {call.tag for call in kept}, "text of a recorded answer was replaced"
    assert statuses_by_step(turn, kept) <= statuses_by_step(clean, clean_calls), "a status was shown twice"


@pytest.mark.timeout(300 + 30 * KILLS)
@frameworks(*(() if ON_DEMAND else ("adk", "strands_chunks")))
async def test_a_kill_in_the_second_turn_costs_at_most_the_call_in_flight(cluster, record_property):
    framework, model = cluster.framework, cluster.model
    await cluster.start("replay")
    context = await introduce(cluster)
    model.reset()
    clean, clean_calls = await cluster.converse(REPORT, contextId=context), model.calls
    assert (len(clean_calls), len(model.invoices)) == (len(TOOLS), 1)
    assert (ADA in answer(clean.result)) == framework.remembers

    for victim in ("agent", "host"):
        draw, paid, invoices, reviews, named = random.Random(f"{SEED}/{framework.name}/{victim}"), [], [], 0, 0
        for _ in range(KILLS):
            moment, delay_s = random_point(draw)
            sys.stderr.write(f"FRAMEWORK_SEED={SEED}: the {victim} is killed at {moment} + {delay_s:.3f} s\n")
            await cluster.heal()
            turn = await report_with_kill(
                cluster, await introduce(cluster), moment, delay_s, whole=victim == "host"
            )
            paid.append(len(model.calls))
            invoices.append(len(model.invoices))
            assert (paid[-1] <= len(TOOLS) + 1, invoices[-1] <= 1) == (True, True), (paid, invoices)
            if turn is None:
                assert moment in {(INVOICE_STEP, END), (INVOICE_STEP, INVOICE)}, "no invoice was in flight"
                reviews += 1
            else:
                assert invoices[-1] == 1
                check(turn, model.calls, clean, clean_calls)
                named += ADA in answer(turn.result)
        row = {"framework": framework.name, "killed": victim, "kills": KILLS}
        row |= {"paid calls, mean": f"{sum(paid) / KILLS:.2f}", "most": max(paid), "invoices, most": max(invoices)}
        record_property("row", row | {"in review": reviews, "name remembered": f"{named} of {KILLS - reviews}"})


@pytest.mark.matrix
@frameworks(*(() if ON_DEMAND else ("langgraph",)))
async def test_concurrent_traced_tasks_each_get_their_own_answers(cluster):
    """All ten ask for the same report, so only the trace context tells their calls apart."""
    model, names = cluster.model, [f"N{number}" for number in range(CONCURRENT)]
    await cluster.start("replay", traced=True)
    contexts = await asyncio.gather(*(introduce(cluster, name) for name in names))
    model.reset()
    # Each report stops in the call after its invoice until the kill, so no invoice is in flight.
    waiting, released = [], model.released

    def hook(moment, call):
        if moment == (INVOICE_STEP + 1, 2) and not released.is_set():
            waiting.append(call.agent)
            released.wait()

    model.hook = hook
    running = asyncio.gather(*(cluster.converse(REPORT, contextId=context) for context in contexts))
    await wait_for(lambda: len(waiting) >= (CONCURRENT if cluster.framework.concurrent else 1), TIMEOUT_S)
    ((victim, cut),) = Counter(waiting).most_common(1)
    cluster.hosts[victim].kill(whole=True)
    released.set()
    turns = await running

    assert len(model.calls) <= CONCURRENT * len(TOOLS) + cut
    assert len(model.invoices) == len({*model.invoices}) == CONCURRENT
    for name, turn in zip(names, turns, strict=True):
        assert state(turn.result) == "completed", turn.result["status"]
        assert (f"Your name is {name}." in answer(turn.result)) == cluster.framework.remembers
    shown = Counter(tag for turn in turns for tag in tags([turn.events, turn.stored]))
    assert max(shown.values()) == 1, "one model answer reached two tasks"
    # The last request of each report holds the answers to that report's earlier calls, and no others.
    used = Counter(tag for call in model.calls if call.tool is None and call.step for tag in tags(call.messages))
    assert max(used.values()) == 1


@frameworks("adk", "pydantic_ai", "strands", "langgraph")
async def test_agents_that_share_their_sessions_need_only_the_proxy(cluster, tmp_path):
    """The recipes of docs/reference/frameworks.md: a re-run must not find its own message in the session."""
    model = cluster.model
    await cluster.start("none", SESSIONS=str(tmp_path))
    context = await introduce(cluster)

    turn = await report_with_kill(cluster, context, Moment(INVOICE_STEP + 2, 2))

    assert ADA in answer(turn.result), turn.result["status"]
    assert len(model.calls) <= len(TOOLS) + 1
    assert len(model.invoices) == 1
    assert ADA in answer((await cluster.converse("what is my name?", contextId=context)).result)
    assert str(model.calls[-1].messages).count(REPORT) == 1


def approval(asked):
    """The fields of a message that approves what ADK or Strands asks in this turn."""
    (question,) = [part["data"] for part in asked.result["status"]["message"]["parts"] if "data" in part]
    if "interrupts" in question:
        response = {"interruptId": question["interrupts"][0]["interruptId"], "response": "yes"}
        part = {"kind": "data", "data": {"interruptResponse": response}}
    else:
        response = {"id": question["id"], "name": question["name"], "response": {"confirmed": True}}
        part = {"data": response, "metadata": {"adk_type": "function_response"}}
    return {"taskId": asked.result["id"], "parts": [part]}


@frameworks("adk", "strands")
async def test_an_approval_is_not_asked_again(cluster):
    model = cluster.model
    await cluster.start("replay", masks="uuid", CONFIRM="1")
    context = await introduce(cluster)
    asked = await cluster.converse(REPORT, contextId=context)
    assert (state(asked.result).replace("-", "_"), model.invoices) == ("input_required", [])

    turn = await report_with_kill(cluster, context, Moment(INVOICE_STEP + 2, 2), **approval(asked))

    assert ADA in answer(turn.result)
    assert len(model.calls) <= len(TOOLS[INVOICE_STEP + 1 :]) + 1
    assert len(model.invoices) == 1
    assert not tags(turn.events[1:]) & tags(asked.events), "the client was shown the first turn again"
    # The task is now an earlier one, and its approval is replayed unseen.
    await cluster.heal()
    cluster.hosts[model.calls[-1].agent].kill(whole=False)
    later = await cluster.converse("what is my name?", contextId=context)
    assert (ADA in answer(later.result), len(model.invoices)) == (True, 1)
    assert [each.stored["metadata"][RESTORED]["mode"] for each in (turn, later)] == ["replay", "replay"]
