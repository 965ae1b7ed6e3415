"""Which recorded transaction answers a statement, and when none may."""

import pytest

from bridge.calls.identity.keys import Effect
from bridge.calls.stored.requests import RequestWriter
from bridge.journal import Kind
from bridge.steps.history import History
from bridge.steps.kinds import transaction
from bridge.steps.kinds.lost_writes import ChangeCounter
from bridge.steps.kinds.transaction import NO_ROWS, OTHER_DATABASE, Statement, Transactions

TARGET = "sql:db.example:5432/shop"


def row(key, origin):
    """A key that begins with "q" is that of a plain query."""
    return [key, "" if "same" in key else f"{key} of {origin}", *["query"] * key.startswith("q")]


def ask(recorded, key, held=None, words=()):
    return recorded.next(Statement(TARGET, "A", key, words, is_inside=True), held)


def follow(recorded, *keys):
    """Returns the transaction that answers all these statements, or None."""
    held = None
    for key in keys:
        if (held := ask(recorded, key, held)) is None:
            break
    return held


def piece(position, *keys, run=1, **more):
    read = {"id": "t", "target": TARGET, "database": "A", "rows": [row(each, position) for each in keys]}
    stored = transaction.stored_read(read | {"is_open": True, "shown": keys} | more)
    return [(position, {"phase": "reads", "call": 0, "run": run, "rows": [stored]})]


def write(call, *keys, xid="", status=200, database="A", run=1, **more):
    intent = {"phase": "intent", "call": call, "run": run, "target": TARGET, "label": "SQL", "key": f"k{call}"}
    intent |= {"effect": "idempotent" if xid else "once", "idempotency_key": f"i{call}"}
    intent |= {"transaction": {"database": database, "xid": xid, "tables": ["orders"], **more}}
    intent |= {"rows": [row(each, call) for each in keys]} if keys else {}
    return [(call, intent), *([(call + 1, {"phase": "answer", "call": call, "status": status})] if status else [])]


def reads(position, *keys, run=1, **more):
    rows = [
        {"id": f"{position}.{at}", "target": TARGET, "database": "A", "rows": [[key, str(at)]], "commits": True}
        for at, key in enumerate(keys)
    ]
    return [(position, {"phase": "reads", "call": 0, "run": run, "secret_rows": rows, **more})]


def loaded(*groups, sends=True, begins_at=0):
    found = Transactions(history := History(2), sends=sends)
    for position, body in (each for group in groups for each in group):
        history.apply(position, Kind.CALL, body)
        found.apply(position, body)
    found.end_loading(begins_at)
    return found, history


@pytest.mark.parametrize("is_done", [False, True])
def test_a_recorded_write_stands_for_one_with_other_values_only_after_an_operators_word(is_done):
    [(_, intent), _] = group = write(1, "insert")
    intent["label"] = "SQL INSERT INTO orders"
    review = intent | {"call": 3, "key": "collides:1", "label": "SQL duplicate"}
    recorded, _ = loaded(group, [(3, review), (4, {"phase": "answer", "call": 3, "status": 200})] * is_done)
    statement = Statement(TARGET, "A", "new", is_inside=True)

    assert recorded.resembled(statement, None, "INSERT INTO others") == ""
    assert recorded.resembled(statement, None, "INSERT INTO orders") == "collides:1"
    assert (ask(recorded, "new") is not None) == is_done


def test_a_tests_copy_of_a_write_stands_for_the_same_statements_with_other_values():
    groups = [write(call, "insert", "q", "update") for call in (1, 3)]
    for group in groups:
        group[0][1]["label"] = "SQL INSERT INTO orders"
    groups[1][0][1]["copied"] = {}
    recorded, _ = loaded(*groups, sends=False)

    def adopted(key, summary, held=None):
        found = recorded.adopt(Statement(TARGET, "A", key, is_inside=True), held, summary)
        return found and ask(recorded, key, held)

    assert adopted("new", "INSERT INTO others") is None
    assert (held := adopted("new", "INSERT INTO orders")).given == [("new", "insert of 3")]
    assert adopted("second", "INSERT INTO orders") is None
    assert adopted("newer", "UPDATE others", ask(recorded, "q", held)) is None
    assert recorded.end(adopted("newer", "UPDATE orders", held), commits=True).call == 3


@pytest.mark.parametrize("is_held", [False, True])
def test_a_tests_copy_stands_for_a_write_after_a_query_with_other_values(is_held):
    [(_, intent), _] = group = write(1, *["insert"] * is_held, "q", "merge")
    intent |= {"label": "SQL INSERT INTO orders", "copied": {}}
    recorded, _ = loaded(group, sends=False)
    held = ask(recorded, "insert") if is_held else None
    statement = Statement(TARGET, "A", "new", is_inside=True)

    assert recorded.resembled(statement, held, "INSERT INTO orders") == ""
    assert recorded.adopt(statement, held, "INSERT INTO orders").call == 1
    assert recorded.end(ask(recorded, "new", held), commits=True).call == 1


@pytest.mark.parametrize(
    ("kind", "body", "is_replayed"),
    [
        (Kind.CALL, {"phase": "reads", "call": 0}, False),
        (Kind.CALL, {"phase": "reads", "call": 0, "bypassed": TARGET}, True),
        (Kind.CALL, write(2)[0][1], True),
        (Kind.EVENT, {}, True),
    ],
)
def test_an_open_transaction_is_replayed_only_if_something_may_have_used_its_rows(kind, body, is_replayed):
    recorded = Transactions(history := History(2), sends=True)
    recorded.apply(*piece(1, "q")[0])
    history.apply(2, kind, body)
    history.apply(3, Kind.BOUND, {"fresh": True})
    history.apply(4, Kind.EVENT, {})
    recorded.end_loading(0)
    assert recorded.drop_unused() == ({} if is_replayed else {"dropped": ["t"]})
    assert recorded.drop_unused() == {}


def test_a_new_write_outdates_the_reads_that_no_connection_holds():
    recorded, _ = loaded(reads(1, "a", "b"))
    ask(recorded, "a")
    assert [recorded.drop_reads(), recorded.drop_reads()] == [{"dropped": ["1.1"]}, {}]


def test_the_server_settles_a_doubtful_write_and_confirms_the_others():
    doubtful = [write(call, "a", xid=str(call), status=0) for call in (1, 3, 5)]
    done = write(7, "b", xid="7"), write(9, "c", xid="9"), write(11, "d", xid="11", status=422)
    recorded, history = loaded(*doubtful, *done, write(13, "e", xid="13", database="B"))
    asked = [(each.xid, each.is_doubtful) for each in recorded.to_check(TARGET, "A")]
    assert asked == [("1", True), ("3", True), ("5", True), ("7", False), ("9", False)]
    statuses = {"1": "committed", "3": "aborted", "5": "in progress", "7": "forgotten", "9": "aborted"}
    assert recorded.check(TARGET, statuses) == [(1, True), (3, False)]
    assert history.unused[5].effect is Effect.ONCE
    assert [bool(ask(recorded, key)) for key in "abcde"] == [0, 1, 0, 1, 0]


def test_a_write_stands_only_for_one_that_was_given_its_rows_on_the_same_database():
    recorded, history = loaded(write(1, "a"))
    reasons = [recorded.objection(history.unused[1], name, has_run=ran) for name in "AB" for ran in (False, True)]
    assert reasons == ["", NO_ROWS, OTHER_DATABASE, OTHER_DATABASE]
    recorded, history = loaded(write(1, "a"), sends=False)
    assert recorded.objection(history.unused[1], "B", has_run=True) == ""


def test_another_databases_writes_do_not_count():
    recorded, _ = loaded(write(1, "a"))
    assert (recorded.has_any(TARGET), recorded.has_any("sql:/a.db")) == (True, False)


def test_a_new_query_must_not_see_a_table_that_an_unused_write_has_changed():
    recorded, history = loaded(write(1, "a"), write(3, "b", database="B"))
    assert "orders further on" in recorded.conflict(TARGET, "A", ["select", "orders"])
    assert (recorded.conflict(TARGET, "B", ["orders"]), recorded.conflict(TARGET, "A", [])) == (OTHER_DATABASE, "")
    recorded.give_up_others(TARGET, "B")
    assert [each.call for each in history.unused_effects()] == [3]


@pytest.mark.parametrize(
    ("text", "target"),
    [
        ("postgresql+asyncpg://ann:a@b@db.example:5432/shop?ssl=true", TARGET),
        ("postgres://DB.example/shop", TARGET), ("db.example:5432", TARGET), ("*.example", TARGET),
        ("sqlite:////data/a.db", "sql:/data/a.db"), ("sqlite+aiosqlite:///a.db?x", "sql:/data/a.db"),
        ("/data/*", "sql:/data/a.db"),
    ],
)  # fmt: skip
def test_a_database_is_declared_as_people_write_it(text, target):
    assert transaction.is_declared(target, [transaction.declared_form(text)])
    assert not transaction.is_declared("sql:other:5432/shop", [transaction.declared_form(text)])


@pytest.mark.parametrize(
    ("rows", "statement", "member"),
    [
        ("tea", "SELECT item", "rows"), ("x", "SELECT * FROM Secrets", "secret_rows"),
        ("API_KEY", "SELECT *", "secret_rows"), ("known value", "SELECT code", "secret_rows"),
    ],
)  # fmt: skip
def test_rows_that_may_hold_a_secret_go_into_the_encrypted_member(rows, statement, member):
    assert transaction.rows_member(rows, [statement], [*RequestWriter().secrets, b"known value"]) == {member: rows}


@pytest.mark.parametrize(
    ("opened", "root", "exported"),
    [
        ("/ci/shop.db", "/ci", "/ann/shop.db"),
        ("/ci/data/shop.db", "/ci", "/ann/data/shop.db"),
        ("/ci/other.db", "/ci", "/ci/other.db"),
        ("/srv/shop.db", "/ci", "/srv/shop.db"),
        ("/ann/moved.db", "/ann", "/ann/moved.db"),
    ],
)
def test_a_tests_file_stands_for_the_exported_one_at_the_same_relative_path(opened, root, exported):
    [(_, intent), _] = write(1, "a")
    files = ("/ann/data/shop.db", "/ann/shop.db", "/ann/data/moved.db")
    recorded, _ = loaded(
        [(at, intent | {"call": at, "target": f"sql:{each}"}) for at, each in enumerate(files, 1)]
    )
    assert recorded.exported_target(f"sql:{opened}", [root]) == f"sql:{exported}"


@pytest.mark.parametrize(
    "later", [piece(2, "w", at=1, runs_again=True), reads(2, stale="t"), piece(2, "q1", run=2)]
)
def test_an_open_transaction_that_has_written_is_stale_or_is_the_runs_own_is_not_given(later):
    assert ask(loaded(piece(1, "q1"), later)[0], "q1") is None


@pytest.mark.parametrize(("keys", "matches"), [
    ("w1 w2", True), ("q1 w1 w2 q3", True), ("qother w1 q2 w2", True),
    ("w2", False), ("w1 q2", False), ("w1 w1", False),
])  # fmt: skip
def test_only_plain_queries_may_be_left_out_or_added(keys, matches):
    recorded, _ = loaded(piece(1, "qother"), write(3, "q1", "w1", "q2", "w2", "q3"))
    held = follow(recorded, *keys.split())
    assert bool(held and recorded.end(held, commits=True)) is matches


def test_a_write_is_not_given_after_other_rows_for_its_own_query():
    assert follow(loaded(piece(1, "q1"), write(3, "q1", "w"))[0], "q1", "w") is None


def test_no_query_skips_ahead_to_rows_that_show_an_unused_write():
    recorded, _ = loaded(write(1, "w"), piece(3, "q1", "q2"))
    assert [bool(ask(recorded, "q2", words=[each])) for each in ("orders", "users")] == [False, True]


def test_a_file_whose_counter_has_gone_back_has_lost_the_write_for_good():
    (written := write(1, "a"))[1][1]["text"] = '{"counter": [5, 1000]}'
    (recorded, _), counter, found = loaded(written), ChangeCounter(), []
    for value in (5, 6, 4):
        counter.note(value, 2000)
        found.append(recorded.check_file(TARGET, "A", counter))
    assert (found, ask(recorded, "a")) == ([{}, {}, {"lost": [1]}], None)
    assert ask(loaded(written, reads(3, lost=[1]))[0], "a") is None


def test_an_unrecorded_write_is_not_repeated_beside_a_replayed_one_on_its_tables():
    def is_held(words, verbs=(), run=1):
        recorded, _ = loaded(write(1, "a", verbs=verbs), reads(3, bypassed=TARGET, run=run))
        return bool(recorded.half_replayed(TARGET, words))

    assert [is_held(["orders"]), is_held([]), is_held(["users"], ["truncate"])] == [True] * 3
    assert [is_held(["users"]), is_held(["orders"], run=2)] == [False] * 2


def test_the_ids_that_keys_leave_out_are_known_from_rows_and_from_entries():
    (position, intent), answer = write(1, "a")
    intent["rows"][0][1] += "\nin-a-row"
    member = transaction.ids_member([{"ids": ["in-an-entry"]}, {}])
    recorded, _ = loaded([(position, intent), answer], reads(3, "q", **member))
    assert (recorded.ids, transaction.ids_member([{}])) == ({"in-a-row", "in-an-entry"}, {})


@pytest.mark.parametrize(
    ("statements", "status", "is_due"),
    [
        (["SELECT 1 FROM pg_catalog.pg_class", "CREATE TABLE a (id int)", "CREATE INDEX i ON a (id)"], 200, 0),
        (["CREATE TABLE a (id int)"], 0, 1),
        (["CREATE TABLE a AS SELECT * FROM b"], 200, 1),
        (["CREATE TABLE a (id int)", "INSERT INTO a VALUES (?)"], 200, 1),
        (["CREATE TABLE a (id int); DELETE FROM b"], 200, 1),
        (["SELECT charge(?)", "CREATE TABLE a (id int)"], 200, 1),
    ],
)  # fmt: skip
def test_a_rerun_may_leave_out_a_finished_write_that_only_creates_tables(statements, status, is_due):
    entries = write(1, "a", status=status)
    entries[0][1].update(transaction.setup_member(statements))
    assert len(loaded(entries)[1].unused_effects()) == is_due


@pytest.mark.parametrize(
    ("plan", "words", "is_replayed"),
    [({}, ["orders"], True), ({}, ["jobs"], False), ({"withheld": [1]}, ["orders"], False)],
    ids=["a table with a replayed write", "another table", "a read of a skipped round"],
)
def test_a_resumed_run_reads_live_unless_a_replayed_write_concerns_the_table(plan, words, is_replayed):
    recorded, _ = loaded(reads(1, "q"), write(2, "insert"), [(4, {"phase": "resume", "call": 0, **plan})])
    assert (recorded.next(Statement(TARGET, "A", "q", words), None) is not None) == is_replayed
