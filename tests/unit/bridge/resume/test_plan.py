"""Replay, else resume, else review."""

import json
import pickle
from base64 import b64encode

import pytest

from bridge.calls.stored.ledger import CallLedger
from bridge.journal import Kind
from bridge.lifecycle.answered import Unobserved
from bridge.lifecycle.handoff import Handoff
from bridge.protection import review_of_repeats
from bridge.resume import bookkeeping
from bridge.resume.transcript import Reply, ToolCall
from tests.unit.bridge.resume.journals import Journal, body, called, result, said, user

MESSAGES, ORDERS = "sql:/app.db#messages", "sql:/app.db#orders"


def write(journal, *places, **members):
    return journal.step("sql", "sql:/app.db", places=places, **members)


def test_recorded_work_is_replayed():
    journal = Journal()
    journal.loop(called("add"), None, work={0: lambda: (journal.step(), write(journal, MESSAGES))})
    journal.use("cache:11211", repeatable=True)
    assert journal.plan([MESSAGES], [ORDERS]) is None


def test_a_commit_that_its_database_can_settle_is_replayed():
    journal = Journal()
    journal.note("failed", write(journal, MESSAGES, effect="idempotent"), unknown=True)
    assert journal.plan([MESSAGES]) is None


def test_a_task_without_a_loop_is_not_resumed_for_its_uses():
    journal = Journal()
    journal.loop(said("done"), tools=(), work={0: journal.use})
    assert journal.plan() is None


def test_only_the_rounds_with_unrecorded_work_are_skipped():
    journal, steps = Journal(), []
    work = {
        0: lambda: (steps.append(journal.step()), journal.use("/data/history", "appended to")),
        1: lambda: (steps.append(write(journal, ORDERS)), journal.use("/data/ledger", "appended to")),
    }
    title = journal.ask(body(user("tea"), tools=()), said("Tea"))
    calls = journal.loop(called("add"), called("mail"), called("add"), work=work)
    journal.note("books", places=["/data/history"], present=["/data/ledger", "/data/old"], gone=["/data/old"])
    plan = journal.plan()
    assert (plan.skipped, plan.dropped, plan.waived) == ([calls[1]], [calls[1], steps[1]], [title])
    assert (plan.files, plan.repeats, plan.review) == (["/app.db", "/data/ledger"], False, None)
    journal.add(Kind.CALL, **plan.entry(2))
    loops, folded = journal.read()
    assert folded.skipped_uses(loops) == [("appended to", "/data/ledger")]


def test_work_before_the_loop_happens_again():
    journal = Journal()
    journal.use()
    journal.loop(called("add"), None)
    assert (journal.plan().repeats, journal.plan().skipped) == (True, [])
    assert journal.read()[1].has_new_uses(())
    journal.begin_run()
    assert not journal.read()[1].has_new_uses(())


@pytest.mark.parametrize("last", [called("mail"), said("done")], ids=["in a tool", "after the loop"])
def test_a_use_that_would_happen_again_needs_a_review_once(last):
    journal = Journal()
    journal.loop(called("add"), last, work={1: journal.use})
    plan, ledger = journal.plan(), CallLedger()
    journal.add(Kind.CALL, **plan.entry(2))
    ledger.apply(plan.entry(2))
    assert (ledger.review()["cause"], ledger.review()["places"]) == ("cut", ["db:27017"])
    journal.add(Kind.RESOLVED, effects=[{"step": "workspace"}])
    ledger.settle([], "unrecorded")
    assert (journal.plan().review, ledger.review(), journal.read()[1].is_allowed("placeless")) == (
        None,
        None,
        False,
    )


def test_an_answer_that_the_agent_never_got_has_cut_nothing():
    journal = Journal()
    journal.ask(body(user("tea")), called("mail"), late=True)
    journal.use()
    assert journal.plan().review is None


def test_a_signed_request_cannot_skip_a_round():
    journal = Journal()
    journal.loop(called("mail"), None, work={0: journal.use}, signed=True)
    assert journal.plan().review["cause"] == "signed"


@pytest.mark.parametrize(("is_checked", "skipped"), [(True, 0), (False, 1)])
def test_a_native_driver_counts_for_every_round_unless_the_system_shows_its_work(is_checked, skipped):
    journal = Journal()
    journal.use("the driver grpc")
    journal.loop(called("add"), None)
    assert len(journal.plan(is_checked=is_checked).skipped) == skipped


@pytest.mark.parametrize(("tools", "has_review"), [(["add"], False), (["add", "mail"], True)])
def test_a_sub_agents_finished_round_is_skipped_unless_a_parallel_tool_may_have_done_the_work(tools, has_review):
    journal, inner = Journal(), []

    def delegate():
        inner.extend(journal.loop(called("mail"), None, message="ship", work={0: journal.use}))

    journal.loop(called(*tools), work={0: delegate})
    plan = journal.plan()
    assert (bool(plan.review), plan.skipped) == (has_review, inner[:1])


def test_a_sub_agent_goes_with_its_skipped_round():
    journal, inner = Journal(), []

    def delegate():
        inner.extend(journal.loop(called("mail"), said("sent"), message="ship", work={1: journal.use}))
        journal.items = [user("tea")]

    outer = journal.loop(called("add"), None, work={0: delegate})
    assert journal.plan().dropped == [outer[0], *inner]


def test_an_effect_beside_a_parallel_loop_stays_expected():
    journal, answers = Journal(), [called("add"), called("mail")]
    first = [journal.ask(body(user(text)), answer) for text, answer in zip("ab", answers, strict=True)]
    effect, read = journal.step(), journal.step(effect="")
    journal.use()
    for text, answer in zip("ba", answers[::-1], strict=True):
        journal.ask(body(user(text), answer, result(answer)))
    journal.begin_run()
    assert (read in journal.plan().dropped, journal.plan().skipped) == (True, first)
    assert effect in journal.plan().dropped  # the second loop has begun inside the first one's round


@pytest.mark.parametrize("cause", ["touched", "background", "unsettled", "blamed", "turned away"])
def test_bookkeeping_is_live_in_a_resume(cause):
    journal = Journal()
    books, order, mixed = write(journal, MESSAGES), write(journal, ORDERS), write(journal, MESSAGES, ORDERS)
    read, lone = journal.step("redis", "cache", effect=""), journal.step("redis", "other", effect="")
    journal.step("redis", "cache")
    calls = journal.loop(called("add"), None)
    if cause == "background":
        journal.note("books", background=True)
    elif cause == "unsettled":
        journal.note("failed", books, unknown=True)
    elif cause != "touched":
        journal.note("resume", **({"blamed": calls[:1]} if cause == "blamed" else {"turned_away": True}))
    plan = journal.plan([MESSAGES], [MESSAGES] * (cause == "touched"))
    assert [step in plan.dropped for step in (books, order, mixed, read, lone)] == [
        True,
        False,
        False,
        False,
        True,
    ]
    assert (plan.skipped, plan.renames) == (calls[:1] * (cause == "blamed"), cause == "turned away")


def test_only_a_replayed_step_gets_its_draws_beside_a_live_store():
    journal, at = Journal(), {}

    def draw(name, key):
        at[name] = journal.note("values", drawn={key: key})

    draw("for bookkeeping", "a-0")
    at["bookkeeping"] = write(journal, MESSAGES, ids={"a-0": "a-0"})
    draw("for an order", "b-0")
    write(journal, ORDERS, ids={"b-0": "b-0"})
    work = {
        0: lambda: draw("in memory", "c-0"),
        1: lambda: (draw("skipped", "d-0"), journal.use(), at.update(read=journal.note("reads"))),
        2: lambda: (draw("renumbered", "d-1 e-0"), journal.step()),
    }
    calls = journal.loop(called("add"), called("mail"), called("add"), work=work)
    plan = journal.plan([MESSAGES])
    assert [name for name in at if at[name] in plan.withheld] == [
        "for bookkeeping",
        "bookkeeping",
        "skipped",
        "read",
    ]
    assert (plan.renumbered, calls[0] in plan.withheld) == ({"d-1 e-0": "d-0 e-0"}, True)
    journal.add(Kind.CALL, **plan.entry(2))
    assert journal.plan([MESSAGES]).renumbered == {}


def test_an_id_of_the_bookkeeping_is_new_although_it_was_drawn_before_a_replayed_effect():
    journal = Journal()
    drawn = journal.note("values", drawn={"job-0": "j", "order-0": "o"})
    write(journal, ORDERS, ids={"b-0": "o"})
    write(journal, MESSAGES, ids={"a-0": "j", "b-0": "o"})
    journal.loop(called("add"), called("mail"), work={0: journal.use})
    plan = journal.plan([MESSAGES])
    assert (drawn in plan.withheld, plan.renumbered) == (False, {"job-0": ""})


@pytest.mark.parametrize("has_use", [True, False])
@pytest.mark.parametrize("has_effect", [True, False])
def test_beside_a_live_store_a_read_keeps_its_ids_only_for_a_later_effect(has_use, has_effect):
    journal = Journal()
    journal.use() if has_use else None
    drawn, read = journal.note("values", drawn={"a-0": 1}), journal.step("command", effect="repeatable")
    journal.note("effect", read) if has_effect else None
    journal.loop(None)
    journal.note("resume", turned_away=True)
    assert [at in journal.plan().withheld for at in (drawn, read)] == [not has_effect] * 2


@pytest.mark.parametrize(("directory", "is_books"), [("/srv/7/work", True), ("/srv/8", False), ("/srv", False)])
def test_a_command_that_sets_up_the_directory_of_a_history_is_bookkeeping(directory, is_books):
    journal, made = Journal(), [("created", name) for name in ("/srv/7", "/srv/7/work", "/srv/8")]
    command = journal.step("command", **bookkeeping.set_up_by(directory, made))
    journal.use("/srv/7/chat.jsonl", "wrote")
    journal.loop(None)
    assert (command in journal.plan(["/srv/7/chat.jsonl"]).dropped) == is_books


def test_an_effect_of_unknown_origin_goes_with_a_finished_round_or_a_wait_for_the_model():
    journal, ledger, strays = Journal(), CallLedger(), []

    def stray():
        strays.append(journal.step(origin="o", label="POST /pay"))

    stray()
    journal.loop(called("add"), None, work={0: stray, 1: stray}, has_token=True)
    journal.note("intent", 99, kind="model", target="model", has_tools=True, checkpoint="other")
    for _, kind, entry in journal.steps:
        ledger.apply(entry if kind is Kind.CALL else {})
    assert ledger.review() is None
    ledger.apply(journal.plan().entry(2))
    ledger.apply({"phase": "resume", "call": 0, "review": {}})
    assert [effect["step"] for effect in ledger.review()["effects"]] == [f"call-{strays[0]}"]
    journal.add(Kind.RESOLVED, effects=[{"step": f"call-{step}"} for step in strays])
    assert journal.plan() is None


def test_a_divergence_is_blamed_on_the_finished_round_of_an_unused_effect():
    journal, steps = Journal(), []
    calls = journal.loop(
        called("add"), called("add"), work=dict.fromkeys((0, 1), lambda: steps.append(journal.step()))
    )
    journal.note("delivered", steps[0])
    journal.note("delivered", 999)
    journal.note("format")
    loops, work = journal.read()
    assert work.to_blame(loops, steps) == calls[:1]


def test_a_table_that_start_up_code_repairs_is_bookkeeping_if_the_task_has_a_row_there():
    journal, jobs, spent = Journal(), "sql:/app.db#jobs", "sql:/app.db#credits"
    write(journal, jobs, inserts=[jobs])
    write(journal, spent)
    write(journal, ORDERS, inserts=[ORDERS])
    loops, work = journal.read()
    assert work.books(loops, [], {jobs: {"update"}, spent: {"update"}, ORDERS: {"insert"}}) == {jobs}
    assert work.written_places == {jobs, spent, ORDERS}


@pytest.mark.parametrize(("verb", "books"), [("update", set()), ("delete", {ORDERS})])
def test_a_tools_row_is_written_again_only_if_start_up_code_has_deleted_rows(verb, books):
    journal = Journal()
    journal.loop(called("order"), None, work={0: lambda: write(journal, ORDERS, inserts=[ORDERS])})
    loops, work = journal.read()
    assert work.books(loops, [], {ORDERS: {verb}}) == books


def test_evidence_is_an_id_an_answer_or_the_whole_message():
    reply = Reply("Your order is on its way.", [], frozenset({"callabcdef123456", "call1"}))
    message = {"messageId": "message-17", "parts": [{"text": "one tea"}]}
    marks = [*bookkeeping.marks_of_reply(reply, "one tea"), *bookkeeping.marks_of_message(message)]
    texts = ["call_abcdef123456", '"Your order is on its way."', str(message), "one tea message-17", "call_1"]
    assert [bookkeeping.has_mark(text, marks) for text in texts] == [True, True, True, False, False]
    paying = bookkeeping.marks_of_reply(Reply("", [ToolCall("", "pay", {})], reply.ids), "")
    assert [bookkeeping.has_mark(f"call_abcdef123456 {text}", paying) for text in ("pay", "5")] == [True, False]
    echo = Reply("a pot of green tea", [ToolCall("", "order", "a pot of green tea")])
    assert bookkeeping.marks_of_reply(echo, "") == bookkeeping.marks_of_message({}) == []
    marks = bookkeeping.marks_of_message(message | {"messageId": "1"})
    items = ['{"role": "user", "content": "one tea"}', '{"user": "ada", "content": "one tea"}', str(message)]
    assert [bookkeeping.has_mark(text, marks) for text in items] == [True, False, False]


def test_each_table_of_a_transaction_is_judged_by_its_own_values():
    tables = ["messages", "orders"]
    statements = ["SELECT * FROM orders", "INSERT INTO messages VALUES (?)", "UPDATE orders SET n = ?"]
    assert bookkeeping.writes_of("sql:/app.db", tables, statements, "abc") == {MESSAGES: "b", ORDERS: "c"}
    assert bookkeeping.inserted_by("sql:/app.db", tables, statements) == [MESSAGES]


def test_locks_and_temporary_copies_go_with_a_file():
    names = ["/d/log.json", "/d/log.json.17.new", "/d/.tmp81", "/e/app.lock", "/d/ledger", "/e/tmp81", "x.lock"]
    assert [bookkeeping.covers_file(["/d/log.json"], name) for name in names] == [True] * 4 + [False] * 3
    assert not any(
        bookkeeping.covers_file(["/d/log"], f"/d/{name}") for name in ("catalog", "logs", "temperature")
    )
    names = ["/.app/s/index.json", "/.app/s/files/ledger", "/.app/ledger"]
    assert bookkeeping.indexes(["/.app/s/log.json", "/d/log.json"], [*names, "/d/ledger"]) == {names[0]}


def test_a_run_that_begins_at_an_answer_takes_nothing_of_the_earlier_turns():
    journal = Journal()
    credit, read = journal.step(ids={"a-0": "x"}), journal.note("reads")
    [first] = journal.loop(said("Anything else?"))
    journal.answer_question("jam")
    journal.step(ids={"a-1": "y"})
    journal.note("resume", from_answer=True)
    plan = journal.plan()
    assert (plan.from_answer, plan.dropped) == (True, [credit, first])
    assert (plan.withheld, plan.renumbered) == ([credit, read, first], {"a-1": "a-0"})


@pytest.mark.parametrize("members", [{}, {"stop": ["Observation:"]}, {"config": {"stopSequences": ["<"]}}])
def test_a_round_without_a_tool_call_is_skipped_only_if_a_stop_sequence_may_have_ended_one(members):
    journal = Journal()
    calls = journal.loop(said("Pay five euros."), None, tools=(), work={0: journal.use}, **members)
    plan = journal.plan()
    assert (plan.skipped, plan.review and plan.review["cause"]) == ((calls[:1], None) if members else ([], "cut"))


@pytest.mark.parametrize(
    ("tables", "is_cut"), [([MESSAGES, "sql:/app.db#job_leases"], False), ([MESSAGES, ORDERS], True), ([], True)]
)
def test_a_background_loop_is_bookkeeping_if_all_its_tables_are(tables, is_cut):
    journal = Journal()
    journal.loop(called("add"))
    journal.use("sql:/app.db")
    journal.note("books", own_writes=tables)
    assert bool(journal.plan([MESSAGES]).review) == is_cut


def test_a_background_write_counts_only_in_its_own_round():
    def background(table):
        journal.use("sql:/app.db")
        journal.note("books", own_writes=[table])

    journal = Journal()
    work = {0: lambda: background(ORDERS), 1: lambda: background(MESSAGES)}
    calls = journal.loop(called("add"), called("add"), work=work)
    assert (journal.plan([MESSAGES]).skipped, journal.plan([MESSAGES]).review) == (calls[:1], None)
    journal.note("books", own_writes=[ORDERS])
    assert journal.plan([MESSAGES]).review["cause"] == "cut"


def test_a_background_write_before_the_last_answer_has_cut_nothing():
    journal = Journal()
    call = journal.ask(body(user("tea")))
    journal.use("sql:/app.db")
    journal.note("books", own_writes=[ORDERS])
    journal.note("answer", call, status=200, headers=[], text=json.dumps({"choices": [{"message": said("done")}]}))
    journal.note("books", own_writes=[MESSAGES])
    assert journal.plan([MESSAGES]).review is None
    journal.note("books", own_writes=[ORDERS])
    assert journal.plan([MESSAGES]).review["cause"] == "cut"


def repeats(journal, *places, from_turn=False, sampled=()):
    handoff = Handoff.absent("T")
    handoff.calls, handoff.coverage.is_checked = CallLedger(), not sampled
    for _, kind, entry in journal.steps:
        if kind is Kind.CALL and not entry["call"]:
            handoff.calls.apply(entry)
    handoff.coverage.on_record(Unobserved(sampled))
    loops, work = journal.read(repeatable=["cache"])
    return (review_of_repeats(handoff, work, loops, places, from_turn=from_turn) or {}).get("places", [])


@pytest.mark.parametrize("has_loop", [False, True])
def test_work_outside_the_rounds_needs_a_review_unless_it_is_the_applications_own(has_loop):
    journal, history = Journal(), ["/srv/7/log/chat.jsonl", "/home/ada/.app/chats/7.json", "/srv/chat.jsonl"]
    journal.note("outside", use=["created", "/srv/7"], rule="directory")
    for path in ("/srv/7/index", "/home/ada/.app/usage", "/home/ada/.shop/ledger", "/srv/ledger", *history):
        journal.use(path, "appended to")
    for address in ("db:27017", "mail:25", "the driver lancedb"):
        journal.use(address)
    journal.note("books", stores=["db:27017"])
    if has_loop:
        journal.loop(called("mail"), None, work={0: lambda: journal.use("queue:5672")})
    found = repeats(journal, *history)
    assert found == ["/home/ada/.shop/ledger", "/srv/ledger", *["db:27017"] * (not has_loop), "mail:25"]
    unchecked = repeats(journal, *history, sampled=("cache:11211", "10.0.0.7:22"))
    assert unchecked == [*found, "the driver lancedb", *["10.0.0.7:22"] * (not has_loop)]


@pytest.mark.parametrize("effects", [[], [{"step": "open_question"}]], ids=["review", "question"])
def test_an_operators_word_covers_the_uses_before_it(effects):
    journal = Journal()
    journal.use("mail:25")
    if not effects:
        journal.note("resume", review={"cause": "repeat"})
    journal.add(Kind.RESOLVED, effects=effects)
    journal.use("queue:5672")
    assert repeats(journal) == ["queue:5672"]


def test_a_directory_with_the_contexts_id_is_private():
    places = ["/srv/chat-context-7/log/chat.jsonl", "/srv/c/chat.jsonl"]
    assert [bookkeeping.private_directories(places, (), name) for name in ("context-7", "c")] == [
        ("/srv/chat-context-7/",),
        (),
    ]


def test_a_run_that_gets_only_the_last_answer_repeats_no_earlier_turn():
    journal = Journal()
    journal.use("mail:25")
    journal.answer_question("yes")
    assert (repeats(journal), repeats(journal, from_turn=True)) == (["mail:25"], [])


@pytest.mark.parametrize(
    ("tools", "traces", "has_review"),
    [
        (["add", "mail"], ["connection"], True),
        (["pick", "findCustomer"], ["connection"], True),
        (["add_to_list", "mail"], ["connection"], True),
        (["add", "mail"], ["connection", "books"], True),
        (["add_to_cart"], ["file"], True),
        (["add_item"], ["file"], True),
        (["add_to_cart"], ["connection"], False),
        (["add_to_cart"], ["cart file"], False),
        (["add_note"], ["file"], False),
        (["edit", "mail"], ["connection", "snapshot"], False),
        (["mail", "mail"], ["connection"], False),
        (["find_customer", "list_orders"], ["connection"], False),
        (["edit", "read"], ["file"], False),
        (["pay", "mail", "save"], ["connection", "effect", "file"], False),
    ],
)
def test_a_skipped_round_with_a_tool_that_has_left_no_trace_needs_a_review_once(tools, traces, has_review):
    journal = Journal()
    leave = {
        "connection": journal.use,
        "effect": journal.step,
        "file": lambda: journal.use("/data/ledger", "wrote"),
        "cart file": lambda: journal.use("/data/carts.json", "wrote"),
        "snapshot": lambda: journal.note("files", changes=[["a.py"]]),
        "books": lambda: write(journal, MESSAGES),
    }
    calls = journal.loop(called(*tools), None, work={0: lambda: [leave[trace]() for trace in traces]})
    plan = journal.plan([MESSAGES])
    assert (plan.review or {}).get("cause") == ("memory" if has_review else None)
    journal.add(Kind.CALL, **plan.entry(2))
    journal.add(Kind.RESOLVED)
    assert journal.plan([MESSAGES]).skipped == calls[:1]


def test_only_a_databases_client_may_keep_the_conversation():
    clients = ["pymongo", "postgres", "mysql2", "@libsql/client", "pika", "aiosmtplib", "amqplib", "thrift", ""]
    assert [name for name in clients if bookkeeping.is_database_client([name])] == clients[:4]


@pytest.mark.parametrize(
    ("last", "verb", "path", "has_review"),
    [
        (said("done"), "wrote", "/srv/.app/chat/trace.json", False),
        (said("done"), "appended to", "/srv/.app/chat/ledger", True),
        (said("done"), "wrote", "/srv/orders.json", True),
        (called("mail"), "wrote", "/srv/.app/chat/trace.json", True),
    ],
)
def test_code_after_a_loop_may_replace_a_private_file_again(last, verb, path, has_review):
    journal = Journal()
    journal.loop(called("add"), last, work={1: lambda: journal.use(path, verb)})
    assert bool(journal.plan(["/srv/.app/chat/history"]).review) == has_review


def test_a_write_that_only_follows_the_last_answer_is_replayed_if_it_is_made_again():
    journal, at, outbox = Journal(), {}, "sql:/app.db#outbox"
    write(journal, MESSAGES)
    work = {0: journal.use, 1: lambda: at.update(saved=write(journal, MESSAGES), sent=write(journal, outbox))}
    journal.loop(called("mail"), said("Your order is on its way."), work=work)
    plan = journal.plan([MESSAGES, outbox])
    assert (at["saved"] in plan.dropped, at["sent"] in plan.dropped, plan.waived) == (True, False, [at["sent"]])


def test_a_blamed_write_after_the_last_answer_does_not_turn_its_outbox_into_bookkeeping():
    journal, outbox = Journal(), "sql:/app.db#outbox"
    journal.loop(called("mail"), said("Your order is on its way."), work={0: journal.use})
    blamed = write(journal, outbox)
    journal.note("resume", blamed=[blamed])
    sent = write(journal, outbox)
    plan = journal.plan([outbox])
    assert (blamed in plan.dropped, plan.waived) == (True, [sent])


@pytest.mark.parametrize("is_in_doubt", [False, True])
def test_a_task_without_tools_does_not_drop_a_write_that_only_follows_its_answer(is_in_doubt):
    journal, outbox = Journal(), "sql:/app.db#outbox"
    job = write(journal, MESSAGES)
    journal.loop(said("Your order is on its way."), tools=())
    sent = write(journal, outbox)
    if is_in_doubt:
        journal.note("failed", sent, unknown=True)
    assert journal.plan([MESSAGES, outbox]) is None
    plan = journal.plan([MESSAGES, outbox], [MESSAGES])
    assert (plan.dropped, plan.waived) == ([job], [sent])


@pytest.mark.parametrize(
    ("statements", "expected"),
    [
        (["BEGIN", "UPDATE users SET credits = credits - ? WHERE id = ?"], True),
        (['update "users" set "credits"=("users"."credits" + $1)'], True),
        (["UPDATE users SET turns = turns + 1", "INSERT INTO messages VALUES (?)"], False),
        (["UPDATE users SET turns = turns + 1, answer = ?"], False),
        (["UPDATE users SET credits = ?"], False),
        (["CREATE TABLE users (credits)"], False),
    ],
)
def test_a_change_of_a_count_alone_is_no_bookkeeping(statements, expected):
    assert bookkeeping.only_counts(statements) == expected


def test_a_file_is_bookkeeping_if_its_temporary_copy_has_shown_that():
    paths = ("/data/titles.json", "/data/orders.json")
    assert [bookkeeping.covers_file({"/data/titles.json.tmp"}, path) for path in paths] == [True, False]


def test_the_columns_to_which_statements_add_are_counters():
    updates = {
        "db#users": 'UPDATE users SET name = ?, "Credits"=(users."Credits" - 1)',
        "db#jobs": "SET n = 1 + 1",
    }
    assert bookkeeping.counters(updates) == ["db#users.credits"]


def test_a_count_that_the_repair_of_a_job_has_changed_too_needs_a_review_once():
    journal, credits_left = Journal(), "sql:/app.db#users.credits"
    write(journal, MESSAGES), write(journal, counters=[credits_left])
    journal.loop(called("mail"), None, work={0: journal.use})
    assert journal.plan([MESSAGES], [credits_left]).review is None
    assert journal.plan([MESSAGES], [MESSAGES, "sql:/app.db#users.failures"]).review is None
    plan = journal.plan([MESSAGES], [MESSAGES, credits_left])
    assert (plan.review["cause"], plan.review["places"]) == ("undone", [credits_left])
    journal.add(Kind.CALL, **plan.entry(2))
    journal.add(Kind.RESOLVED)
    assert journal.plan([MESSAGES], [MESSAGES, credits_left]).review is None


@pytest.mark.parametrize(
    ("tables", "is_early", "is_dropped"),
    [([MESSAGES, ORDERS], True, True), ([ORDERS], True, False), ([MESSAGES, ORDERS], False, False)],
)
def test_an_earlier_turns_late_traces_are_bookkeeping_only_before_the_loop(tables, is_early, is_dropped):
    journal, steps = Journal(), []

    def save():
        steps.append(write(journal, *tables, origin="background"))

    if is_early:
        save()
    journal.loop(called("add"), work={} if is_early else {0: save})
    assert (steps[0] in journal.plan([MESSAGES]).dropped) == is_dropped


@pytest.mark.parametrize("start", range(4))
def test_evidence_is_found_in_a_binary_value_wherever_its_sample_begins(start):
    marks = bookkeeping.marks_of_reply(Reply("Your order of tea is on its way."), "")
    blob = b64encode(pickle.dumps(["x" * 40, "Your order of tea is on its way.", "x" * 40])).decode()
    assert bookkeeping.has_mark(bookkeeping.searchable_text(blob[start:]), marks)


@pytest.mark.parametrize(("context", "is_found"), [("context-1", True), ("context-2", False)])
def test_a_task_in_nested_json_is_evidence_only_in_its_own_conversation(context, is_found):
    row = json.dumps({"data": json.dumps({"kind": "task", "contextId": "context-1", "status": {}})})
    assert bookkeeping.has_mark(bookkeeping.searchable_text(row), bookkeeping.marks_of_task(context)) == is_found


def test_a_lease_file_is_bookkeeping_only_below_a_hidden_directory():
    paths = ["/home/.agent/readers/0f3e.lease", "/srv/flats/0f3e.lease", "/home/.agent/flat.lease.pdf"]
    assert [bookkeeping.covers_file((), path) for path in paths] == [True, False, False]
