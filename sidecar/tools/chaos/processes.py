"""Startup of a storm's agents, sidecars and gateways according to its topology.

Sidecars and attached agents are started from the command line, as users start them. The other agents are forked.
"""

from __future__ import annotations

import secrets
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil

from sidecar.testing.nursery import ForkServer
from sidecar.testing.postgres import PostgresServer
from sidecar.testing.processes import AgentProcess, Process, SidecarProcess, free_port
from sidecar.tools.chaos import clocks
from sidecar.tools.chaos.network import Hosts
from sidecar.tools.chaos.plan import Plan
from sidecar.tools.chaos.schedule import DRAIN_S
from sidecar.tools.chaos.script import RPC_PATH
from sidecar.tools.chaos.topology import PAIR

AGENT_PORT = 9_000
ACTOR = "sidecar.tools.chaos.agent"
BANK = "bank"
NAME = "dhp"


class StormAgent(AgentProcess):
    """An agent process in a chaos run."""


class AttachedAgent(StormAgent):
    """The keeper of ``exec --attach`` with the agent below it, which take signals as a container does."""

    popen = subprocess.Popen

    def signal(self, number: int) -> None:
        """Sends SIGTERM to the keeper, and any other signal to all processes."""
        below = self.below() if number != signal.SIGTERM else []
        super().signal(number)
        for each in below:
            with suppress(psutil.NoSuchProcess):
                each.send_signal(number)

    def below(self) -> list[psutil.Process]:
        """Returns the keeper's descendants. It has none while it waits for a sidecar to start the agent."""
        return psutil.Process(self.pid).children(recursive=True) if self.alive else []


class StormSidecar(SidecarProcess):
    """A sidecar or gateway process in a chaos run."""


class ProcessGroup:
    """All processes of a storm, started on construction.

    Args:
        directory: an empty directory for the stores and logs.
        hosts: the network namespaces, each agent sharing its sidecar's; None runs everything on loopback.
        upstreams: the URL of the model and the bank, which the sidecars record if the plan says so.
        database: the servers of the ``postgres`` topology.

    Attributes:
        processes: the processes, by name.
        stores: the SQLite files.
    """

    def __init__(
        self, plan: Plan, directory: Path, hosts: Hosts | None, upstreams: str, database: ReplicatedDatabase | None
    ) -> None:
        self.plan, self.directory, self.hosts, self.database = plan, directory, hosts, database
        topology = plan.topology
        self._clocks = clocks.variables(plan.clocks, directory, topology.sidecars) if plan.clocks else {}
        spaces = {name: hosts.namespaces[topology.host_of(name)] for name in topology.agents} if hosts else {}
        self._nursery = ForkServer([ACTOR, "uvicorn", "uvicorn.lifespan.on"], spaces)
        self._token_file = directory / "operator.token"
        if hosts is not None:
            self._token_file.touch(0o600)
            self._token_file.write_text(secrets.token_hex(16))
            StormSidecar.popen = staticmethod(hosts.popen)
        StormAgent.popen = staticmethod(self._nursery.popen)
        separate_hosts = topology.hosts if topology.has_separate_stores else ()
        self._peer_ports = {name: free_port() for name in separate_hosts}
        files = topology.sidecars if separate_hosts else () if self.database else ("journal",)
        self.stores = [self.directory / f"{name}.db" for name in files]
        self._ports = {name: free_port() for name in topology.hosts}
        self.processes: dict[str, Process] = {}
        for agent, sidecar in topology.pairs:
            gate = (*topology.gates, sidecar)[0]
            group = f"http://{hosts.addresses[gate] if hosts else '127.0.0.1'}:{self._ports[gate]}"
            port, routes = free_port(), f"model={upstreams},bank={upstreams},group={group}"
            record = {"record": routes, "record_port": port, "record__idempotent": "bank"} if plan.recorded else {}
            record |= {"record__repeatable": directory / BANK} if plan.recorded else {}  # a key pays only once
            options = record | ({"queue__running_max": plan.max_running} if plan.max_running else {})
            self.processes[agent] = actor = self._agent(agent, port)
            if agent in plan.attached:
                options |= {"attach": directory / f"{agent}.attach", "record__directory": directory / sidecar}
            else:
                options["agent"] = actor.url
            self.processes[sidecar] = self._sidecar(sidecar, drain_s=DRAIN_S, **options)
        for gate in topology.gates:
            self.processes[gate] = self._sidecar(gate, agent="", gateway=True, drain_s=DRAIN_S / 2)

    def close(self) -> None:
        """Kills all remaining processes."""
        for process in self.processes.values():
            process.kill()
        self._nursery.close()

    def _agent(self, name: str, record_port: int) -> StormAgent:
        plan, hosts = self.plan, self.hosts
        # In namespaces all agents have the same loopback URL, which reaches a different agent on each host.
        port = AGENT_PORT if hosts else free_port()
        bank = self.directory / BANK
        bank.mkdir(exist_ok=True)
        command = [sys.executable, "-m", ACTOR, "--name", name, "--port", str(port), "--bank", str(bank)]
        command += ["--proxy", f"http://127.0.0.1:{record_port}", "--slots", str(plan.max_running)]
        command += [] if plan.declared else ["--undeclared"]
        command += ["--host", "0.0.0.0"] if hosts else []  # noqa: S104
        kind, env, host = StormAgent, {}, plan.topology.host_of(name)
        if name in plan.attached:
            (own := self.directory / name).mkdir()  # a killed keeper would leave its files in /dev/shm
            kind, env, AttachedAgent.cwd = AttachedAgent, {"RUNTIME_DIRECTORY": str(own)}, bank
            command = [sys.executable, "-m", "sidecar.cli", "exec", "--attach", f"{own}.attach", "--", *command]
            command = ["ip", "netns", "exec", hosts.namespaces[host], *command] if hosts else command
        actor = kind(name, port, command, self.directory, RPC_PATH, env)
        if hosts is not None:
            actor.probe = actor.probe.replace("127.0.0.1", hosts.addresses[host])
        return actor

    def _sidecar(self, name: str, **options: object) -> StormSidecar:
        plan = self.plan
        store = self.directory / f"{name if plan.topology.has_separate_stores else 'journal'}.db"
        defaults = {
            "name": name, "port": self._ports[name], "control_port": free_port(), "store": f"sqlite:///{store.absolute()}",
            "takeover__attempts_max": 1000, **options,
        }  # fmt: skip
        if self.database is not None:
            defaults["store"] = self.database.url
        if self._peer_ports:
            where = self.hosts.addresses if self.hosts else dict.fromkeys(self._peer_ports, "127.0.0.1")
            voters = (f"http://{where[each]}:{self._peer_ports[each]}" for each in plan.topology.sidecars)
            belongs = "pair" if plan.topology.kind == PAIR else "peers"
            defaults["join" if name in plan.topology.gates else belongs] = ",".join(voters)
            defaults["peer_port"] = self._peer_ports[name]
        if self.hosts is not None:
            defaults |= {"host": self.hosts.addresses[name], "insecure": True}
            defaults["operator_token_file"] = self._token_file  # an order from another host needs a token
        if self.hosts is not None or (self._peer_ports and plan.recorded):  # a child's ids are encrypted
            defaults["cluster_secret"] = "of this storm alone"  # noqa: S105
        settings = {key: str(value) for key, value in defaults.items()}
        return StormSidecar(name, settings, self.directory, RPC_PATH, env=self._clocks.get(name))


class ReplicatedDatabase:
    """A running primary and standby with one empty database.

    Attributes:
        url: names both servers; a client connects to whichever accepts writes.
    """

    def __init__(self) -> None:
        self._primary = PostgresServer()
        try:
            url = self._primary.create_database(NAME)
            self._standby = self._primary.standby(synchronous=True)
        except BaseException:
            self._primary.close()
            raise
        server = url.removesuffix(f"/{NAME}")
        self.url = f"{server},127.0.0.1:{self._standby.port}/{NAME}?target_session_attrs=read-write"

    def restart(self) -> None:
        """Crashes the primary, and returns once it has recovered."""
        self._primary.restart()

    def fail_over(self) -> None:
        """Crashes the primary, deletes its files, promotes the standby and starts a new standby."""
        lost, self._primary = self._primary, self._standby
        lost.close()
        self._primary.promote()
        self._standby = self._primary.standby(synchronous=True, port=lost.port)

    def close(self) -> None:
        """Stops both servers and deletes their files."""
        self._standby.close()
        self._primary.close()
