"""How ``dhp-sidecar send`` prints a task's events."""

import asyncio
from io import StringIO

from sidecar.testing import wait_for
from sidecar.tools import send
from sidecar.tools.send import Printer


class Terminal(StringIO):
    def isatty(self):
        return True


def chunk(text, name="a", *, append=False):
    return {"artifactUpdate": {"artifact": {"artifactId": name, "parts": [{"text": text}]}, "append": append}}


def status(state, text):
    return {"statusUpdate": {"status": {"state": f"TASK_STATE_{state}", "message": {"parts": [{"text": text}]}}}}


def printed(*events, kind=StringIO):
    printer = Printer(out := kind(), err := kind())
    for event in events:
        printer.event(event)
    printer.end_line()
    return out.getvalue(), err.getvalue()


def test_progress_stays_out_of_the_answer_and_a_repeated_answer_is_printed_once():
    events = (
        status("WORKING", "thinking"),
        chunk("one "),
        chunk("two", append=True),
        status("COMPLETED", "one two"),
    )
    assert printed(*events) == ("one two\n", "thinking\n")


def test_long_data_is_left_out_of_progress_but_not_out_of_a_question():
    def data(state, value):
        return {
            "statusUpdate": {"status": {"state": f"TASK_STATE_{state}", "message": {"parts": [{"data": value}]}}}
        }

    long = "x" * send.PROGRESS_DATA_MAX
    out, err = printed(data("WORKING", [40]), data("WORKING", [long]), data("INPUT_REQUIRED", [long]))
    assert (out, err.strip()) == (f'["{long}"]\n', "[40]")


def test_a_restart_is_reported_once_and_the_progress_that_it_repeats_is_marked():
    def of_run(run, text):
        metadata = {send.STATUS: {"attempt": run, "host": "a"}}
        return {"statusUpdate": status("WORKING", text)["statusUpdate"] | {"metadata": metadata}}

    out, err = printed(*(of_run(1, each) for each in "ab"), *(of_run(2, each) for each in "aca"))
    restart = "dhp-sidecar: the agent was restarted; the task goes on as run 2"
    assert (out, err.splitlines()) == ("", ["a", "b", restart, "(repeated) a", "c", "a"])


def test_a_replaced_answer_is_announced_and_printed_whole():
    out, err = printed(chunk("draft"), chunk("final"))
    assert (out, "replaced" in err) == ("draft\nfinal\n", True)


def test_only_a_terminal_is_protected_from_control_characters():
    assert printed(chunk("a\tb\x1b[2J"))[0] == "a\tb\x1b[2J\n"
    assert printed(chunk("a\tb\x1b[2J"), kind=Terminal)[0] == "a\tb\\x1b[2J\n"


def test_the_id_is_printed_once_and_before_any_progress():
    working = status("WORKING", "thinking")["statusUpdate"] | {"taskId": "t"}
    assert printed({"statusUpdate": working}, {"task": {"id": "t"}}) == ("", "dhp-sidecar: task t\nthinking\n")


async def test_without_the_store_a_long_silence_names_a_review_as_a_possible_cause(tmp_path, monkeypatch):
    monkeypatch.setattr(send, "QUIET_S", 0.01)
    monkeypatch.setattr(send, "UNEXPLAINED_S", 0.05)
    printer = Printer(StringIO(), err := StringIO())
    printer.event({"task": {"id": "t"}})
    reporting = asyncio.create_task(send.report_reviews(printer, f"sqlite:///{tmp_path}/none.db"))
    await wait_for(lambda: "dhp-sidecar review list" in err.getvalue())
    reporting.cancel()
    assert not [*tmp_path.iterdir()]
