"""A task that the sidecar itself ended is a dead letter until an operator handles it."""

from __future__ import annotations

from bridge.journal import Kind
from bridge.lifecycle.deadletter import dead_letter_info, is_open_dead_letter
from bridge.lifecycle.work import GROUP
from tests.unit.bridge.support.journals import journal

K = Kind
BEGUN = (K.DISPATCHED, K.CLAIMED, K.BOUND)


def test_a_dead_letter_has_its_reason() -> None:
    lost = journal(*BEGUN, (K.FAILED, {"reason": "Given up after 5 runs", "event": {}}), K.ANSWERED)
    assert dead_letter_info(lost) == {"since": 1_000, "reason": "given_up", "detail": "Given up after 5 runs"}
    late = journal(K.DISPATCHED, K.CLAIMED, (K.EXPIRED, {"error": {"code": -1, "message": "too old"}}))
    assert dead_letter_info(late) == {"since": 1_000, "reason": "expired", "detail": "too old"}
    assert dead_letter_info(journal(K.DISPATCHED, K.CLAIMED, K.EXPIRED)) == {
        **dead_letter_info(late),
        "detail": "",
    }  # type: ignore[dict-item]


def test_a_workers_handoff_is_a_dead_letter_only_if_exhausted() -> None:
    of_worker = (K.DISPATCHED, {"group": GROUP}), K.CLAIMED, K.BOUND
    spent = journal(*of_worker, (K.FAILED, {"reason": "max_attempts", "detail": "5 of 5 attempts"}))
    assert dead_letter_info(spent) == {"since": 1_000, "reason": "given_up", "detail": "5 of 5 attempts"}
    for body in ({"reason": "worker"}, {"reason": "operator"}, {}):
        assert dead_letter_info(journal(*of_worker, (K.FAILED, body))) is None


def test_a_dead_letter_is_open_until_it_is_settled() -> None:
    lost = (*BEGUN, (K.FAILED, {"reason": "x"}))
    assert is_open_dead_letter(journal(*lost))
    assert not is_open_dead_letter(journal(*lost, (K.RESOLVED, {"by": "ada"})))
    assert not is_open_dead_letter(journal(*BEGUN, K.COMPLETED))
