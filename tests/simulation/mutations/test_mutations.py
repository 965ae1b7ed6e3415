"""The mutations still break what they name, promises see them, and a broken rule never goes unnoticed for ever."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.simulation.checkers.all import PROMISES
from tests.simulation.mutations.catalogue import MUTATIONS
from tests.simulation.mutations.engine import broken, control
from tests.simulation.mutations.mutation import OWN, Mutation
from tests.simulation.mutations.of_the_machine import WRONG_RESULTS
from tests.simulation.mutations.patch import changed

#: A few that are seen at once; ``make mutations`` breaks all of them.
QUICK = (
    "an append does not raise the promised fence",
    "a voter's commit position decreases",
    "a voter replies before its write is durable",
    "voters grant a claim despite a live lease",
    "a client's stream skips an entry",
    "a re-run's message keeps its new id",
    "a child whose id is not known is not canceled",
    "an answer is sent without a slot",
    "a parent does not lend its slot",
)


@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda mutation: mutation.name)
def test_the_text_that_a_mutation_changes_stands_there_once(mutation: Mutation) -> None:
    for module, text in changed(mutation.edits).items():
        compile(text, module, "exec")


def test_names_are_unique_and_every_promise_has_something_that_it_must_catch() -> None:
    assert not [name for name, times in Counter(each.name for each in MUTATIONS).items() if times > 1]
    named = {mutation.promise for mutation in MUTATIONS} - {OWN}
    assert named == {promise.name for promise in PROMISES}


@pytest.mark.parametrize("name", QUICK)
def test_a_broken_rule_is_caught_by_its_promise(name: str) -> None:
    mutation = next(each for each in MUTATIONS if each.name == name)
    result = broken(mutation)
    assert not result.fault
    assert result.caught is not None
    assert result.caught.promise == mutation.promise


@pytest.mark.sampled
@pytest.mark.parametrize("mutation", WRONG_RESULTS, ids=lambda mutation: mutation.name)
def test_a_wrong_result_is_found_when_its_fix_is_undone_and_only_then(mutation: Mutation) -> None:
    result = broken(mutation)
    assert not result.fault
    assert result.caught is not None
    assert not control([result])
