"""The storm's checker judges each repeated model call and each long gap."""

import pytest

from sidecar.tools.chaos.checks.costs import long_gaps_are_explained, repeats_follow_a_sidecars_fault
from sidecar.tools.chaos.history import Record
from sidecar.tools.chaos.script import Script

HOSTS = {"t": 0.0, "what": "topology", "kind": "peers", "size": 3, "gateways": 1}


def outage(targets, begin, end):
    fault = {"t": begin, "what": "fault", "action": "kill", "targets": targets, "hold": end - begin}
    return [fault, *({"t": end, "what": "ready", "target": each} for each in targets)]


def asked(at):
    return {"t": at, "what": "asked", "nonce": "n", "step": 1, "agent": "agent-a"}


def paid(at, nonce="n"):
    return {"t": at, "what": "paid", "nonce": nonce, "step": 1, "key": "k"}


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        (outage(["sidecar-a"], 10.1, 15), ""),
        (outage(["sidecar-b", "sidecar-c"], 9, 15), ""),
        (outage(["sidecar-b"], 10.1, 15), "were healthy"),
        (outage(["agent-a"], 10.1, 15), "were healthy"),
        (outage(["sidecar-a"], 16, 19), "were healthy"),
        ([paid(10.2), *outage(["sidecar-a"], 10.3, 15)], "had been used"),
    ],
)
def test_only_a_fault_of_its_sidecar_or_store_in_flight_excuses_a_repeat(lines, problem):
    found = repeats_follow_a_sidecars_fault(Record([HOSTS, asked(10.0), *lines, asked(20.0)]))
    assert [problem in each for each in found] == [True] * bool(problem)


@pytest.mark.parametrize(("began", "ended", "is_excused"), [(5, 19.9, True), (11, 19.9, False), (5, 15, False)])
def test_the_call_of_a_frozen_sidecar_may_arrive_after_its_repeat(began, ended, is_excused):
    fault = {"t": began, "what": "fault", "action": "stop", "targets": ["sidecar-b"], "hold": ended - began}
    freeze = [fault, {"t": ended, "what": "continued", "target": "sidecar-b"}]
    calls = [asked(10.0), paid(10.2), asked(20.0) | {"agent": "agent-b"}]
    assert (repeats_follow_a_sidecars_fault(Record([HOSTS, *freeze, *calls])) == []) is is_excused


def stream(number, state, sent, output, script=None):
    text, task = (script or Script("long", "n")).text, f"task-{number}"
    begin = {"client": "c", "gate": "gate-1", "method": "SendStreamingMessage", "to": "", "message": task}
    first = {"task": {"id": task, "status": {"state": f"TASK_STATE_{state}"}}}
    piece = {"artifactUpdate": {"taskId": task, "artifact": {"artifactId": "a", "parts": [{"text": "x"}]}}}
    return [
        {"t": sent, "what": "begin", "op": number, "text": text, **begin},
        {"t": sent, "what": "frame", "op": number, "id": 1, "event": first},
        {"t": output, "what": "frame", "op": number, "id": 2, "event": piece},
    ]


TREE = Script("tree", "n", steps=1, below="recorded")
RECORDED = stream(1, "WORKING", 0, 100, Script("recorded", "n", steps=40, pace=0.2))


def started(at):
    return {"t": at, "what": "started", "nonce": "n", "agent": "agent-b"}


@pytest.mark.parametrize(
    ("lines", "problem"),
    [
        (stream(1, "WORKING", 0, 59), ""),
        (stream(1, "WORKING", 0, 100), "longest outage in that time took 0.0 s"),
        (stream(1, "INPUT_REQUIRED", 0, 100), ""),
        ([*stream(1, "WORKING", 0, 100), *outage(["sidecar-a", "sidecar-b"], 10, 60)], ""),
        ([*stream(1, "WORKING", 0, 100), *outage(["sidecar-a"], 10, 60)], "took 0.0 s"),
        ([*stream(1, "WORKING", 0, 100, TREE), paid(50, "nc1")], ""),
        ([*stream(1, "WORKING", 0, 100, TREE), paid(50, "other")], "took 0.0 s"),
        ([*RECORDED, started(50), *outage(["agent-b"], 57, 58)], ""),
        ([*RECORDED, started(50), *outage(["agent-b"], 70, 71)], "took 0.0 s"),
        ([*RECORDED, started(50), *outage(["agent-a"], 57, 58)], "took 0.0 s"),
        ([*RECORDED, started(10), *outage(["agent-b"], 17, 18)], "from 10.0 to 100.0"),
        (stream(1, "SUBMITTED", 0, 100), "took 0.0 s"),
        ([*stream(1, "SUBMITTED", 1, 100), *stream(2, "SUBMITTED", 0, 50)], ""),
        ([*stream(1, "SUBMITTED", 0, 100), *stream(2, "SUBMITTED", 30, 50)], "overtook it, such as task-2"),
    ],
)
def test_a_long_gap_needs_an_outage_or_a_queue_that_keeps_its_order(lines, problem):
    found = long_gaps_are_explained(Record([HOSTS, *lines]))
    assert [problem in each for each in found] == [True] * bool(problem)
