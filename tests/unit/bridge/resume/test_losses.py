"""A run whose agent lacks earlier turns may only keep its books, until an operator has accepted the loss."""

import pytest

from bridge.a2a.turns.repeats import load_obstacle, replay_obstacle
from bridge.a2a.turns.shared_history import doubt_entry
from bridge.admission import DECLARED, Admitted, Fact, Use, Verb
from bridge.journal import Kind
from bridge.resume import losses
from tests.unit.bridge.a2a.test_repeats import HOOKED, call, record
from tests.unit.bridge.resume.journals import Journal, called, said

STOCK = "sql:/shop.db#stock"


def write(target="shop", **members):
    return call("intent", label="POST", target=target, effect="once", **members)


def resolved(step, phase):
    return Kind.RESOLVED, {"effects": [{"step": step, "phase": phase, "shared": True}]}


@pytest.mark.parametrize(
    ("tool", "expected"),
    [
        *((tool, True) for tool in ("add_to_cart", "cartRemove", "order_tea", "cart", "find_and_save")),
        *((tool, False) for tool in ("get_address", "read", "list_orders", "cart_get", "calculator")),
    ],
)
def test_a_tool_without_a_trace_has_changed_memory_if_its_name_says_so(tool, expected):
    assert losses.changes_memory([tool]) == expected


def test_a_tool_is_untraced_unless_it_has_done_more_than_to_read_and_keep_books():
    journal = Journal()
    work = {
        0: lambda: (journal.step(effect=""), journal.use("/history", "appended to")),
        1: journal.step,
        2: journal.use,
        3: journal.step,
    }
    journal.loop(called("add"), called("pay"), called("mail"), called("put", "ship"), said("done"), work=work)
    loops, folded = journal.read()
    assert folded.untraced_tools(loops, {"/history"}, 1) == {"add", "put", "ship"}
    assert not folded.untraced_tools(loops, {"/history"}, 0)


def test_only_an_announced_and_unrecorded_use_can_be_prevented():
    use = Use(Verb.WROTE, "/ledger")
    assert losses.is_preventable(use, Admitted.UNRECORDED)
    assert not losses.is_preventable(use, DECLARED)
    for other in (use.having(Fact.SEEN), use.having(Fact.NO_RUN), Use(Verb.USED, "the driver lmdb")):
        assert not losses.is_preventable(other, Admitted.UNRECORDED)


def test_an_operators_word_holds_for_the_process_that_has_had_the_task():
    doubt = Kind.CALL, doubt_entry("", is_shared=False)
    for accepted in (record(doubt, resolved("stored_session", "done")), record(resolved("open_question", "done"))):
        assert losses.is_settled([record(), accepted], lambda _: True)
        assert not losses.is_settled([accepted], lambda _: False)
    assert not losses.is_settled([record(doubt, resolved("stored_session", "not_done"))], lambda _: True)
    assert losses.is_settled([record(call("mark"))], lambda _: False)


@pytest.mark.parametrize(
    ("target", "is_step", "when_doubted", "when_lost"),
    [
        ("shop", True, True, False),
        ("bank", True, False, False),
        ("/history", False, True, True),
        ("db:27017", False, True, False),
    ],
)
def test_a_write_is_routine_if_it_may_keep_the_conversation(target, is_step, when_doubted, when_lost):
    tasks = [record(write(), call("books", places=["/history"]))]
    found = [losses.is_routine(target, tasks, is_step=is_step, is_doubted=doubt) for doubt in (True, False)]
    assert found == [when_doubted, when_lost]


def test_a_late_effect_hinders_only_its_own_tasks_replay():
    late, other = record(HOOKED), record(HOOKED)
    late.has_late_use = True
    assert "after it ended" in replay_obstacle([late], (), 0, needs_hook=True)
    assert not replay_obstacle([other], (), 0, needs_hook=True)


def test_a_turn_is_not_replayed_over_a_loaded_table_that_it_has_updated():
    update, insert = write(places=[STOCK]), write(places=[STOCK], inserts=[STOCK])
    assert "loads when it starts" in load_obstacle([record(), record(update)], {STOCK: 0})
    assert not load_obstacle([record(update)], {"sql:/shop.db#users": 0})
    assert not load_obstacle([record(insert, update), record(update, call("books", places=[STOCK]))], {STOCK: 0})


def test_a_turn_is_not_replayed_over_a_download_that_it_may_have_changed():
    task = record((Kind.BOUND, {"fresh": True, "loaded": {"shop": 7}}), HOOKED, write())
    assert load_obstacle([task], {"shop": 8})
    assert load_obstacle([record(write())], {"shop": 7})
    assert not load_obstacle([task], {"shop": 7, "weather": 8})
