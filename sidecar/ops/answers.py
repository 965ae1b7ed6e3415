"""Turns an operator's answers to a review, as typed on the command line or in the console, into an order."""

from __future__ import annotations

import argparse
from collections.abc import Collection, Iterable, Sequence

import orjson

from bridge.advice import Choice, Mark, case_of, is_condition, quoted, takes_response
from bridge.review import DONE, NOT_DONE
from sidecar.base.errors import ConfigError
from sidecar.base.records import Json

_SHOW = "dhp-sidecar review show prints the command for each answer"


def order_of(review: Json, args: argparse.Namespace) -> tuple[str, Json]:
    """Returns the action and the members of the order that ``review resolve`` stands for.

    Raises:
        ConfigError: an answer is malformed, or does not fit its question.
    """
    marks = {str(each["step"]): each for each in review.get("effects") or ()}
    done, not_done, responses = results(args.done, marks), [*args.not_done], Json()
    if not review:  # the sidecar says why there is none
        return "resolve", {"done": done, "not_done": tuple(not_done)}
    if args.yes == [""] and not args.no and marks and all(is_condition(review, mark) for mark in marks.values()):
        return "resolve", {}
    if args.yes and args.no and not marks:
        raise ConfigError("the review has one question, and both --yes and --no are given", _SHOW)
    given = {name: [*getattr(args, name)] for name in ("result", "status", "header")}
    for reply, value in [*(("Yes", each) for each in args.yes), *(("No", each) for each in args.no)]:
        step = _step(_named_step(value, marks) or value, marks, f"--{reply.lower()}") if value or marks else ""
        given["result"] += [value] if value not in ("", step) else []  # written as with --done
        answer = _choice(review, marks.get(step, {}), reply).answer
        if answer == DONE:
            done.setdefault(step, None)
        elif answer == NOT_DONE or is_condition(review, marks.get(step, {})):
            not_done.append(step)
        elif answer == "accept":
            return answer, {}
    texts, statuses, headers = (_by_step(name, values, marks) for name, values in given.items())
    for step in texts.keys() | statuses.keys() | headers.keys():
        if step not in done or done[step] is not None:
            raise ConfigError(f"the answer to {step} takes no further result, status or header", _SHOW)
        [text], [status] = texts.get(step, [None]), statuses.get(step, [""])
        done[step], response = answer_of(text, status, headers.get(step, ()), is_http=takes_response(marks[step]))
        if response:
            responses[step] = response
            del done[step]
    members = {"done": done, "not_done": tuple(not_done), "responses": responses}
    return "resolve", {name: value for name, value in members.items() if value}


def _step(named: str, marks: Collection[str], flag: str) -> str:
    if named in marks or (not named and len(marks) == 1):
        return named or next(iter(marks))
    if not marks:
        raise ConfigError(f"{flag} has a value, but the review is about no step", _SHOW)
    raise ConfigError(f"{flag} must name one of the steps under review: {', '.join(marks)}", _SHOW)


def _choice(review: Mark, mark: Mark, reply: str) -> Choice:
    case = case_of(review, mark)
    if found := next((each for each in case.choices if case.reply(each) == reply), None):
        return found
    hint = "to end it, use dhp-sidecar fail TASK --why TEXT"
    raise ConfigError(f'the task cannot go on if the answer to "{case.question}" is {reply.lower()}', hint)


def _by_step(name: str, given: Sequence[str], marks: Collection[str]) -> dict[str, list[str]]:
    """Groups the values of an option. One that begins with no ``STEP=`` is for the only step."""
    found: dict[str, list[str]] = {}
    for each in given:
        named = _named_step(each, marks) if each not in marks else ""
        values = found.setdefault(step := _step(named, marks, f"--{name}"), [])
        if values and name != "header":
            raise ConfigError(f"--{name} is given twice for {step}", "give it once")
        values.append(each[len(named) + 1 :] if named else each)
    return found


def _named_step(value: str, steps: Iterable[str]) -> str:
    """Returns the step that a value begins with. A step's name may contain ``=``, so the longest one wins."""
    return max((step for step in steps if f"{value}=".startswith(f"{step}=")), key=len, default="")


def answer_of(
    text: str | None, status: str = "", headers: Sequence[str] = (), *, is_http: bool
) -> tuple[object, Json | None]:
    """Returns a call's result, and its whole response if that is not JSON with status 200.

    Raises:
        ConfigError: the status is no number, the JSON is broken, or the step is no HTTP call.
    """
    fields = [
        [name.strip().lower(), value.strip()] for name, _, value in (each.partition(":") for each in headers)
    ]
    has_type = any(name == "content-type" for name, _ in fields)
    start = (text or "").encode().decode("utf-8-sig").lstrip()  # it is often a file's content
    try:
        result, content_type = None if text is None else orjson.loads(start), "application/json"
    except orjson.JSONDecodeError as error:
        if start.startswith(("{", "[")) and not has_type:
            hint = "correct it; to give it as text, add --header 'Content-Type: text/plain'"
            raise ConfigError(f"the result begins as JSON, but is none: {error}", hint * is_http) from None
        result, content_type = text, "application/xml" if start.startswith("<") else "text/plain"
    if (status or fields) and not is_http:
        raise ConfigError("only the answer to an HTTP call has a status and headers", "leave them out")
    if not (is_http and (status or fields or content_type != "application/json")):
        return result, None
    if status and not status.strip().isdecimal():
        raise ConfigError(f"the status {status!r} is not a number", "give one such as 201")
    fields += [["content-type", f"{content_type}; charset=utf-8"]] if text and not has_type else []
    body = start if content_type == "application/json" else text
    return result, {"status": int(status or 200), "headers": fields, "text": body}


def results(values: Sequence[str], steps: Iterable[str]) -> Json:
    """Parses ``--done`` arguments (``STEP`` or ``STEP=JSON``) into results by step.

    Raises:
        ConfigError: a result is not JSON, or a step is given twice.
    """
    found: Json = {}
    for each in values:
        step = _named_step(each, steps) or each.partition("=")[0]
        equals, text = each[len(step) :][:1], each[len(step) + 1 :]
        if step in found:
            raise ConfigError(f"--done gives the result of {step} twice", "pass --done only once for each step")
        try:
            found[step] = orjson.loads(text) if equals else None
        except orjson.JSONDecodeError:
            hint = f"give text or XML as: --done {quoted(step)} --result {quoted(f'{step}={text}')}"
            raise ConfigError(f"the result of {step} is not JSON: {text}", hint) from None
    return found
