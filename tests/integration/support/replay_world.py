"""A sidecar, its puppet and their upstream, with the steps that tests of recording share."""

import asyncio
import io

from sidecar.ops import inspect
from sidecar.ops.readonly import open_journals
from tests.integration.support.scripted import WORKING
from tests.integration.support.stage import message, wait_for


class World:
    def __init__(self, stage, sidecar, puppet, upstream):
        self.stage, self.sidecar, self.puppet, self.upstream = stage, sidecar, puppet, upstream

    async def begin(self, text="a task", **headers):
        """Returns a new task's id and its first run."""
        seen = self.stage.stream(self.sidecar, "SendStreamingMessage", message(text), **headers)
        run = await self.puppet.next_run()
        await seen.reaches(WORKING)
        return seen.task_id, run

    async def again(self, run):
        run.crash()
        return await self.puppet.next_run()

    async def reaches(self, task, state):
        async def folded():
            handoff = await self.stage.handoff(task)
            return handoff.state == state and handoff

        return await wait_for(folded, 10, f"the task is {state}")

    async def finish(self, task, run):
        await run.finish()
        return (await self.reaches(task, "completed")).calls

    async def order(self, task, action, **more):
        order = {"task": task, "action": action, "by": "ann", **more}
        if action == "resolve":
            order["review"] = (await self.stage.handoff(task)).reviews
        answer = await self.stage.web.post(f"{self.sidecar.control}/tasks", json=order)
        assert answer.status_code == 200, answer.text

    async def printed(self, command, *arguments, **options):
        return await asyncio.to_thread(self._printed, command, *arguments, **options)

    def _printed(self, command, *arguments, **options):
        out, raw = io.StringIO(), io.BytesIO()
        with open_journals(self.stage.store_url) as reader:
            assert command(reader, inspect.CommandOutput(out, raw, **options), *arguments) == 0
        return out.getvalue() + raw.getvalue().decode()
