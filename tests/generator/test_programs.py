"""Generated programs, and those that once failed, behave under the sidecar as they do alone."""

import json
import shutil
from pathlib import Path

import pytest

from tests.generator.bench import Options, bench_in
from tests.generator.deployment import LANGUAGES
from tests.generator.keys import NO_REDIS
from tests.generator.oracle import Fault
from tests.generator.programs import REDIS, TRAITS, VOCABULARY, generate, traits_of, uses, walk

EXAMPLES = [json.loads(path.read_text()) for path in sorted(Path(__file__).with_name("examples").glob("*.json"))]
KNOWN = json.loads(Path(__file__).with_name("known_failures.json").read_text())
SEEDS = {"python": 4, "node": 24}
COUNT = 11

pytestmark = [
    pytest.mark.usefixtures("postgres_binaries"),
    pytest.mark.skipif(not shutil.which("curl"), reason="the programs need curl"),
    pytest.mark.timeout(1200),  # a program that is stuck fails sooner, and says where
]


@pytest.mark.parametrize(
    "language", [pytest.param(name, marks=pytest.mark.xdist_group(name)) for name in LANGUAGES]
)
async def test_programs_behave_as_they_do_alone(tmp_path, language):
    async with bench_in(tmp_path, Options(language)) as bench:
        examples = [each for each in EXAMPLES if not (NO_REDIS and uses(each, *REDIS))]
        known = [failure["program"] for failure in KNOWN if language in failure["languages"]]
        for program in [*examples, *generate(SEEDS[language], COUNT, without=REDIS)]:
            if program in known:
                continue
            verdict = await bench.run(program)
            assert not verdict.faults, "\n".join([*verdict.trial.timeline, verdict.report(bench.options)])
    if NO_REDIS:
        pytest.skip(f"all programs pass, except that those with Redis were left out: {NO_REDIS}")


@pytest.mark.parametrize(
    ("failure", "language"),
    [
        pytest.param(
            failure,
            language,
            id=f"{failure['name']}-{language}",
            marks=pytest.mark.xfail(reason=failure["cause"], raises=Fault, strict=True),
        )
        for failure in KNOWN
        for language in failure["languages"]
    ],
)
async def test_a_known_failure_has_only_its_listed_faults(tmp_path, failure, language):
    """It fails for any other fault, and also once the program passes: then remove it from the list."""
    if NO_REDIS and uses(failure["program"], *REDIS):
        pytest.skip(NO_REDIS)
    async with bench_in(tmp_path, Options(language)) as bench:
        verdict = await bench.run(failure["program"])
    report = "\n".join([*verdict.trial.timeline, verdict.report(bench.options)])
    assert {fault.kind for fault in verdict.faults} <= {*failure["faults"]}, report
    if verdict.faults:
        raise verdict.faults[0]


def test_the_seeds_are_fixed_and_use_every_word_and_event():
    first, second = ([generate(seed, COUNT, without=REDIS) for seed in SEEDS.values()] for _ in range(2))
    assert first == second
    assert {each["do"] for each in walk(first)} == set(VOCABULARY) - {*REDIS}
    assert {each["do"] for each in walk(EXAMPLES)} >= {*REDIS}
    assert {trait for each in EXAMPLES for trait in traits_of(each)} == {*TRAITS}


@pytest.mark.matrix
async def test_a_repeated_payment_is_found_and_shrunk(tmp_path):
    pay = {"do": "pay", "client": "usual", "during": [{"do": "kill", "whom": "agent"}]}
    draw = {"do": "draw", "source": "uuid"}

    def program(*words):
        return {"store": "sqlite", "conversations": [{"copies": 1, "tasks": [[*words]]}]}

    unprotected = (("DHP_SIDECAR_RECORD_EXCEPT", "127.0.0.1"), ("DHP_SIDECAR_UNRECORDED", "rerun"))
    async with bench_in(tmp_path, Options("node", variables=unprotected)) as bench:
        verdict = await bench.run(program(draw, {"do": "parallel", "words": [pay], "beside": [draw]}))
        assert verdict.faults[0].kind == "repeated effect"
        assert (await bench.shrink(verdict, 1000)).program == program(pay)
