"""A real kill in each kind of step costs what ``docs/recovery.md`` says, in both languages."""

import shutil

import pytest

from tests.generator.bench import Options, bench_in
from tests.generator.deployment import LANGUAGES
from tests.generator.keys import NO_REDIS

PAY = {"do": "pay", "client": "usual"}
STEPS = {
    "model call": {"do": "model", "client": "usual", "stream": True},
    "HTTP effect": PAY,
    "MCP over HTTP": {"do": "mcp_book", "transport": "http"},
    "MCP over stdio": {"do": "mcp_book", "transport": "stdio"},
    "command": {"do": "curl"},
    "Postgres": {"do": "transaction", "words": [PAY]},
    "SQLite": {"do": "insert", "database": "sqlite", "lazy": False},
    "Redis": {"do": "counter", "held": "write", "lands": True},
}

pytestmark = [
    pytest.mark.usefixtures("postgres_binaries"),
    pytest.mark.skipif(not shutil.which("curl"), reason="the programs need curl"),
    pytest.mark.skipif(bool(NO_REDIS), reason=str(NO_REDIS)),
    pytest.mark.timeout(900),
]


def program(step, whom):
    """The re-run must replay the first step, recover the second, and then pay for the results of both."""
    kill = {"during": [{"do": "kill", "whom": whom}]}
    killed = step | {"words": [PAY | kill]} if "words" in step else step | kill
    return {"store": "sqlite", "conversations": [{"copies": 1, "tasks": [[step, killed, PAY]]}]}


@pytest.mark.parametrize("whom", ["agent", "both"])
@pytest.mark.parametrize(
    "language", [pytest.param(name, marks=pytest.mark.xdist_group(name)) for name in LANGUAGES]
)
async def test_a_kill_in_each_kind_of_step_ends_as_the_run_alone(tmp_path, language, whom):
    async with bench_in(tmp_path, Options(language)) as bench:
        for kind, step in STEPS.items():
            verdict = await bench.run(program(step, whom))
            assert not verdict.faults, "\n".join([kind, *verdict.trial.timeline, verdict.report(bench.options)])
            assert len(verdict.trial.kills) == 1, kind
