"""The chat messages about reviews and dead letters."""

from bridge.journal import NO_FENCE, Entry, Kind
from bridge.jsontext import write
from bridge.lifecycle.alerts import chat_message

CONSOLE = "http://localhost:8472/console"

TASK = "0f3a5c1e-7700-4000-8000-000000000000"


def texts(kind, body, task=TASK, console=CONSOLE):
    message = chat_message(
        task, Entry(7, NO_FENCE, kind, 0, "", "", "", None if body is None else write(body)), console
    )
    marked, plain = (each["text"] for each in message["blocks"])
    assert (marked["type"], plain["type"], plain["emoji"]) == ("mrkdwn", "plain_text", False)
    return message["text"], marked["text"], plain["text"]


def test_users_text_is_escaped_and_only_in_plain_text():
    typed = "<!channel> <@U1> <http://a.example|click> *b* @here &lt;\n\u202eReason: none"
    effects = [{"step": "call-1", "call": typed}, {"step": "pay"}]
    text, marked, plain = texts(Kind.REVIEW, {"reason": "unknown_effect", "detail": "D", "effects": effects})
    assert text == f"Task 0f3a5c1e waits for a review. {CONSOLE}/tasks/{TASK}"
    assert marked == f"Task 0f3a5c1e waits for a review. <{CONSOLE}/tasks/{TASK}|Open it in the console>"
    assert plain.splitlines() == [
        "Reason: unknown_effect",
        "D",
        "call-1: &lt;!channel&gt; &lt;@U1&gt; &lt;http://a.example|click&gt; *b* @here &amp;lt;  Reason: none",
        "pay",
    ]


def test_an_agents_task_id_cannot_leave_the_link():
    assert "<" not in texts(Kind.REVIEW, {}, task="|x> <!here>")[0]
