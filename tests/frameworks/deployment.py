"""The setting of every test: a framework's agent and a standby, each behind a sidecar, on one store."""

from __future__ import annotations

import asyncio
import sys

import tests.integration.support.processes  # noqa: F401 - makes the stage fork its sidecars, which is quicker
from sidecar.testing.processes import CARD_PATH, free_port, wait_for
from tests.frameworks import wire
from tests.frameworks.catalog import CLIENTS
from tests.frameworks.wire import TIMEOUT_S


class Deployment:
    """The processes of one test.

    Attributes:
        primary: the agent that clients reach first.
        standby: the other agent; None until ``add_standby``.
        direct: the primary's URL.
        proxied: the URL of its sidecar.
    """

    def __init__(self, framework, model, stage, launcher_of):
        self.framework, self.model, self.stage = framework, model, stage
        self._launcher_of = launcher_of
        self._started = []
        self.primary = self.standby = None
        self.direct = self.proxied = ""

    async def start(self):
        self.primary, self.direct, self.proxied = await self._agent_with_sidecar("primary")

    async def add_standby(self):
        self.standby, _, _ = await self._agent_with_sidecar("standby")

    async def add_sidecar(self, agent_url):
        """Start a sidecar with this ``--agent``, and return its address."""
        sidecar = self.stage.sidecar(agent_url)
        sidecar.rpc_path = self.framework.base_path or "/"
        await self.stage.ready(sidecar)
        return sidecar.url

    def close(self):
        for process in self._started:
            process.kill()
            sys.stderr.write(f"== {process.name}\n{process.output[-3000:]}\n")  # shown if the test fails

    async def converse(self, url, mode, text, version=None, **fields):
        """Send a message as a plain client, by default of the card's A2A version; see ``wire.converse``."""
        return await wire.converse(url, version or self.framework.version, mode, text, **fields)

    async def ask(self, client, url, text):
        """Send a message with one of ``CLIENTS``. Returns the text that its user ends with."""
        environment, script, *options = CLIENTS[client]
        process = self._start(environment, f"client{len(self._started)}", [script, url, text, *options])
        await wait_for(lambda: not process.alive, TIMEOUT_S, f"the {client} client ends")
        answer = self.stage.directory / process.name / "answer.txt"
        assert answer.exists(), process.output
        return answer.read_text()

    async def kill_during(self, call, conversation):
        """Run a conversation, SIGKILL the primary early in model call number ``call``, and return the result."""
        await self.add_standby()
        self.model.stall_at(call)
        running = asyncio.ensure_future(conversation)
        try:
            await wait_for(lambda: self.model.stalled.is_set() or running.done(), TIMEOUT_S, f"model call {call}")
            assert not running.done(), f"it ended before the kill: {running.result()}"
            assert [each.agent for each in self.model.calls] == [self.primary.name] * call
            self.primary.kill()
            return await running
        finally:
            running.cancel()

    def calls_of(self, agent):
        return [call for call in self.model.calls if call.agent == agent.name]

    def _start(self, environment, name, arguments, **variables):
        process = self._launcher_of(environment).start(name, arguments, self.stage.directory, **variables)
        self._started.append(process)
        return process

    async def _agent_with_sidecar(self, name):
        port, path = free_port(), self.framework.base_path
        arguments = [argument.format(port=port) for argument in self.framework.arguments]
        agent = self._start(self.framework.environment, name, arguments, OPENAI_API_KEY=name)
        url = f"http://127.0.0.1:{port}{path}"

        async def serves():
            assert agent.alive, agent.output
            await asyncio.sleep(0.1)
            return (await self.stage.web.get(url + CARD_PATH)).status_code == 200

        await wait_for(serves, TIMEOUT_S, f"{self.framework.name} serves its card")
        return agent, url, await self.add_sidecar(url) + path
