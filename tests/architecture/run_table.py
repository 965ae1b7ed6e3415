"""Draws the run machine from its table."""

from collections import defaultdict

from bridge.run import inputs
from bridge.run.machine import GROUPS, TABLE
from bridge.run.state import RunPhase

DRAWN_AS_ONE = ("STARTING", "FOLLOWING", "CHECKING", "GIVING_UP")
NOT_DRAWN = (inputs.Abort, inputs.Crashed, inputs.Ended, inputs.Fenced)


def node(phase):
    return next((name for name in DRAWN_AS_ONE if phase in GROUPS[name]), phase.name)


def diagram():
    """The moves between groups of states, as a Mermaid diagram."""
    moves = defaultdict(dict)
    for row in TABLE:
        names = [each.__name__ for each in row.inputs if each not in NOT_DRAWN]
        for pair in {(node(source), node(target)) for source in row.states for target in row.targets}:
            moves[pair] |= dict.fromkeys(names)
    lines = [
        f"    {source} --> {target}: {', '.join([*names][:3])}{', …' * (len(names) > 3)}"
        for (source, target), names in sorted(moves.items())
        if names and source != target
    ]
    return "\n".join(["```mermaid", "stateDiagram-v2", "    direction LR", *lines, "```"])


def groups():
    rows = [
        f"| *{name}* | {', '.join(each.name for each in RunPhase if each in GROUPS[name])} |"
        for name in GROUPS
        if name not in ("ACTIVE", "OWNED")
    ]
    for name in ("ACTIVE", "OWNED"):
        parts = [f"*{part}*" for part in (*DRAWN_AS_ONE, "CONCLUDING") if GROUPS[part] <= GROUPS[name]]
        rows.append(f"| *{name}* | {', '.join(parts)} |")
    return "\n".join(["| group | states |", "|---|---|", *rows])
