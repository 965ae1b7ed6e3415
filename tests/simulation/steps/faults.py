"""Faults of replay, each as the edits that undo its fix.

python -m tests.simulation.steps.faults NAME     prints the first task that breaks the promise with it
"""

import sys
from importlib import import_module

from tests.simulation.mutations.mutation import Edit, Mutation
from tests.simulation.mutations.patch import apply
from tests.simulation.steps.programs import call, draw, race

MACHINE, HISTORY = "bridge.steps.machine", "bridge.steps.history"
NO_FAILURES = Edit(
    HISTORY, "return recording.is_followed and is_earlier and recording.has_failure", "return False"
)
NO_ORDER = Edit(MACHINE, "or earlier.stalls or earlier.resolved:", "or True:")
NO_RULE_3 = Edit(MACHINE, "    if history.is_allowed(step.target):", "    if True:")
NO_RULE_4 = Edit(MACHINE, "if self.history.is_overruled or not facts.policy.sends:", "if True:")
NO_HIDDEN_TRY = Edit(MACHINE, "request.in_doubt and is_unseen and", "False and")
MASKED_CLOCKS = Edit("bridge.calls.identity.keys", "if call.effect and call.api not in MODELS:", "if False:")
NO_CLOCKS = Edit(
    "bridge.steps.kinds.value", 'each.get("clocks", {}) | each.get("drawn", {})', 'each.get("drawn", {})'
)
NO_RESOURCES = Edit(
    "bridge.calls.services.apis",
    "return Api.MCP_CALL\n    if _is(_READ_METHODS",
    "return Api.MCP_SESSION\n    if _is(_READ_METHODS",
)
TRANSACTIONS = "bridge.steps.kinds.transaction"
NO_LOG_CHECK = Edit("bridge.steps.kinds.lost_writes", " or not _is_in_log(commit, server) else", " else")
NO_OPEN_ROWS = Edit(TRANSACTIONS, "if each.runs_again or each.began", "if each.is_open or each.began")
NO_STALE_CHECK = Edit("_dhp_hook.database.transactions", "if share.held or not share.continues:", "if True:")

TWO_CARDS = [call("n1", "effect", [call("n2")], [call("n3")])]
TWO_SHOPS = [race("n1", [call("n2")], [call("n3")])]
REFUND = [call("n1", "read", [], [call("n2")])]
INVOICE = [draw("n1", "time", [call("n2"), call("n3")])]
STOCK = [call("n1", "resource", [call("n2")])]

FAULTS = {
    "A": ((NO_FAILURES, NO_RULE_3, NO_RULE_4), "both branches", 0, TWO_CARDS),
    "B": ((NO_ORDER, NO_RULE_3, NO_RULE_4), "both branches", 0, TWO_SHOPS),
    "C": ((NO_FAILURES, NO_RULE_4), "but the result has", 0, REFUND),
    "F": ((MASKED_CLOCKS, NO_CLOCKS), "was made with", 0, INVOICE),
    "resource": ((NO_RESOURCES, NO_RULE_4), "but the result has", 0, STOCK),
    "rule 1": ((NO_FAILURES,), "a needless review", 0, None),
    "rule 2": ((NO_ORDER,), "a needless review", 18, None),
    "rule 3": ((NO_RULE_3,), "both branches", 3, None),
    "rule 4": ((NO_RULE_4,), "but the result has", 57, None),
    "hidden try": ((NO_HIDDEN_TRY,), "but the result has", 56, None),
    "lost commit": ((NO_LOG_CHECK,), "which did not happen", 600_000, None),
    "open rows": ((NO_OPEN_ROWS,), "a needless review", 600_000, None),
    "stale rows": ((NO_STALE_CHECK,), "on a stale read", 600_000, None),
}
"""By name: the edits, the words that report the fault, the first seed to try, and the program if it is fixed."""


def main(name):
    edits, words, first, program = FAULTS[name]
    apply(Mutation(name, words, edits))
    simulate = import_module("tests.simulation.steps.simulate").simulate
    seeds = range(first, first + 600, 6)  # these have one story
    found = (text for seed in seeds for text, _ in simulate([seed], program).failures if words in text)
    sys.stdout.write(next(found, "not found") + "\n")


if __name__ == "__main__":
    main(sys.argv[1])
