"""The same task as a DBOS workflow, with steps, durable sleeps and a stream for its output."""

from __future__ import annotations

import sys
from typing import Any

from a2a.server.tasks import TaskUpdater
from a2a.types import Part
from dbos import DBOS, SetWorkflowID

from benchmarks.rows.work.__main__ import serve
from benchmarks.waits import agent

STEPS = (DBOS.step()(agent.create), DBOS.step()(agent.retrieve))
STREAM_POLL_S = 0.1
"""With the default of a second, the output would be that much later."""


@DBOS.workflow()
async def workflow(plan: list[list[Any]], poll_s: float) -> None:
    await agent.run(plan, poll_s, lambda label: DBOS.write_stream_async("output", label), DBOS.sleep_async, STEPS)


async def task(updater: TaskUpdater, plan: list[list[Any]], poll_s: float) -> None:
    """Starts the workflow. A client that sends again joins it, and gets its output from the beginning."""
    with SetWorkflowID("task"):
        handle = await DBOS.start_workflow_async(workflow, plan, poll_s)
    async for label in DBOS.read_stream_async("task", "output", polling_interval_sec=STREAM_POLL_S):
        await updater.add_artifact([Part(text=label)], label)
    await handle.get_result(polling_interval_sec=STREAM_POLL_S)


if __name__ == "__main__":
    DBOS(config={"name": "waits", "system_database_url": "sqlite:///dbos.db", "enable_otlp": False})
    DBOS.launch()
    serve(int(sys.argv[1]))
