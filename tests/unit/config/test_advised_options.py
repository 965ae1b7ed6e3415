"""The sidecar starts with each option that a review recommends, and the option covers the cause."""

import re
import shlex

import pytest

from bridge.advice import CASES, advice
from bridge.calls.identity.keys import Effect, describe
from sidecar.config.recording import RecordOptions
from tests.overlay import ROOT
from tests.unit.bridge.test_advice import INSERT, review


def argument(flag, asked):
    return shlex.split(advice("T", asked)["questions"][0]["avoid"].partition(flag)[2].removesuffix("."))[0]


@pytest.mark.parametrize(
    "database", ["db:5432/Shop", "[::1]:5432/shop", "::1:5432/shop", "/var/run/postgresql:5432/shop", "/a b,c.db"]
)
def test_a_database_is_left_out(database):
    asked = review("diverged", INSERT, use="it is lost", database=database)
    options = RecordOptions(except_hosts=argument("--record-except", asked))
    assert options.excepted_hosts() == ()
    assert not options.covers(f"sql:{database}", every_host=True)
    assert options.covers(f"sql:{database}2", every_host=True)


@pytest.mark.parametrize("effect", [Effect.REPEATABLE, Effect.IDEMPOTENT])
@pytest.mark.parametrize("target", ["shop", "[::1]:8080", "api.example.com:8443"])
@pytest.mark.parametrize("path", ["/", "/v1/pay/", "/orders/ord_9XyZ/payNow?a=1"])
def test_a_call_is_declared(effect, target, path):
    def call(**options):
        return describe(target, "POST", path, {}, b"{}", rules=RecordOptions(**options).rules())

    given = argument(f"--record-{effect}", review("unknown_effect", call().label)).removesuffix(".")
    assert call(**{effect.value: given}).effect is effect


def test_each_flag_and_variable_exists():
    documented = (ROOT / "docs" / "reference" / "options.md").read_text()
    for name in re.findall(
        r"--[a-z][a-z-]*[a-z]|DHP_SIDECAR_\w+", " ".join(each.avoid for each in CASES.values())
    ):
        assert name.removeprefix("DHP_SIDECAR_").replace("__", ".").lower() in documented
