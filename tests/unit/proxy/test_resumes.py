"""Many conversations read the loops of their earlier tasks at once."""

import asyncio
from types import SimpleNamespace

from bridge.journal import Draft, Fence, Kind, chain, genesis
from sidecar.base.config import Config
from sidecar.recorder.recording.resumes import CACHED_TASKS, Resumes


class Store:
    """Every task has ended. Reads of the task "slow" wait for ``may_read``."""

    def __init__(self):
        self.may_read = asyncio.Event()

    async def entries(self, task, after=0, *_):
        if task == "slow":
            await self.may_read.wait()
        return chain(genesis(task), Fence(1, "s"), 0, [Draft(Kind.COMPLETED, b"{}")])[after:]


async def test_a_task_may_leave_the_cache_while_its_loops_are_read():
    store = Store()
    resumes = Resumes(SimpleNamespace(config=Config()), store, None, dict)
    store.may_read.set()
    first = await resumes.loops("slow")
    store.may_read.clear()
    reading = asyncio.ensure_future(resumes.loops("slow"))
    await asyncio.sleep(0)
    for number in range(CACHED_TASKS):
        await resumes.loops(str(number))
    store.may_read.set()
    assert await reading is first
