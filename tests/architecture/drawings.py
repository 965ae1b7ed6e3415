"""Generates sections of the docs from tables in the code. Each section sits between two markers on its page.

``make format`` regenerates them; a test fails while a page is out of date.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Final

from tests.architecture import (
    candidate_table,
    conformance_table,
    gossip_table,
    guarantees_table,
    proof_map,
    reference_tables,
    rules_run,
    run_table,
    state_table,
)
from tests.architecture.sources import ROOT

PAGES = (
    ROOT / "bridge" / "README.md",
    ROOT / "bridge" / "run" / "README.md",
    ROOT / "tests" / "simulation" / "README.md",
    *(
        ROOT / "docs" / "reference" / f"{name}.md"
        for name in ("commands", "conformance", "errors", "guarantees", "metrics")
    ),
)
PLACE = re.compile(r"(<!-- drawn: (\w+) -->\n).*?(<!-- /drawn -->)", re.DOTALL)

DRAWINGS: Final[Mapping[str, Callable[[], str]]] = {
    "candidate": candidate_table.diagram,
    "stages": candidate_table.stages,
    "answers": candidate_table.answers,
    "moves": state_table.diagram,
    "states": state_table.table,
    "member_states": gossip_table.diagram,
    "member_events": gossip_table.meanings,
    "run_moves": run_table.diagram,
    "run_groups": run_table.groups,
    "proof": proof_map.proof_map,
    "rules": rules_run.rules_run,
    "scenarios": proof_map.scenarios,
    "requirements": conformance_table.requirements,
    "known": conformance_table.known,
    "guarantees": guarantees_table.guarantees,
    "commands": reference_tables.commands,
    "metrics": reference_tables.metrics,
    "errors": reference_tables.errors,
    "rule_errors": reference_tables.rule_errors,
}


def drawn(text: str) -> str:
    """A page's text with every drawing as it must be."""
    return PLACE.sub(lambda place: f"{place[1]}{DRAWINGS[place[2]]()}\n{place[3]}", text)


def names_in(text: str) -> list[str]:
    """The drawings that a page has."""
    return [place[2] for place in PLACE.finditer(text)]


if __name__ == "__main__":
    for page in PAGES:
        page.write_text(drawn(page.read_text(encoding="utf-8")), encoding="utf-8")
