"""The search of many results at once finds and learns what the search of each one does."""

import json
import zlib
from base64 import b64encode
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sidecar.base.util.row_search import has_secret
from sidecar.base.util.secret_search import SecretSearch

KEY, KNOWN = "sk-proj-4fT9aa81bC2dE3fG4hI5", ("password=tr0ub&4/dor", "password=481516234299")
TEXTS = (
    "", "tea", "shipping", "a: b", 'say "hi"', "é", "\ud800", "x^2", "[1, 2]", "hunter2!", "tr0ub&4/dor",
    "PWD=a1!b2c3", KEY, "pg://u:s3.cr3t@h", "0f3a5c1e-91d4-47f5-9223-6c20c067cd0d", '{"password": "hunter2!"}',
    b64encode(KEY.encode()).decode(), b64encode(zlib.compress(KEY.encode())).decode(), "tr0ub&4",
)  # fmt: skip
CELLS, NAMES = (*TEXTS, 7, 123456, 481516234299, -1.5, None, float("nan")), ("n", "Password", "pin", "label", KEY)
values = st.recursive(
    st.sampled_from(CELLS) | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(NAMES), inner, max_size=2),
    max_leaves=4,
)


def as_python(value):
    return json.dumps({"result": value})


def as_node(value):
    return json.dumps({"result": value}, ensure_ascii=False, separators=(",", ":"))


def assert_alike(results, known):
    plain, quick = SecretSearch(), SecretSearch()
    for each in known:
        plain.learn(each)
        quick.learn(each)
    assert (has_secret(quick, results), quick.known) == (plain.finds_in(results), plain.known), results


@pytest.mark.parametrize("known", [(), KNOWN])
@pytest.mark.parametrize("written", [as_python, as_node])
def test_each_cell_is_judged_alike_under_each_name(written, known):
    for cell in CELLS:
        for value in ([cell], *({name: cell} for name in NAMES)):
            assert_alike([written(value)], known)


@settings(deadline=None, derandomize=True)
@given(
    st.lists(
        values.map(as_python) | values.map(as_node) | values.map(lambda v: f"{as_python(v)}\nid"), max_size=3
    ),
    st.sampled_from([(), KNOWN]),
)
def test_any_results_are_judged_alike(results, known):
    assert_alike(results, known)


def test_plain_cells_are_not_searched_and_a_column_is_searched_once():
    search = mock.Mock(known=frozenset())
    has_secret(search, [as_python([["id", "shipping"], [[each, f"{each:012}"]]]) for each in range(100)])
    search.finds_in.assert_called_once_with(['["shipping"]'])
