"""What the server accepts, and that what it acknowledges is durable and usable."""

import errno
import os
import signal
import subprocess
import sys
from contextlib import suppress

import pytest

from bridge.transport.records import checkpoint
from sidecar import worker as dhp
from sidecar.base.errors import ConfigError
from tests.integration.support.tls import Certificates

ID = "ab" * 32
HELLO = {"type": "hello", "handoff_id": ID, "token": ""}


def line(seq):
    return checkpoint(seq, {"n": seq}, "").line


def test_a_line_is_synced_before_its_acknowledgement_and_a_failed_sync_is_not_acknowledged(peer, monkeypatch):
    synced, sync = [], os.fdatasync

    def watched(descriptor):
        if synced:
            raise OSError(errno.ENOSPC, "No space left on device")
        sync(descriptor)
        synced.append(os.fstat(descriptor).st_size)

    with peer.wire() as exchange, monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", watched)
        assert exchange(HELLO) == {"ok": True, "ack_seq": -1}
        assert (exchange(line(0)), synced) == ({"ok": True, "seq": 0}, [len(line(0))])
        assert exchange(line(1))["code"] == "unavailable"
    with peer.wire() as exchange:
        assert (exchange(HELLO)["ack_seq"], peer.seqs(ID)) == (0, [0])


def test_a_torn_line_or_a_bad_hash_costs_only_that_line(peer, a, b):
    handoff, shipper = dhp.dispatch(a, "count"), peer.shipper()
    shipper.ship_envelope(handoff, dict(a.get_envelope(handoff)))
    with peer.away(), peer.log(handoff).open("ab") as log:
        log.write(line(0).replace(b'"n": 0', b'"n": 9') + line(1)[:30])
    shipper.ship_checkpoint(handoff, 2, {"n": 2})
    found = dhp.transport_ingest(b, peer.log(handoff))
    assert (found["checkpoints_ingested"], found["lines_skipped"]) == (1, 2)
    assert dhp.last_checkpoint(b, handoff) == {"n": 2}


def test_only_loopback_is_served_without_a_token(tmp_path):
    with dhp.TransportServer(tmp_path, port=0) as server:
        assert server.host == "127.0.0.1"
    with pytest.raises(ConfigError, match="without a token"):
        dhp.TransportServer(tmp_path, "0.0.0.0", 0)


def test_a_shipper_needs_the_token(peer, monkeypatch):
    monkeypatch.setenv("DHP_TRANSPORT_TOKEN", "sécret\n")
    with peer.away():
        pass
    for token in ("", "sécre", None, 7):
        with peer.wire() as exchange:
            assert exchange({**HELLO, "token": token})["error"] == "bad token"
    with pytest.raises(dhp.TransportError, match="DHP_TRANSPORT_TOKEN") as refused:
        peer.shipper(token="wrong").ship_checkpoint(ID, 0, {})
    assert "wrong" not in str(refused.value)
    assert not peer.log(ID).exists()
    peer.shipper().ship_checkpoint(ID, 1, {})
    assert peer.seqs(ID) == [1]


def test_the_command_serves_tls_to_clients_with_a_certificate_and_stops_on_sigterm(tmp_path):
    ours, others = Certificates(tmp_path / "ours"), Certificates(tmp_path / "others")
    tls = ["--tls-cert-file", ours.cert, "--tls-key-file", ours.key, "--tls-client-ca-file", ours.ca]
    command = [sys.executable, "-m", "sidecar.worker.shipping.command", tmp_path / "logs", "--port", "0", *tls]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            port = int(server.stdout.readline().split(",")[0].rpartition(":")[2])
            for refused in ({}, {"tls": True}, {"tls_ca_file": others.ca}, {"tls_ca_file": ours.ca}):
                with dhp.NetShipper("localhost", port, **refused) as shipper, pytest.raises(dhp.TransportError):
                    shipper.ship_checkpoint(ID, 0, {})
            with dhp.NetShipper("localhost", port, tls=ours.context(ours)) as shipper:
                shipper.ship_checkpoint(ID, 1, {"text": "x" * 500_000})
                server.send_signal(signal.SIGTERM)
                assert server.wait(30) == 0
        finally:
            with suppress(ProcessLookupError):
                server.kill()
    assert (tmp_path / "logs" / f"{ID}.log").read_bytes().count(b"\n") == 1
