"""The shipper fills the server's gaps, keeps handoffs apart and refuses bad arguments."""

import pytest

from sidecar import worker as dhp

ID = "ab" * 32


def ship_unheard(shipper, handoff, seqs):
    for seq in seqs:
        with pytest.raises(dhp.TransportError):
            shipper.ship_checkpoint(handoff, seq, {"n": seq})


@pytest.mark.parametrize("local", [False, True])
def test_missed_lines_are_sent_when_the_server_returns(peer, tmp_path, local):
    shipper = peer.shipper(local_logpath=tmp_path / "ship.log" if local else None)
    shipper.ship_checkpoint(ID, 0, {"n": 0})
    with peer.away():
        ship_unheard(shipper, ID, [1, 2])
    shipper.ship_checkpoint(ID, 3, {"n": 3})
    assert peer.seqs(ID) == [0, 1, 2, 3]


def test_a_later_process_sends_the_local_log_and_fills_holes(peer, a, b, tmp_path):
    handoff, local = dhp.dispatch(a, "count"), tmp_path / "deep" / "ship.log"
    peer.shipper().ship_checkpoint(handoff, 2, {"n": 2})
    with peer.away(), peer.shipper(local_logpath=local) as first:
        with pytest.raises(dhp.TransportError):
            first.ship_envelope(handoff, a.get_envelope(handoff))
        ship_unheard(first, handoff, range(4))
    peer.shipper(local_logpath=local).flush()
    assert peer.seqs(handoff) == [2, 0, 1, 3]
    assert dhp.transport_ingest(b, peer.log(handoff))["checkpoints_ingested"] == 4
    assert dhp.last_checkpoint(b, handoff) == {"n": 3}


def test_a_server_that_lost_its_log_gets_all_of_it_again(peer, a, tmp_path):
    handoff, shipper = dhp.dispatch(a, "count"), peer.shipper(local_logpath=tmp_path / "ship.log")
    shipper.ship_envelope(handoff, a.get_envelope(handoff))
    shipper.ship_checkpoint(handoff, 0, {"n": 0})
    before = peer.log(handoff).read_bytes()
    peer.log(handoff).unlink()
    shipper.ship_checkpoint(handoff, 1, {"n": 1})
    assert peer.log(handoff).read_bytes().startswith(before)
