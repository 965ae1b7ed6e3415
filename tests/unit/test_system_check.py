"""Which runs the system check charges with a changed file."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from bridge.admission import Fact
from bridge.step_kinds import StepKind
from sidecar.host.agent_side.footprint import Evidence, Findings, Write
from sidecar.recorder.proxy.admission.system_check import SystemCheck


@pytest.mark.parametrize(
    ("effects", "evidence", "is_charged"),
    [(1, Evidence.COUNTERS, False), (1, Evidence.LIBRARY, True), (0, Evidence.COUNTERS, True)],
)
def test_a_closed_file_beside_an_open_database(effects, evidence, is_charged):
    check = SystemCheck(SimpleNamespace(config=SimpleNamespace(store_path=Path("/state/journal.db"))), None)
    check.note_claim("/app/tasks.db")
    check._running[StepKind.HTTP] = effects
    found = Findings([Write("/app/shop.db", False, False, False, evidence)], [], "/app", 0, ("/app/tasks.db",))
    [use] = check._unexplained(found)
    assert (Fact.UNCOUNTED not in use.facts) == is_charged


async def test_a_run_is_charged_by_a_look_that_was_queued_before_its_release():
    config = SimpleNamespace(store_path=Path("/state/journal.db"), attaches=False)
    check = SystemCheck(SimpleNamespace(config=config, is_supervised=False), on_use := AsyncMock())
    first, second = (Mock(uses=Mock(left_open=frozenset(), unrecorded=())) for _ in range(2))
    looks = asyncio.Queue()

    def findings():
        looks.put_nowait(answer := asyncio.Future())
        return answer

    def wrote(path):
        return Findings([Write(path, False, False, False, Evidence.CERTAIN)], [], "/app", 0)

    check._findings = findings
    released = asyncio.create_task(check.note_server(7, "", first))
    look = await looks.get()
    waiting = asyncio.create_task(check.note_server(7, "", second))
    await asyncio.sleep(0)
    look.set_result(wrote("/app/at-start"))
    await released
    (await looks.get()).set_result(wrote("/app/row"))
    await waiting
    check._timer.cancel()

    assert [(each.args[0], each.args[1].target) for each in on_use.call_args_list] == [(first, "/app/row")]
