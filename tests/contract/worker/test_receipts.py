"""Effects without a receipt: which never start, which are in doubt, and how they are resolved."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from sidecar.worker import BadInput, NoReceipt, TaskContext, aio


def no_key() -> Any: ...


async def later(key: str) -> Any:
    return key


UNCALLABLE: dict[str, dict[str, Any]] = {
    "nothing to call": {"call": None},
    "a call without a key": {"call": no_key},
    "a coroutine function": {"call": later},
    "a reconcile that is none": {"reconcile": 5},
    "a checkpoint that is none": {"checkpoint": 5},
    "a checkpoint without a result": {"checkpoint": no_key},
    "a checkpoint to be awaited": {"checkpoint": later},
}


@pytest.mark.parametrize("wrong", UNCALLABLE.values(), ids=UNCALLABLE)
async def test_what_cannot_be_called_is_refused_before_it_is_in_question(
    work: TaskContext, wrong: dict[str, Any]
) -> None:
    called: list[str] = []
    with pytest.raises(BadInput):
        work.effect("pay", **{"call": called.append, **wrong})
    if wrong != {"call": later}:
        with pytest.raises(BadInput):
            await aio.AsyncTaskContext(work).effect("pay", **{"call": called.append, **wrong})
    assert called == []
    assert work.effect("pay", lambda _: 5) == 5


def test_a_result_that_is_no_json_has_no_receipt_until_somebody_says_what_was_done(work: TaskContext) -> None:
    with pytest.raises(NoReceipt, match="may have happened") as found:
        work.effect("pay", lambda _: object())
    assert "reconcile=" in found.value.hint
    assert work.effect("pay", lambda _: 6, reconcile=lambda key: [key]) == [found.value.key]


def test_a_checkpoint_that_cannot_be_made_leaves_the_receipt(work: TaskContext) -> None:
    paid: list[str] = []

    def pay(key: str) -> int:
        paid.append(key)
        return len(paid)

    wrong: list[tuple[type[Exception], Callable[[Any], Any]]] = [
        (ZeroDivisionError, lambda paid: paid / 0), (BadInput, lambda _: object()), (BadInput, lambda _: None)
    ]  # fmt: skip
    for error, state in wrong:
        with pytest.raises(error):
            work.effect("pay", pay, checkpoint=state)
        assert work.last_checkpoint is None
    for _ in range(2):
        assert work.effect("pay", pay, checkpoint=lambda paid: {"paid": paid}) == 1
    assert work.last_checkpoint == {"paid": 1}
    assert len(paid) == 1
