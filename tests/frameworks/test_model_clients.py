"""The real clients of each API, with the hook and against fake providers: killed, and replayed."""

from __future__ import annotations

import asyncio
import json
import sys
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from bridge.journal import Kind
from sidecar.base.net.certs import write_files
from sidecar.testing.processes import free_port, wait_for
from tests.frameworks.model_clients.providers import KEY, TOKENS, Providers, Traffic
from tests.frameworks.processes import Launcher
from tests.integration.support.origin import origin
from tests.integration.support.puppet import command
from tests.integration.support.stage import SidecarProcess, Stage
from tests.matrix import matrix

pytestmark = pytest.mark.xdist_group("model_clients")

PROGRAMS = Path(__file__).parent / "model_clients"
SLOW_S = 60
SEVERAL_S = 4
"""How long a call stays in flight after its agent has died."""
ENDS = ("completed", "review", "failed")


@pytest.fixture(scope="module")
def site(model, tmp_path_factory):
    """The fake providers, an MCP server, and two hosts with recording options and a launcher with the hook."""
    directory = tmp_path_factory.mktemp("model_clients")
    write_files(directory, ["localhost"])
    with ExitStack() as stack:
        plain, secure = (stack.enter_context(origin(Providers, each)) for each in (None, directory))
        mcp_port, hosts = free_port(), []
        routes = [f"{name}={plain.url}" for name in ("openai", "anthropic", "gemini", "vertex")]
        for _ in range(2):
            home = tmp_path_factory.mktemp("host")
            record = {
                "DHP_SIDECAR_RECORD": ",".join([*routes, f"mcp=http://127.0.0.1:{mcp_port}"]),
                "DHP_SIDECAR_RECORD__HOSTS": "localhost",
                "DHP_SIDECAR_RECORD_PORT": str(free_port()),
                "XDG_STATE_HOME": str(home),
            }
            under = [sys.executable, "-m", "tests.integration.support.beside"]
            # As without the sidecar, the agent needs the servers' CA and a way past the launcher's proxy.
            own = {"NO_PROXY": "localhost,127.0.0.1", "SSL_CERT_FILE": str(directory / "ca.pem"), **record}
            own["REQUESTS_CA_BUNDLE"] = own["AWS_CA_BUNDLE"] = own["SSL_CERT_FILE"]
            launcher = stack.enter_context(closing(Launcher("model_clients", home, model, under=under, **own)))
            env = record | {"SSL_CERT_FILE": str(directory / "ca.pem")}
            hosts.append(SimpleNamespace(launcher=launcher, env=env, port=free_port()))
        tools = hosts[0].launcher.start("tools", [str(PROGRAMS / "mcp_server.py"), str(mcp_port)], directory)
        stack.callback(tools.kill)
        yield SimpleNamespace(
            servers=[plain.url, secure.url, directory / "ca.pem"], tools=tools, mcp_port=mcp_port, hosts=hosts
        )


class Trial:
    """One task, whose first agent is killed.

    Attributes:
        agents: the agent of each life.
        sidecars: the first agent's, and the standby's if there is one.
    """

    def __init__(self, site, stage):
        self.site, self.stage = site, stage
        self.traffic = Providers.traffic = Traffic()
        self.agents, self.sidecars, self.task = [], [], ""
        self._earlier_tool_output = site.tools.output

    async def begin(self, scenario, *, standby=True):
        if scenario.startswith("mcp"):
            await wait_for(self._probe_tools, SLOW_S, "the MCP server answers")
        for host in self.site.hosts[: 1 + standby]:
            self.start_agent(host)
            options = {"agent": f"http://127.0.0.1:{host.port}", "store": self.stage.store_url}
            options |= {"port": str(free_port()), "control_port": str(free_port()), "lease__ttl_ms": "3000"}
            name = f"sidecar{len(self.sidecars)}"
            self.sidecars.append(SidecarProcess(name, options, self.stage.directory, env=host.env))
        self.stage.processes += self.sidecars
        await self.stage.ready()
        seen = self.stage.send(self.sidecars[0], scenario)
        self.task = await wait_for(lambda: seen.task_id, SLOW_S)

    def start_agent(self, host):
        life = len(self.agents)
        arguments = [str(each) for each in (PROGRAMS / "agent.py", host.port, *self.site.servers, life)]
        self.agents.append(host.launcher.start(f"agent{life}", arguments, self.stage.directory))

    async def _probe_tools(self):
        assert self.site.tools.alive, self.site.tools.output
        return await self.stage.web.get(f"http://127.0.0.1:{self.site.mcp_port}/ready")

    async def said(self, line):
        """Waits until the first agent has printed a line."""
        agent = self.agents[0]
        await wait_for(lambda: line in agent.output or "Traceback" in agent.output, SLOW_S, line)
        assert line in agent.output

    def kill(self, *, sidecar=False):
        """Kills the first agent. Without a standby, its host starts another."""
        if sidecar:
            self.sidecars[0].kill()
        self.agents[0].kill()
        if len(self.sidecars) == 1:
            self.start_agent(self.site.hosts[0])

    async def end(self, *states):
        async def ended():
            await asyncio.sleep(0.1)
            handoff = await self.stage.handoff(self.task)
            return handoff.state in (states or ENDS) and handoff

        return await wait_for(ended, SLOW_S, "the task ends")

    async def killed_at_gate(self, scenario, *, sidecar=False):
        """Runs a scenario, kills it at its gate, and returns the task once it has ended or is in review."""
        await self.begin(scenario)
        await self.said("at the gate")
        self.kill(sidecar=sidecar)
        return await self.end()

    async def resolve(self, handoff, flag, result=""):
        """Resolves the review of one effect, and returns the task once it has ended."""
        [effect] = handoff.review["effects"]
        where = ("--control-port", self.sidecars[-1].control.rpartition(":")[2], "--review", str(handoff.reviews))
        await command(self.stage, "review", "resolve", self.task, flag, effect["step"] + result, *where)
        return await self.end("completed", "failed")

    def got(self, life):
        """The answers that an agent got in its last run."""
        lines = self.agents[life].output.rpartition("begins\n")[2].splitlines()
        return [each.removeprefix("got ") for each in lines if each.startswith("got ")]

    @property
    def given(self):
        """The answers that the providers and tools have given."""
        lines = self.site.tools.output.removeprefix(self._earlier_tool_output).splitlines()
        return self.traffic.given + [each for each in lines if each.startswith("receipt")]

    def assert_replayed(self, handoff, count):
        assert handoff.state == "completed"
        assert self.got(0) == self.got(1) == self.given
        assert len(self.given) == count

    def close(self):
        self.traffic.released.set()
        self.traffic.over.set()
        for agent in self.agents:
            agent.kill()
        for process in (*self.agents, self.site.tools):
            sys.stderr.write(f"== {process.name}\n{process.output[-4000:]}\n")  # shown if the test fails


@pytest.fixture
async def trial(site, tmp_path, monkeypatch):
    monkeypatch.setattr(Stage, "ready_s", SLOW_S)
    async with Stage(tmp_path) as stage:
        with closing(Trial(site, stage)) as trial:
            yield trial
        assert not any(KEY.encode() in (each.body or b"") for each in await stage.journal(trial.task))
        await stage.verify()


async def test_a_standby_gets_every_answer_of_the_model_and_http_clients_from_the_recording(trial):
    handoff = await trial.killed_at_gate("models_and_http", sidecar=True)
    trial.assert_replayed(handoff, 14)
    assert (handoff.calls.replayed, handoff.calls.saved_tokens) == (14, 9 * TOKENS)


@pytest.mark.matrix
async def test_vertex_gets_its_project_location_and_token_and_a_refreshed_token_matches(trial):
    trial.assert_replayed(await trial.killed_at_gate("vertex"), 4)
    for path, headers in trial.traffic.requests:
        assert "/projects/p/locations/l/" in path
        assert headers["authorization"] == f"Bearer ya29.{KEY}-0"


@pytest.mark.sampled
@pytest.mark.parametrize("standby", matrix([False, True], ci=[True]))
@pytest.mark.parametrize("scenario", ["slow_effect", "slow_stream"])
async def test_a_call_in_flight_when_the_agent_dies_is_finished_for_the_rerun(trial, scenario, standby):
    await trial.begin(scenario, standby=standby)
    await wait_for(trial.traffic.holding.is_set, SLOW_S)
    trial.kill()
    await asyncio.sleep(SEVERAL_S)
    trial.traffic.released.set()
    assert (await trial.end()).state == "completed"
    assert trial.got(1) == trial.given
    assert len(trial.given) == 1


async def test_bedrock_accepts_the_signatures_and_its_streams_are_counted_and_replayed(trial):
    handoff = await trial.killed_at_gate("bedrock")
    trial.assert_replayed(handoff, 3)
    assert handoff.calls.tokens == handoff.calls.saved_tokens == 3 * TOKENS


async def test_stripe_trusts_the_proxy_and_gets_its_client_secret_again(trial):
    assert (await trial.killed_at_gate("stripe_accounts")).state == "completed"
    assert trial.got(1) == trial.given
    assert [each.split()[0] for each in trial.given] == ["acct_a", "acct_b"]
    calls = [json.loads(each.body) for each in await trial.stage.journal(trial.task) if each.kind is Kind.CALL]
    answers = [each.keys() & {"sealed", "text", "base64"} for each in calls if each["phase"] == "answer"]
    assert answers == [{"sealed"}] * 2


async def test_stripe_accounts_in_the_other_order_are_each_charged_once(trial):
    handoff = await trial.killed_at_gate("stripe_accounts_in_any_order")
    if handoff.state == "review":  # the new charge could be the recorded one in another form
        assert len(trial.given) == 1
        handoff = await trial.resolve(handoff, "--not-done")
    assert handoff.state == "completed"
    assert trial.got(1) == trial.given[::-1]
    assert [each.split()[0] for each in trial.given] == ["acct_a", "acct_b"]


async def test_mcp_results_are_replayed_with_the_new_ids_in_every_transport(trial):
    trial.assert_replayed(handoff := await trial.killed_at_gate("mcp_transports", sidecar=True), 3)
    assert (handoff.calls.sent, handoff.calls.replayed) == (6, 6)  # after each call, the SDK lists the tools


async def test_a_cart_in_an_mcp_session_survives_a_kill(trial):
    assert (await trial.killed_at_gate("mcp_cart")).state == "completed"
    assert trial.got(1) == trial.given
    assert "bought ['apple']" in trial.given[1]
