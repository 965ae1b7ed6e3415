"""Coding agents that no list names, and published adapters, are killed after their push."""

import shutil

import pytest

from tests.published import isolation
from tests.published.coding_agents import unlisted

pytestmark = pytest.mark.matrix
REVIEWED = ("copilot", "kilo")


def outcome(directory, name, victim):
    unlisted.UNLISTED[name].install()
    [row] = isolation.output_of(unlisted.__name__, name, victim, directory, "model:status")
    return row


@pytest.mark.parametrize("name", unlisted.UNLISTED)
def test_it_does_the_task_without_a_sidecar(tmp_path, name):
    assert outcome(tmp_path, name, "none") == {"paid": 11, "faults": []}


@pytest.mark.parametrize("victim", ["cli", "agent"])
@pytest.mark.parametrize("name", [each for each in unlisted.UNLISTED if each not in REVIEWED])
def test_a_kill_costs_nothing(tmp_path, name, victim):
    row = outcome(tmp_path, name, victim)
    if (name, victim) == ("codex-a2a", "cli"):  # it notes that death in its database, which is in the workspace
        assert (row["state"], row["issues"], row["pushes"]) == ("review:workspace", 1, 1)
    else:
        assert (row["runs"], row["faults"]) == (2, [])


@pytest.mark.parametrize("name", REVIEWED)
def test_one_with_effects_of_its_own_needs_a_review_and_its_verdict_says_so(tmp_path, name):
    row = outcome(tmp_path, name, "cli")
    assert (row["state"], row["issues"], row["pushes"]) == ("review:unknown_effect", 1, 1)
    assert "its death needs a review" in str(row["except"])


@pytest.mark.parametrize("victim", ["cli:confined", "cli:ordinary", "agent:ordinary"])
@pytest.mark.parametrize("name", ["vibe", "grok"])
def test_for_an_ordinary_user_its_own_death_needs_a_review_only_beside_sudo(tmp_path, name, victim):
    row = outcome(tmp_path, name, victim)
    if victim == "cli:ordinary" and any(map(shutil.which, ("sudo", "doas", "newuidmap"))):
        assert (row["state"], row["issues"], row["pushes"]) == ("review:unknown_effect", 1, 1)
        assert "its death needs a review" in str(row["except"])
    else:
        assert (row["runs"], row["faults"]) == (2, [])
