"""What is known of published coding agents."""

import pytest

from bridge.calls.services.coding_agents import NEWEST, Session, earlier_state, killing_signal, session_of
from bridge.calls.stored.ledger import CallLedger


@pytest.mark.parametrize(("status", "number"), [(-9, 9), (143, 15), (-11, 0), (139, 0), (0, 0), (1, 0), (9, 0)])
def test_a_process_was_killed_only_if_another_may_have_sent_its_signal(status, number):
    assert killing_signal(status) == number


ID, HOME = "01a2c34d-3a55-7113-89de-268ed3ec228a", {"HOME": "/h"}
CLAUDE = Session(ID, "/h/.claude", f"projects/*/{ID}.jsonl")
ROLLOUTS = "sessions/*/*/*/rollout-*"


@pytest.mark.parametrize(
    ("line", "env", "session"),
    [
        (f"claude --verbose --resume {ID}", HOME, CLAUDE),
        (f"node /@anthropic-ai/claude-code/cli.js --resume={ID}", HOME, CLAUDE),
        (f"claude --session-id {ID}", {"CLAUDE_CONFIG_DIR": "/c"}, CLAUDE._replace(home="/c", is_new=True)),
        ("claude --continue", HOME, Session(NEWEST, "/h/.claude", "projects/-w-a-b/*.jsonl")),
        (f"codex exec resume --json {ID} -", HOME, Session(ID, "/h/.codex", f"{ROLLOUTS}-{ID}.jsonl")),
        ("codex exec --cd /w/c resume --last", HOME, Session(NEWEST, "/h/.codex", f"{ROLLOUTS}.jsonl", "/w/c")),
        ("claude --resume ../../*", HOME, None),
        (f"claude --resume {ID}", {}, None),
        (f"qwen --resume {ID}", HOME, None),
        (f"gemini --resume {ID}", HOME, Session(ID, "/h/.", ".gemini/tmp/*/chats/session-*-01a2c34d.jsonl")),
        (f"other --resume {ID}", HOME, None),
    ],
)
def test_a_session_is_found_by_its_command_line(line, env, session):
    assert session_of(line.split(), "/w/a.b", env) == session


def test_a_rerun_gets_the_state_with_which_the_newest_lost_run_began_the_turn():
    rows = [(1, 0, 1), (1, 1, 2), (2, 1, 3), (2, 1, 4)]
    notes = [{"key": ID, "run": r, "turn": t, "path": "p", "size": size, "digest": ""} for r, t, size in rows]

    assert [earlier_state(notes, ID, 3, turn) for turn in range(3)] == [("p", 1, ""), ("p", 3, ""), None]
    assert earlier_state(notes, ID, 2, 1) is earlier_state(notes, NEWEST, 3, 1) is None


def test_a_connection_that_is_not_recorded_is_listed_and_needs_no_review():
    ledger = CallLedger()
    for address in ("b:22", "a:6379", "b:22"):
        ledger.apply({"phase": "unrecorded", "call": 0, "address": address})

    assert (ledger.totals()["unrecorded"], ledger.review()) == (["a:6379", "b:22"], None)
