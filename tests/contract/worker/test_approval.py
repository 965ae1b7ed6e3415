"""Approvals are given once, by another party, and silence is a denial (kind 22: no self-approval)."""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from sidecar.worker import (
    ApprovalDenied,
    BadInput,
    Held,
    NotNow,
    Store,
    UnknownHandoff,
    aio,
    approve,
    claim,
    deny,
    dispatch,
    status,
)
from tests.contract.worker.conftest import OpenStore


def when_asked(store: Store, handoff: str, answer: Callable[[str], None]) -> None:
    """Answer as soon as there is a question."""
    while not (request := status(store, handoff)["request"]):
        time.sleep(0.01)
    answer(request)


def test_a_worker_waits_for_somebody_elses_word(opened: OpenStore) -> None:
    store, office = opened(), opened()
    handoff = dispatch(store, "clean", budget={"max_attempts": 1})
    with claim(store, handoff, "w1") as work, ThreadPoolExecutor(1) as person:
        work.checkpoint({"n": 1})

        def say_yes(request: str) -> None:
            asked = status(office, handoff)
            assert (asked["reason"], asked["detail"]) == ("approval", "w1 asks: delete the table")
            with pytest.raises(BadInput, match="is the requester"):
                approve(office, handoff, "w1", request)
            with pytest.raises(NotNow):
                claim(office, handoff, "w2")
            approve(office, handoff, "ada", request)

        said = person.submit(when_asked, office, handoff, say_yes)
        work.require_approval("delete the table", {"table": "t"}, wait_s=60)
        said.result()
        assert (work.attempt, work.last_checkpoint) == (1, {"n": 1})
        work.require_approval("delete the table", {"table": "t"}, wait_s=0)  # not asked again

        said = person.submit(when_asked, office, handoff, lambda asked: deny(office, handoff, "eve", asked))
        for _ in range(2):
            with pytest.raises(ApprovalDenied, match="eve"):
                work.require_approval("delete the table", {"table": "u"}, wait_s=60)
        said.result()
        work.complete("one table")
    assert status(store, handoff)["result"] == "one table"


def test_the_dispatcher_says_which_actions_need_a_word(store: Store) -> None:
    with claim(store, dispatch(store, "clean", approvals=["write", "destructive"]), "w1") as work:
        work.require_approval("look", action_class="read", wait_s=0)
        assert work.fence == 1  # nobody was asked
        for action_class in ("destructive", None):
            with pytest.raises(ApprovalDenied, match="nobody"):
                work.require_approval("drop", [action_class], action_class=action_class, wait_s=0.05)
    with claim(store, dispatch(store, "clean", approvals=[]), "w1") as work:
        work.require_approval("drop", action_class="destructive", wait_s=0)
        with pytest.raises(BadInput, match="action_class"):
            work.require_approval("drop", action_class="")
    with claim(store, dispatch(store, "clean"), "w1") as work, pytest.raises(ApprovalDenied, match="nobody"):
        work.require_approval("look", action_class="read", wait_s=0.05)
    for wrong in ("destructive", [1], [""]):
        with pytest.raises(BadInput, match="approvals"):
            dispatch(store, "clean", approvals=wrong)  # type: ignore[arg-type]


def test_nobody_is_asked_while_an_effect_is_under_way(store: Store) -> None:
    """To wait for the answer the handoff is set aside, and the effect's receipt could not be written."""
    with claim(store, dispatch(store, "pay"), "w1") as work:

        def pay(_: str) -> int:
            with pytest.raises(NotNow, match="'invoice'"):
                work.require_approval("pay", wait_s=60)
            return 5

        assert work.effect("invoice", pay) == 5
        assert work.effect("invoice", pay) == 5
        assert work.fence == 1  # nobody was asked
        work.complete(5)


def test_silence_is_a_no(store: Store) -> None:
    with claim(store, dispatch(store, "clean"), "w1") as work:
        with pytest.raises(ApprovalDenied, match="nobody"):
            work.require_approval("pay", wait_s=0.05)
        with pytest.raises(NotNow, match="has no pending approval request"):
            approve(store, work.handoff, "ada", "r")
        work.complete("not paid")


def test_an_answer_outlives_the_worker_that_asked(opened: OpenStore) -> None:
    first, second = opened(), opened()
    handoff = dispatch(first, "clean")
    work = claim(first, handoff, "w1")
    with ThreadPoolExecutor(1) as waiting:
        asking = waiting.submit(work.require_approval, "pay", wait_s=60)

        def yes_and_faster(request: str) -> None:
            approve(second, handoff, "ada", request)

        when_asked(second, handoff, yes_and_faster)
        try:
            other = claim(second, handoff, "w2")
        except Held:
            asking.result()
            work.release()
            other = claim(second, handoff, "w2")
        else:
            with pytest.raises(Held):
                asking.result()
    other.require_approval("pay", wait_s=0)
    other.complete("paid")


def test_bad_requests_and_answers(store: Store) -> None:
    with claim(store, dispatch(store, "clean"), "w1") as work:
        for arguments in (("",), ("pay", {1: 2}), ("pay", float("nan"))):
            with pytest.raises(BadInput):
                work.require_approval(*arguments)
        with pytest.raises(BadInput):
            work.require_approval("pay", wait_s=-1)
        for say in (approve, deny):
            with pytest.raises(BadInput):
                say(store, work.handoff, "", "r")
            with pytest.raises(BadInput):
                say(store, work.handoff, "ada", "")
            with pytest.raises(UnknownHandoff):
                say(store, "ab" * 32, "ada", "r")
        work.complete(1)


async def test_approvals_from_an_event_loop(store: Store) -> None:
    async with aio.claim(store, await aio.dispatch(store, "clean"), "w1") as work:
        with pytest.raises(ApprovalDenied):
            await work.require_approval("pay", wait_s=0)
        for say in (aio.approve, aio.deny):
            with pytest.raises(NotNow):
                await say(store, work.handoff, "ada", "r")
        await work.complete(1)
