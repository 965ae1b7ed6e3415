"""Secrets are found in the forms in which requests and answers have them."""

import gzip
import json
from base64 import b64decode, b64encode

import pytest

from sidecar.base.util.secret_search import SecretSearch

LINE = "db_pass: hunter2\n"


def streamed(text):
    events = (
        {"choices": [{"index": 0, "delta": {"content": text[at : at + 3]}}]} for at in range(0, len(text), 3)
    )
    return "".join(f"data: {json.dumps(each)}\n\n" for each in events).encode()


FORMS = {
    "text": lambda text: (text.encode(), "text/plain"),
    "nested JSON": lambda text: (json.dumps({"a": json.dumps([text])}).encode(), "application/json"),
    "array": lambda text: (json.dumps([{"text": each} for each in text]).encode(), "application/json"),
    "JSON text": lambda text: (json.dumps(text).encode(), "application/json"),
    "stream": lambda text: (streamed(text), "text/event-stream"),
    "command": lambda text: (b'{"status":0}\n' + text.encode(), ""),
    "base64": lambda text: (b'{"file":"%b"}' % b64encode(gzip.compress(text.encode())), "application/json"),
}


@pytest.mark.parametrize("form", FORMS.values(), ids=FORMS)
def test_an_answer_has_a_secret_by_its_name_and_later_without_it(form):
    search = SecretSearch()
    found = [search.finds_in_answer(*form(each)) for each in ("we use hunter2", LINE, "we use hunter2", "fine")]
    assert found == [False, True, True, False]


def test_a_request_loses_a_secret_also_before_its_name_and_in_base64():
    body = {"a": "use hunter2", "b": [b64encode(LINE.encode()).decode(), 1], "c": [0.5], "pin": 4711}
    cleaned = SecretSearch().without(body)
    assert b64decode(cleaned["b"][0]) == b"db_pass: [redacted]\n"
    assert cleaned | {"b": None} == {"a": "use [redacted]", "b": None, "c": [0.5], "pin": None}


def test_a_row_that_begins_with_a_number_is_searched():
    assert SecretSearch().without([[1.5, LINE]]) == [[1.5, "db_pass: [redacted]\n"]]


def test_a_secret_that_is_cut_within_a_character_fails_no_call():
    assert SecretSearch().without([json.dumps(["db_pass=1" + "密" * 100])]) == ["[redacted]"]


def test_a_deeply_nested_answer_fails_no_call():
    assert SecretSearch().finds_in_answer(b'{"a":' * 900 + b'"db_pass=hunter2"' + b"}" * 900, "application/json")


def test_a_text_that_was_clean_in_one_run_is_searched_for_the_secrets_of_another():
    text, later = "Then I typed hunter2x into the form, and the page said that all is well." * 2, SecretSearch()
    assert SecretSearch().without([text]) == [text]
    assert "hunter2x" not in str(later.without([text, "db_pass: hunter2x"]))


def test_each_run_learns_the_secrets_of_a_text_that_an_earlier_run_has_searched():
    texts = ["I have put it into the settings, as you have asked me to do.\ndb_pass: hunter2x", "say hunter2x"]
    assert ["hunter2x" in str(SecretSearch().without(texts)) for _ in range(2)] == [False, False]
