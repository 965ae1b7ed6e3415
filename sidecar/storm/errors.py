"""Which errors a client may see, each with the moment at which the design foresees it; all others are faults.

gateway          the connection to a gateway that was in trouble itself: clients reconnect, by design
ended            the task had ended: too late to cancel, to subscribe, to answer
cancel_waits     a cancel that its owner could not carry out within 5 s, while something was in trouble: ask again
behind           who knew more of a task than those that answer was away: ask again
no_agent         nobody had an agent for longer than a new message waits: send it again
draining         a gateway that was told to stop takes nothing new: send it elsewhere
no_majority      too few voters were there, where each has a store of its own: send it again
store_held       a stopped process held the store's write lock: SQLite has one, and nobody can take it away
disk_full        the disk of a host was: send it again, or elsewhere
too_old          for a minute nobody could begin what was accepted, and nobody was told of it: send a new one
left             the client itself hung up
"""

from __future__ import annotations

import re

from sidecar.storm.record import Op, Record

UNFORESEEN = "unforeseen"
ABSENT_S = 1.5
"""A new message waits 4 s for an agent; what is in trouble is noticed earlier than it is ready again."""

RECENT_S = 10.0
TOO_OLD_S = 60.0
NO_MAJORITY = re.compile(
    "voters do not answer|no voter (?:of it )?is reached|no majority of its voters|is not known yet"
    "|cannot be written|was not met yet|kept at the other host|the connection was lost|members do not answer"
    "|cannot be reached"
)
NO_AGENT = re.compile("is not reachable|No agent of the group is reachable")
FULL = re.compile("disk I/O error|disk is full|store_full")


def kind(record: Record, op: Op) -> str:
    """The name of an operation's error."""
    said = str(op.end.get("said", ""))
    first_sent = record.first_sent.get(op.note.get("message", ""), op.begun)
    gate = record.trouble(op.gate, op.begun, op.ended)
    # A message that is sent again before the answer to it is on record is told the same once more.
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
        case "-32603" if "who answers is behind" in said and record.fault_within(op.begun - RECENT_S, op.ended):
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
