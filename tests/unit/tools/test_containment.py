"""Without overlays, a test refuses what it cannot contain, and accepts the flag that its refusal names."""

import shlex
from types import SimpleNamespace

import pytest

from bridge.calls.stored.ledger import CallLedger
from sidecar.base.config import load
from sidecar.base.errors import ConfigError
from sidecar.tools.regression import barrier, namespace
from sidecar.tools.regression.containment import Containment


def test_a_native_driver_can_be_allowed_without_giving_up_the_namespace(monkeypatch):
    monkeypatch.setattr(namespace, "has_overlays", lambda: False)
    monkeypatch.setattr(barrier, "has_landlock", lambda: True)
    calls, config = CallLedger(unrecorded={"the driver @libsql"}), load({}, {}, ["agent"])
    handoff = SimpleNamespace(
        public="t", bound={"hooked": True}, calls=calls, coverage=SimpleNamespace(further={})
    )
    cases = [SimpleNamespace(handoff=handoff, original=SimpleNamespace(calls={}))]
    with pytest.raises(ConfigError) as refusal:
        Containment().check(cases, config)
    *_, flag, name = shlex.split(refusal.value.hint)
    Containment([name]).check(cases, config)
    assert (flag, Containment([name]).addresses) == ("--allow", [])


def test_a_system_that_cannot_guard_the_users_files_warns_unless_they_have_allowed_that(monkeypatch):
    monkeypatch.setattr(namespace, "has_overlays", lambda: False)
    monkeypatch.setattr(barrier, "has_landlock", lambda: False)
    Containment().check([], load({}, {}, ["agent"]))
    assert "could change your files" in Containment().warning
    assert not Containment(["/"]).warning
