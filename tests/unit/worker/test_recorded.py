"""``@recorded`` without a sidecar, and the values that its calls keep."""

import asyncio
import collections
import dataclasses
import datetime as dt
import decimal
import enum
import fractions
import inspect
import json
import pathlib
import smtplib
import sqlite3
import subprocess
import sys
import threading
import uuid
import zoneinfo
from importlib.util import module_from_spec, spec_from_file_location

import httpx
import pydantic
import pytest
import sqlalchemy.exc

from sidecar import hook
from sidecar.worker import recorded

_spec = spec_from_file_location(
    "values", pathlib.Path(hook.__file__).parent / "python/_dhp_hook/encoding/values.py"
)
values = module_from_spec(_spec)
_spec.loader.exec_module(values)


@dataclasses.dataclass(frozen=True, slots=True)
class Receipt:
    number: int
    lines: tuple


class Order(pydantic.BaseModel):
    at: dt.datetime
    note: str = ""


class Colour(enum.Enum):
    RED = (1, 2)


class Declined(Exception):
    def __init__(self, *, code):
        super().__init__(f"declined: {code}")
        self.code = code


class Temporary:
    def __del__(self):
        pass


Point = collections.namedtuple("Point", "x y")  # noqa: PYI024


def copied(value):
    return values.read(json.loads(json.dumps(values.written(value), allow_nan=False)))


def test_without_a_sidecar_it_only_calls_the_function(monkeypatch):
    monkeypatch.delenv("DHP_PROXY", raising=False)

    def pay(amount: int, *, to: str = "ann") -> object:
        """Pays."""
        return threading.current_thread, amount, to

    @recorded(repeatable=True, ignore=["db"])
    async def build(db):
        return db

    wrapped = recorded(pay)
    assert (wrapped(1, to="bob"), asyncio.run(build(sys))) == (pay(1, to="bob"), sys)
    assert (wrapped.__name__, wrapped.__doc__, inspect.signature(wrapped)) == (
        "pay",
        "Pays.",
        inspect.signature(pay),
    )
    assert (inspect.iscoroutinefunction(build), inspect.iscoroutinefunction(wrapped)) == (True, False)


def test_under_a_sidecar_whose_hook_is_not_loaded_it_does_not_call_the_function(monkeypatch):
    monkeypatch.setenv("DHP_PROXY", "http://agent:secret@127.0.0.1:1")
    with pytest.raises(RuntimeError, match="hook is not loaded"):
        recorded(lambda: pytest.fail("called"))()


def test_it_refuses_what_it_cannot_record():
    with pytest.raises(TypeError, match="generator"):
        recorded(lambda: (yield))
    with pytest.raises(TypeError, match="below @tool"):
        recorded(Temporary())
    with pytest.raises(TypeError, match="no such parameter"):
        recorded(ignore="bd")(lambda db: db)


@pytest.mark.parametrize("value", [
    None, True, -0.0, 1.0, float("inf"), 10**400, "é\ud800", b"\xff", bytearray(b"a"), (1, [2]), {1, "a"},
    frozenset(), {"b": 1, "a": 2}, {"$": "class"}, {1: 2, (3,): 4}, 1j, range(3), decimal.Decimal("1.10"),
    fractions.Fraction(1, 3), uuid.uuid5(uuid.NAMESPACE_DNS, "a"), pathlib.Path("/a/b"), dt.date(2026, 1, 2),
    dt.datetime(2026, 10, 25, 2, 30, tzinfo=zoneinfo.ZoneInfo("Europe/Berlin"), fold=1), Colour.RED,
    dt.timedelta(1), Receipt(1, ("a",)), Order(at="2026-01-02T03:04:05+01:00"), Point(1, 2),
    collections.OrderedDict(a=1), collections.defaultdict(list, a=[1]), collections.deque([1], 2),
    collections.Counter("aab"), subprocess.CompletedProcess(["make"], 0, b"ok"),
], ids=lambda value: type(value).__name__)  # fmt: skip
def test_a_result_comes_back_as_it_was(value):
    shown = (lambda items: sorted(map(repr, items))) if isinstance(value, set) else repr  # a set has no order
    assert (type(copied(value)), shown(copied(value))) == (type(value), shown(value))
    assert values.described(copied(value)) == values.described(value)


@pytest.mark.parametrize(("error", "attributes"), [
    (KeyError("a"), ""), (Declined(code=51), "code"), (FileNotFoundError(2, "gone", "a.txt"), "errno filename"),
    (subprocess.CalledProcessError(2, ["make"], output=b"no"), "returncode cmd output"),
    (json.JSONDecodeError("bad", "{", 1), "pos doc"), (UnicodeDecodeError("ascii", b"\xff", 0, 1, "no"), "start"),
    (smtplib.SMTPRecipientsRefused({"ann": (550, b"no")}), "recipients"), (ImportError("no", name="a"), "name"),
    (smtplib.SMTPDataError(554, b"no"), "smtp_code"), (httpx.ConnectError("no"), ""),
    (sqlalchemy.exc.IntegrityError("insert", (1,), sqlite3.IntegrityError("unique")), "statement params"),
], ids=lambda value: type(value).__name__)  # fmt: skip
def test_an_exception_comes_back_as_it_was(error, attributes):
    copy = copied(error)
    assert (type(copy), str(copy)) == (type(error), str(error))
    for name in ("args", *attributes.split()):
        assert getattr(copy, name) == getattr(error, name)


def test_reading_calls_no_function_and_no_other_constructor(tmp_path):
    with pytest.raises(values.Unsupported):
        values.read({"$": "object", "class": "os:mkdir", "of": [str(tmp_path / "a")]})
    values.read({"$": "object", "class": "logging:FileHandler", "of": [str(tmp_path / "a")]})
    assert not [*tmp_path.iterdir()]
