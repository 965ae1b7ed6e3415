"""Classification of client errors. Each kind is expected only under its condition; any other is a violation.

gateway          the connection to a gateway that was itself under a fault was lost; clients reconnect
ended            the task had ended, so it was too late to cancel, subscribe or answer
cancel_waits     during a fault, the owner could not carry out a cancel within 5 s; retry
behind           the replica with the newest state of the task was unavailable; retry
no_agent         no agent was available for longer than a new message waits; resend
draining         a gateway that is shutting down accepts nothing new; send to another
no_majority      too few voters were reachable (with one store per host); resend
store_held       a stopped process held SQLite's only write lock, which cannot be revoked
disk_full        a host's disk was full; resend, or send to another host
too_old          an accepted task that no client knew of could not start for a minute; send a new message
left             the client disconnected
"""

from __future__ import annotations

import re

from sidecar.storm.record import Op, Record

UNFORESEEN = "unforeseen"
ABSENT_S = 1.5
"""The minimum agent outage that explains ``no_agent``.

A new message waits 4 s for an agent, but the outages in the history are only approximate.
"""

RECENT_S = 10.0
TOO_OLD_S = 60.0
NO_MAJORITY = re.compile(
    "voters do not answer|(?:no voter|none of its voters) is reachable|no majority of its voters|is not known yet"
    "|cannot be written|has not yet connected to|stored on the other host|the connection was lost"
    "|members do not answer|cannot be reached"
)
NO_AGENT = re.compile("is not reachable|No agent of the group is reachable")
FULL = re.compile("disk I/O error|disk is full|store_full")


def kind(record: Record, op: Op) -> str:
    """Returns the kind of an operation's error, or ``UNFORESEEN``."""
    said = str(op.end.get("said", ""))
    first_sent = record.first_sent.get(op.note.get("message", ""), op.begun)
    gate = record.trouble(op.gate, op.begun, op.ended)
    # Look back: a message that is resent before its response is journaled gets the same error again.
    absent = (
        record.total_trouble(record.topology.pairs, op.begun - RECENT_S, op.ended)
        if NO_AGENT.search(said)
        else 0.0
    )
    voters = [(name,) for name in record.topology.sidecars]
    alone = gate or record.total_trouble(voters, op.begun - RECENT_S, op.ended, record.topology.enough) > 0
    match op.error:
        case "left":
            return "left"
        case "transport" if gate:
            return "gateway"
        case "-32002" | "-32004":
            return "ended"
        case "-32603" if "has not canceled it yet" in said and record.fault_within(op.begun - RECENT_S, op.ended):
            return "cancel_waits"
        case "-32603" if "replicas are behind" in said and record.fault_within(op.begun - RECENT_S, op.ended):
            return "behind"
        case "-32603" if NO_AGENT.search(said) and absent > ABSENT_S:
            return "no_agent"
        case "-32603" if NO_MAJORITY.search(said) and alone:
            return "no_majority"
        case "-32603" if "database is locked" in said and record.struck("stop", op.begun, op.ended):
            return "store_held"
        case "-32603" if FULL.search(said) and record.struck("full", op.begun - RECENT_S, op.ended):
            return "disk_full"
        case "-32603" if "too long to begin" in said and op.ended - first_sent > TOO_OLD_S:
            return "too_old"
        case "-32603" if "shutting down" in said and gate:
            return "draining"
    return UNFORESEEN
