"""Between our own ends the journal travels, and only one host completes."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from sidecar import cli
from sidecar import worker as dhp
from sidecar.worker.shipping.shipper import _Channel


def shipped(peer, store, **terms):
    work, shipper = dhp.claim(store, dhp.dispatch(store, "count", **terms), "a"), peer.shipper()
    shipper.ship_envelope(work.hid, store.get_envelope(work.hid))
    return work, shipper


def never(_key):
    pytest.fail("the effect ran")


@pytest.mark.parametrize("kind", ["sqlite", "postgres"])
def test_receipts_spend_and_the_fence_reach_the_other_host(peer, a, tmp_path, kind, request):
    where = request.getfixturevalue("postgres_url") if kind == "postgres" else f"sqlite:///{tmp_path}/b.db"
    work, shipper = shipped(peer, a, budget={"max_spend_usd": 5})
    work.effect("pay", lambda _: {"receipt": 17})
    work.note_spend(4)
    shipper.ship_checkpoint(work.hid, work.checkpoint({"n": 1}), {"n": 1})
    with dhp.Store(where) as b:
        counts = [dhp.transport_ingest(b, peer.log(work.hid))["checkpoints_ingested"] for _ in range(2)]
        with dhp.recover(b, work.hid, "b") as standby:
            assert (counts, standby.last_checkpoint, standby.attempt) == ([1, 0], {"n": 1}, 2)
            assert standby.fence > work.fence
            assert standby.effect("pay", never) == {"receipt": 17}
            with pytest.raises(dhp.BudgetExceeded):
                standby.note_spend(2)
    assert cli.main(["verify", "--store", where]) == 0
    assert cli.main(["show", "--store", where, dhp.status(a, work.hid)["task"]]) == 0


@pytest.mark.parametrize(
    "call", [lambda w: w.complete("a"), lambda w: w.checkpoint({}), lambda w: w.effect("pay", never)]
)
def test_after_an_ingest_the_sender_is_fenced(peer, a, b, call):
    work, shipper = shipped(peer, a)
    with peer.away():
        dhp.transport_ingest(b, peer.log(work.hid))
    with pytest.raises(dhp.LeaseLost):
        call(work)
    with pytest.raises(dhp.LeaseLost):
        shipper.ship_checkpoint(work.hid, 0, {})
    assert dhp.status(a, work.hid)["status"] == "suspended"
    dhp.recover(b, work.hid, "b").complete("b")


def test_a_fenced_sender_can_leave_its_block_and_cannot_claim_again(peer, a, b):
    with shipped(peer, a)[0] as work:
        dhp.transport_ingest(b, peer.log(work.hid))
    with pytest.raises(dhp.LeaseLost):
        dhp.claim(a, work.hid, "a2")


def test_a_race_between_completing_and_ingesting_has_one_result(peer, a, b):
    def finish(work, result):
        try:
            work().complete(result)
        except (dhp.Fenced, dhp.Ended):
            return []
        return [result]

    def take_over():
        dhp.transport_ingest(b, peer.log(work.hid))
        return dhp.recover(b, work.hid, "b")

    with ThreadPoolExecutor(2) as pool:
        for round_ in range(20):
            work, _ = shipped(peer, a, key=str(round_))
            there, here = pool.submit(finish, take_over, "b"), pool.submit(finish, lambda work=work: work, "a")
            assert here.result() + there.result() == [dhp.status(b, work.hid)["result"]]


def test_without_the_other_host_work_goes_on_but_no_effect_and_no_result(peer, a, b):
    work, _ = shipped(peer, a)
    with peer.away():
        work.checkpoint({"n": 1})
        work.note_spend(1)
        for call in (lambda: work.effect("pay", never), lambda: work.complete("a")):
            with pytest.raises(dhp.TransportError):
                call()
        assert dhp.status(a, work.hid)["status"] == "running"
    assert work.effect("pay", lambda _: 17) == 17
    work.complete("a")
    dhp.transport_ingest(b, peer.log(work.hid))
    assert dhp.export(b, work.hid) == dhp.export(a, work.hid)


def test_a_result_whose_acknowledgement_was_lost_can_be_repeated(peer, a, b, monkeypatch):
    work, _ = shipped(peer, a)
    answered = _Channel._on_reply

    def cut(channel, record, reply):
        if b'"completed"' in record.line:
            raise ConnectionResetError
        answered(channel, record, reply)

    with monkeypatch.context() as patch:
        patch.setattr(_Channel, "_on_reply", cut)
        with pytest.raises(dhp.TransportError):
            work.complete("a")
    work.complete("a")
    dhp.transport_ingest(b, peer.log(work.hid))
    assert dhp.export(b, work.hid) == dhp.export(a, work.hid)
