"""A use is unrecorded unless a rule exempts it, and no rule follows from where an agent happens to be."""

import pytest

from bridge.admission import Fact, Policy, Use, Verb, admit, may_act_later, may_hold_question

POLICY = Policy(["cache:6379", "git"], "/srv/a", "/srv/a/.cache/logs/app")
OWN, LIBRARY, SEEN = POLICY.directory, [Fact.LIBRARY], [Fact.SEEN, Fact.NO_RUN]


@pytest.mark.parametrize(
    ("use", "answer"),
    [
        (Use(Verb.WROTE, f"{OWN}/rows", SEEN), "UNRECORDED"),
        (Use(Verb.WROTE, f"{OWN}/rows"), "UNRECORDED"),
        (Use(Verb.WROTE, f"{OWN}/.cache/rows"), "UNRECORDED"),
        (Use(Verb.WROTE, f"{OWN}/.cache/rows", SEEN), "cache"),
        (Use(Verb.WROTE, "/dev/ttyUSB0"), "UNRECORDED"),
        (Use(Verb.WROTE, "/db/000003.log", SEEN).having(Fact.TEXT), "UNRECORDED"),
        (Use(Verb.WROTE, "/db/wal.log", SEEN), "UNRECORDED"),
        (Use(Verb.WROTE, "/db/LOG", SEEN).having(Fact.TEXT), "log"),
        (Use(Verb.APPENDED, "/a.txt", callers=["logging._open"]), "log"),
        (Use(Verb.APPENDED, "/b/logs/orders.csv", SEEN).having(Fact.TEXT), "UNRECORDED"),
        (Use(Verb.CREATED, "/b/logs"), "log"),
        (Use(Verb.WROTE, "/srv/a/.gemini/a", LIBRARY, ["@google/gemini-cli"]), "settings"),
        (Use(Verb.APPENDED, "/srv/a/.gemini/a", LIBRARY, ["@google/gemini-cli"]), "UNRECORDED"),
        (Use(Verb.WROTE, "/srv/a/.gemini/a", [Fact.LIBRARY, Fact.STEP]), "STEP"),
        (Use(Verb.STARTED, "claude"), "UNRECORDED"),
        (Use(Verb.STARTED, "claude", [Fact.PUBLISHED]), "coding-agent"),
        (Use(Verb.STARTED, "rg", [Fact.UNORDERED]), "housekeeping"),
        (Use(Verb.STARTED, "rg", [Fact.NO_RUN], ["@google/gemini-cli-core"]), "housekeeping"),
        (Use(Verb.STARTED, "claude", [Fact.PUBLISHED, Fact.NEW_SESSION]), "replayed-agent"),
        (Use(Verb.STARTED, "claude", [Fact.NEW_SESSION]), "UNRECORDED"),
        (Use(Verb.STARTED, "git", [Fact.STEP]), "STEP"),
        (Use(Verb.STARTED, "uname", [Fact.STEP], ["subprocess.run", "platform.get"]), "system-probe"),
        (Use(Verb.USED, "cache:6379"), "declared"),
        (Use(Verb.USED, "10.0.0.1:4317", SEEN), "telemetry"),
        (Use(Verb.USED, "10.0.0.1:4317"), "UNRECORDED"),
    ],
)
def test_the_gates_answer(use, answer):
    assert admit(use, POLICY).name == answer


@pytest.mark.parametrize(
    ("path", "package", "may_hold"),
    [
        (".gemini/a", "@google/gemini-cli", False),
        (".gemini/a", "gemini-graph", True),
        ("a", "@google/gemini-cli", True),
    ],
)
def test_only_a_coding_agents_own_files_hold_no_question(path, package, may_hold):
    assert may_hold_question(Use(Verb.WROTE, f"/srv/a/{path}", LIBRARY, [package]), POLICY) == may_hold


def test_a_wait_may_be_for_unrecorded_work_but_not_for_a_log():
    uses = Use(Verb.STARTED, "make"), Use(Verb.STARTED, "git"), Use(Verb.CREATED, "/b/logs")
    assert [may_act_later(each, admit(each, POLICY)) for each in uses] == [True, True, False]
