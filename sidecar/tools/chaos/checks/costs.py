"""The invariants about what a fault may cost: repeated model calls, and time.

It shares no code with the product. Each check returns a description of every violation.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise

from sidecar.tools.chaos.checks.observations import ClientView
from sidecar.tools.chaos.history import FOREVER, Record
from sidecar.tools.chaos.script import Script
from sidecar.tools.chaos.topology import DATABASE, SHARED

OPEN_S = 3.0
"""The longest time from a model's answer to its commit while sidecar and store are healthy: one lease."""
THAW_S = 0.5
"""A sidecar that was frozen just before it wrote a request writes it within this time of its SIGCONT."""
GAP_S = 60.0
"""A longer time without progress needs an explanation."""
REPLAY_FACTOR = 2
"""A replay without a hook may take this many times its script's sleeps, since it also reads the recorded calls."""
LATER_S = 10.0
"""A task has overtaken another if it was sent this much later. Sidecars read the queue only once a second."""


def repeats_follow_a_sidecars_fault(record: Record) -> list[str]:
    """Checks that a model call was repeated only if its sidecar or the store failed while it was in flight.

    An agent's fault excuses nothing, and neither does any fault once the agent has used the answer.
    """
    problems = []
    for (nonce, step), calls in record.asked.items():
        for (first, agent), (again, other) in pairwise(calls):
            freezes = record.freezes.get(record.topology.host_of(other), ())
            if any(began < first < ended and abs(again - ended) < THAW_S for began, ended in freezes):
                continue  # this is the earlier call, which a takeover has overtaken
            sidecar, end = record.topology.host_of(agent), min(again, first + OPEN_S)
            call = f"the model call {nonce} {step} of {agent} at {first:.1f} was repeated at {again:.1f}"
            if record.paid_at.get((nonce, step), FOREVER) < again:
                problems.append(f"{call}, after its answer had been used")
            elif not (record.was_faulty(sidecar, first, end) or _store_outage(record, first, end)):
                problems.append(f"{call}, although {sidecar} and the store were healthy")
    return problems


def long_gaps_are_explained(record: Record) -> list[str]:
    """Checks that a task stood still for over ``GAP_S`` only in an outage, or in a queue that kept its order."""
    problems = []
    for task, begin, end, state in _long_gaps(record):
        outage = max(_store_outage(record, begin, end), record.longest_outage(record.topology.pairs, begin, end))
        if end - begin - outage <= GAP_S:
            continue
        gap = (
            f"task {task} ({record.scripts[task].kind}) was {state} without progress from {begin:.1f} to {end:.1f}"
        )
        starts = _starts_within(record, begin, end)
        if state != "SUBMITTED" or not starts:
            problems.append(f"{gap}; the longest outage in that time took {outage:.1f} s")
        elif overtakers := [each for each, sent in starts.items() if sent > begin + LATER_S]:
            problems.append(f"{gap}; {len(overtakers)} later tasks overtook it, such as {overtakers[0]}")
    return problems


def _store_outage(record: Record, begin: float, end: float) -> float:
    """Returns the longest part of the interval in which a commit could have been impossible."""
    topology = record.topology
    voters = [(name,) for name in topology.sidecars]
    # A process that is stopped can hold the only write lock of a shared SQLite file.
    writers = [topology.hosts if topology.kind == SHARED else (DATABASE,)]
    return max(
        record.longest_outage(voters, begin, end, topology.healthy_needed),
        record.longest_outage(writers, begin, end),
    )


def _long_gaps(record: Record) -> Iterator[tuple[str, float, float, str]]:
    """Yields the task, both ends, and the state that the client saw, of each long gap in a stream.

    A payment of a task's child counts as its progress, and so does an interrupted replay. A task that waits for
    its client has no gap.
    """
    for op in record.stream_ops:
        view = ClientView()
        for (begin, _, event), (end, _, _) in pairwise(op.frames):
            view.apply(event)
            if end - begin <= GAP_S or view.state == "INPUT_REQUIRED" or op.task not in record.scripts:
                continue
            script = record.scripts[op.task]
            children = {child.nonce for child in script.descendants()}
            moments = [at for (nonce, _), at in record.paid_at.items() if nonce in children]
            moments += [at for each in (script, *script.descendants()) for at in _interrupted(record, each)]
            for a, b in pairwise([begin, *sorted(at for at in moments if begin < at < end), end]):
                if b - a > GAP_S:
                    yield op.task, a, b, view.state


def _interrupted(record: Record, script: Script) -> Iterator[float]:
    """Yields the start of each run that a fault struck before it could have caught up.

    An agent without a hook serves all its sleeps again, so frequent faults can keep it from ever doing so.
    """
    for start, agent in record.started.get(script.nonce, ()):
        end = start + REPLAY_FACTOR * script.steps * script.pace
        if any(record.was_faulty(each, start, end, slack=0) for each in (agent, record.topology.host_of(agent))):
            yield start


def _starts_within(record: Record, begin: float, end: float) -> dict[str, float]:
    """Returns the tasks whose first output came in the interval, with the time at which each was sent."""
    found = {}
    for op in record.stream_ops:
        output = next((at for at, _, event in op.frames if "artifactUpdate" in event), FOREVER)
        if op.first and begin < output < end - LATER_S:
            found[op.task] = record.first_sent[op.note["message"]]
    return found
