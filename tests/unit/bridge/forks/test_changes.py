"""Which differences between the files of a killed and an unkilled run count."""

import uuid
from collections import Counter

import pytest

from bridge.forks.changes import Change, Place, Rules

RULES = Rules(repeatable=["/app/harmless"], temporary=["/tmp"])
VARIES = "varies without a kill too"


def run(text, *paths, table=""):
    lines = Counter(text.split("|"))
    return {Place(each, table): Change(each.rpartition("/")[0], lines, Counter()) for each in paths or ["/app/f"]}


def excuses(killed, *unkilled):
    return [each.excuse for each in RULES.differences(killed, unkilled)]


@pytest.mark.parametrize(
    ("killed", "plain", "restarted", "expected"),
    [
        ("tea", "tea", "tea", []),
        ("tea|tea", "tea", "tea", [""]),
        ("tea", "tea|cake", "tea|cake", [""]),
        ("tea 12:01", "tea 12:00", "tea 12:00", []),
        ("start|start|tea", "start|tea", "start|start|tea", []),
        ("start|start|tea|tea", "start|tea", "start|start|tea", [""]),
        ("pid 9, count 1", "pid 7, count 1", "pid 8, count 1", [VARIES]),
        ("pid 9, count 2", "pid 7, count 1", "pid 8, count 1", [""]),
        ("[c tea, d tea]", "[a tea]", "[b tea]", [""]),
        ("[c, d]", "[a]", "[b]", [""]),
        ("c|d", "a", "b", [""]),
    ],
)
def test_only_what_the_kill_has_changed_counts(killed, plain, restarted, expected):
    assert excuses(run(killed), run(plain), run(restarted)) == expected


def test_the_rows_of_a_session_store_do_not_count():
    killed = {Place(each, "events"): Change("", Counter(["rewound"]), Counter()) for each in ("/own", "/sessions")}
    found = Rules(sessions={"/sessions"}).differences(killed, [{}])
    assert [bool(each.excuse) for each in found] == [False, True]


def test_the_bookkeeping_of_a_resume_does_not_count():
    places = Place("/app.db", "jobs"), Place("/app.db", "orders"), Place("/history.jsonl")
    killed = {place: Change("", Counter(["again"]), Counter()) for place in places}
    found = Rules(books={"sql:/app.db#jobs", "/history.jsonl"}).differences(killed, [{}])
    assert [bool(difference.excuse) for difference in found] == [True, False, True]


@pytest.mark.parametrize(("directory", "is_excused"), [("/home/.app", True), ("/home/app", False)])
def test_a_file_beside_the_bookkeeping_counts_unless_their_directory_is_hidden(directory, is_excused):
    killed = {Place(f"{directory}/index"): Change("", Counter(["again"]), Counter())}
    [difference] = Rules(books={f"{directory}/history.jsonl"}).differences(killed, [{}])
    assert bool(difference.excuse) == is_excused


@pytest.mark.parametrize(("name", "is_excused"), [("tasks/{}.jsonl", True), ("orders/{}.jsonl", False)])
def test_a_file_that_each_run_names_at_random_is_bookkeeping_if_one_run_has_shown_that(name, is_excused):
    shown, killed, control = (f"/data/{name}".format(uuid.UUID(int=number)) for number in range(3))
    rules = Rules(books={shown.replace("orders", "tasks")})
    [difference] = rules.differences(run("start", killed), [run("start|answer", control)])
    assert bool(difference.excuse) == is_excused
