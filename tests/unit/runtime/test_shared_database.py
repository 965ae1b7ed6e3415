"""Sidecars that share a Postgres store may be on different hosts; those that share a SQLite file are not."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from bridge.lifecycle.recovery import Limits
from sidecar.base.config import load
from sidecar.runtime.recovery.scanner import SituationBuilder
from tests.unit.runtime.parts import Parts

STORES = [("postgresql://db/tasks", True), ("sqlite:///journal.db", False)]


def host(url, boot):
    clock = SimpleNamespace(boot=boot, monotonic=lambda: 0.0)
    parts = Parts(SimpleNamespace(voter_id="v"), config=load({"store.url": url}, {}), clock=clock)
    parts.link.endpoint = "http://127.0.0.1:9000"
    return parts


@pytest.mark.parametrize(("url", "shared"), STORES)
def test_the_same_loopback_address_on_two_hosts_is_two_agents(url, shared):
    assert (host(url, "one").agent.endpoint != host(url, "two").agent.endpoint) is shared


@pytest.mark.parametrize(("url", "shared"), STORES)
def test_a_message_that_another_host_accepted_is_not_taken_for_one_from_before_a_reboot(url, shared):
    limits = Limits()
    handoff = SimpleNamespace(answered=False, dispatched={"accepted": {"host": "v", "boot": "one", "ms": 0}})
    parts = host(url, "two")
    situations = SituationBuilder(parts.env, parts.lease, parts.agent, parts.store, limits)
    waited_ms = situations._unacknowledged_ms(handoff, [], 7)
    assert waited_ms == (7 if shared else limits.dispatch_max_ms + 1)
