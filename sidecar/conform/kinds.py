"""The table of all guarantees and kinds of fault, with the check for each.

``docs/guarantees.md`` is generated from it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from sidecar.conform import contents, guarantees, limits, owners, travels
from sidecar.conform.stand import Stand

_MCP: Final = "through the library that MCP sessions will stand on; over MCP once there is such a server"
_TCP: Final = "with exports, which is how handoffs travel today; over TCP once there is that transport"


class Kind(NamedTuple):
    """One promised property and its check.

    Attributes:
        promise: the property, in one line.
        tried: the check. ``--list`` prints the first line of its docstring.
        later: the part that can be checked only once a planned feature exists; "" if there is none.
    """

    promise: str
    tried: Callable[[Stand], None]
    later: str = ""


KINDS: Final[Mapping[str, Kind]] = {
    "G1": Kind("No lost results: a killed worker's handoff is ended by another", guarantees.no_result_is_lost),
    "G2": Kind("No crossed inputs: a worker gets what was dispatched", guarantees.no_inputs_are_crossed),
    "G3": Kind("No untyped results: what breaks the schema is refused", guarantees.no_result_is_untyped),
    "G4": Kind("No silent overrun: a cap ends the work and says so", guarantees.no_budget_is_overrun),
    "G5": Kind("No lock-in: suspended here, it ends at another host", guarantees.no_runner_is_needed),
    "1": Kind("Of many that want a handoff one runs it, and its result stays", owners.wanted_by_many),
    "2": Kind("A death inside a claim strands nothing", owners.killed_while_claiming),
    "3": Kind("Nothing slips in between the check of a fence and the write", owners.written_late),
    "4": Kind(
        "What was completed stays completed, whoever is replacing its worker", owners.completed_while_taken_over
    ),
    "5": Kind("Standbys that poll at once strand nothing", owners.polled_by_many),
    "6": Kind("Fences grow over releases: a former owner stays refused", owners.released_in_between),
    "7": Kind("An old session is refused though the new one has its name", owners.named_alike, _MCP),
    "8": Kind("Copies at two hosts have one result", travels.finished_at_two_hosts, _TCP),
    "9": Kind("Results, receipts and spend travel along", travels.travels_whole, _TCP),
    "10": Kind("The same dispatched twice is one handoff, another key another", contents.dispatched_twice),
    "11": Kind("Inputs that were changed in the database are not worked on", contents.inputs_changed),
    "12": Kind("A checkpoint that was changed is no resume point", contents.checkpoint_changed),
    "13": Kind("A host that was away gets what it missed", travels.told_to_who_was_away, _TCP),
    "14": Kind("Two handoffs in one file do not mix", travels.sent_together, _TCP),
    "15": Kind("What is taken in is whole, or refused as a whole", travels.arrives_whole, _TCP),
    "16": Kind("One NaN harms no other handoff", contents.nan_beside_others),
    "17": Kind("Caps hold over owners, and nothing is accepted after them", limits.caps),
    "18": Kind("Thinking is not stalling", limits.thinks, _MCP),
    "19": Kind("A bad result may be mended, a dead letter done again", limits.mended),
    "20": Kind(
        "A stranger cannot put a running handoff to rest; its owner can", travels.put_to_rest_by_a_stranger
    ),
    "21": Kind("The world's clock neither takes work away nor keeps it", limits.clock_jumps),
    "22": Kind("Schemas fetch nothing, and nobody approves his own request", limits.outside, _TCP),
    "23": Kind("Odd values are refused by a typed error, or come back equal", contents.odd_values),
    "24": Kind("Twelve processes may open a fresh store at once, and one supervisor acts", limits.opened_by_many),
}
