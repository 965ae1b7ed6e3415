"""Remote workers at a cluster of peers: they write to a majority and outlive the host that they used."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from sidecar.base.errors import StoreError
from sidecar.worker import (
    Fenced,
    Store,
    claim,
    dispatch,
    recover,
    status,
)
from tests.contract.worker.support.remote import sidecars, until


def opened(*hosts):
    def tried():
        try:
            return Store(",".join(each.control for each in hosts))
        except StoreError:
            return None

    return until(tried)


@pytest.fixture(scope="module")
def hosts(tmp_path_factory):
    """Three peers, or five with DHP_TEST_REMOTE=five."""
    with sidecars(os.environ.get("DHP_TEST_REMOTE", "cluster"), tmp_path_factory.mktemp("hosts")) as started:
        yield started


def test_a_handoff_that_waits_for_its_first_worker_is_not_reported_as_damaged(hosts):
    with opened(hosts[0]) as store:
        task = status(store, dispatch(store, "waits"))["task"]

    def report():
        command = [sys.executable, "-m", "sidecar.cli", "verify", "--store", hosts[0].log.with_name("a.db")]
        lines = subprocess.run(command, capture_output=True, text=True, check=False).stdout.splitlines()
        return next((line for line in lines if task in line and "orphaned" in line), None)

    assert until(report).startswith("ok")


def test_workers_survive_the_loss_of_their_host(hosts):
    with opened(*hosts) as store, opened(hosts[1]) as other:
        work, lost = claim(store, dispatch(store, "lives", {"message": 5}), "w1"), dispatch(store, "dies")
        fence = store.remote.call("claim", handoff=lost, worker_id="w2", lease_s=3600)["fence"]
        work.note_spend(1)
        work.effect("pay", lambda _: "paid")
        store.remote.call("checkpoint", handoff=lost, fence=fence, state="acknowledged")

        def charge(_):
            work.checkpoint("its commit is seldom announced before the kill, so the others must settle it")
            hosts[0].kill()
            return "charged"

        assert work.effect("charge", charge) == "charged"
        work.note_spend(1)
        work.complete(work.effect("pay", lambda _: "paid twice"))
        found = status(other, work.handoff)
        assert (found["result"], found["attempts"], found["spend_usd"]) == ("paid", 1, 2)
        with recover(other, lost, "w3", wait_s=60) as standby:
            assert (standby.last_checkpoint, standby.attempt) == ("acknowledged", 2)
            with pytest.raises(Fenced):
                store.remote.call("complete", handoff=lost, fence=fence, result="late")
            standby.complete(dispatch(other, "after the loss"))
