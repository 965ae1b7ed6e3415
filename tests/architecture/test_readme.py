"""Each claim of the README has a test. Its commands are typed in ``tests/package`` and ``tests/container``."""

import json
import re

from tests.architecture.sources import ROOT

README = (ROOT / "README.md").read_text(encoding="utf-8")
PROTECTED = {
    "the task and its output": [
        "takeover/test_agent_crash.py::test_a_standby_finishes_everything_that_a_killed_agent_began",
    ],
    "model calls, and tools over HTTP or MCP": [
        "../frameworks/test_replay.py::test_a_kill_in_the_second_turn_costs_at_most_the_call_in_flight",
        "../hosts/failures/test_recorded_calls_upgrade.py::test_the_previous_releases_recordings_are_replayed",
        "forks/test_kill.py::test_files_ids_and_functions_cost_nothing_and_the_real_files_stay",
        "launch/test_first_minute.py::test_send_names_its_task_and_says_that_it_waits_for_a_review",
    ],
    "shell commands": [
        "commands/test_replay.py::test_commands_give_the_results_that_they_give_alone_both_live_and_replayed",
        "../published/test_kills.py::test_a_kill_after_the_push_costs_nothing",
    ],
    "earlier turns": [
        "conversations/test_continuing.py::test_a_turn_that_is_killed_goes_on_with_its_conversation",
        "conversations/test_continuing.py::test_a_turn_with_an_unrecorded_effect_is_not_sent_again",
    ],
    "files": [
        "../published/test_kills.py::test_a_kill_at_any_point_costs_nothing",
        "local/test_unprotected_files.py::test_a_rerun_on_changed_files_is_flagged_and_no_other",
    ],
    "SQLite and Postgres transactions": [
        "databases/test_kills.py::test_a_committed_transaction_is_replayed_and_an_open_one_runs_again",
    ],
    "Redis commands": ["redis/test_python.py::test_a_rerun_gets_its_replies_and_sends_nothing_again"],
    "mail": ["local/test_mail.py::test_a_rerun_gets_each_outcome_and_sends_nothing"],
    "gRPC, WebSockets, other databases": [
        "local/test_protection.py::test_only_an_undeclared_use_holds_a_rerun_for_a_review",
        "local/test_functions.py::test_a_rerun_gets_results_and_exceptions_without_calling_the_functions",
    ],
    "an agent in Java, Go or another language": [
        "launch/test_unhooked.py::test_a_killed_java_agent_pays_once",
        "proxy/test_every_host.py::test_a_providers_variable_leads_an_agent_in_any_language_to_the_proxy",
    ],
    "the host's disk": [
        "store/test_postgres_sidecars.py::test_a_stream_at_a_gateway_survives_its_owner_and_nothing_is_kept_on_disk",
    ],
}


def section(heading):
    return README.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]


def test_the_readme_is_short():
    assert len(README.split()) <= 1000


def test_each_row_of_what_is_protected_has_tests():
    assert re.findall(r"^\| (\w[^|]*) \|", section("What is protected"), re.MULTILINE) == [*PROTECTED]
    for file, name in (each.split("::") for tests in PROTECTED.values() for each in tests):
        assert f"def {name}(" in (ROOT / "tests" / "integration" / file).read_text(encoding="utf-8")


def test_the_number_of_published_agents_is_that_of_their_table():
    results = json.loads((ROOT / "tests" / "published" / "results.json").read_text(encoding="utf-8"))
    assert f"[{len(results)} published agents]" in README


def test_each_figure_is_on_the_page_of_figures():
    page = (ROOT / "docs" / "performance.md").read_text(encoding="utf-8")
    figures = re.findall(r"\d[\d.,]* (?:m?s|%|times)\b", section("Figures"))
    assert figures
    assert not [each for each in figures if not re.search(rf"(?<![\d.,]){re.escape(each)}", page)]
