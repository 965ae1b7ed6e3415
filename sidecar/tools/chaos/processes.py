"""Startup of a storm's agents, sidecars and gateways according to its topology.

Agents are forked, because they restart often. Sidecars are started from the command line, as users start them.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from sidecar.testing.nursery import ForkServer
from sidecar.testing.processes import AgentProcess, Process, SidecarProcess, free_port
from sidecar.tools.chaos.database import ReplicatedDatabase
from sidecar.tools.chaos.network import Hosts
from sidecar.tools.chaos.script import RPC_PATH
from sidecar.tools.chaos.topology import PAIR, Topology

AGENT_PORT = 9_000
ACTOR = "sidecar.tools.chaos.agent"
BANK = "bank"


class StormAgent(AgentProcess):
    """An agent process in a chaos run."""


class StormSidecar(SidecarProcess):
    """A sidecar or gateway process in a chaos run."""


class ProcessEnvironment(NamedTuple):
    """The environment in which a storm's processes run.

    Attributes:
        directory: holds the stores and logs.
        topology: the processes and their hosts.
        declared: whether the agents' card declares the durability extension.
        drain_s: how long a sidecar lets its tasks finish after SIGTERM.
        hosts: the network namespaces, each agent sharing its sidecar's; None runs everything on loopback.
        env: additional environment variables, by sidecar name.
        upstreams: the URL of the model and the bank that the sidecars record, or "" for no recording.
        database: the servers of the ``postgres`` topology.
        max_running: each sidecar's ``--max-running``, or 0.
    """

    directory: Path
    topology: Topology
    declared: bool
    drain_s: float
    hosts: Hosts | None = None
    env: Mapping[str, Mapping[str, str]] | None = None
    upstreams: str = ""
    database: ReplicatedDatabase | None = None
    max_running: int = 0


class ProcessGroup:
    """All processes of a storm, started on construction.

    Args:
        stage: their environment.

    Attributes:
        processes: the processes, by name.
        stores: the SQLite files.
    """

    def __init__(self, stage: ProcessEnvironment) -> None:
        self._stage, self._topology = stage, stage.topology
        hosts, topology = stage.hosts, stage.topology
        spaces = {name: hosts.namespaces[topology.host_of(name)] for name in topology.agents} if hosts else {}
        self._nursery = ForkServer([ACTOR, "uvicorn", "uvicorn.lifespan.on"], spaces)
        if hosts is not None:
            StormSidecar.popen = staticmethod(hosts.popen)
        StormAgent.popen = staticmethod(self._nursery.popen)
        separate_hosts = topology.hosts if topology.has_separate_stores else ()
        self._peer_ports = {name: free_port() for name in separate_hosts}
        files = topology.sidecars if separate_hosts else () if stage.database else ("journal",)
        self.stores = [stage.directory / f"{name}.db" for name in files]
        self._ports = {name: free_port() for name in topology.hosts}
        self.processes: dict[str, Process] = {}
        for agent, sidecar in topology.pairs:
            gate = (*topology.gates, sidecar)[0]
            group = f"http://{hosts.addresses[gate] if hosts else '127.0.0.1'}:{self._ports[gate]}"
            port, routes = free_port(), f"model={stage.upstreams},bank={stage.upstreams},group={group}"
            record = (
                {"record": routes, "record_port": port, "record__idempotent": "bank"} if stage.upstreams else {}
            )
            options = record | ({"queue__running_max": stage.max_running} if stage.max_running else {})
            self.processes[agent] = actor = self._agent(agent, port)
            self.processes[sidecar] = self._sidecar(sidecar, agent=actor.url, drain_s=stage.drain_s, **options)
        for gate in topology.gates:
            self.processes[gate] = self._sidecar(gate, agent="", gateway=True, drain_s=stage.drain_s / 2)

    def close(self) -> None:
        """Kills all remaining processes."""
        for process in self.processes.values():
            process.kill()
        self._nursery.close()

    def _agent(self, name: str, record_port: int) -> StormAgent:
        stage, hosts = self._stage, self._stage.hosts
        # In namespaces all agents have the same loopback URL, which reaches a different agent on each host.
        port = AGENT_PORT if hosts else free_port()
        bank = stage.directory / BANK
        bank.mkdir(exist_ok=True)
        command = [sys.executable, "-m", ACTOR, "--port", str(port), "--bank", str(bank)]
        command += ["--proxy", f"http://127.0.0.1:{record_port}", "--slots", str(stage.max_running)]
        command += [] if stage.declared else ["--undeclared"]
        if hosts is None:
            return StormAgent(name, port, command, stage.directory, RPC_PATH)
        actor = StormAgent(name, port, [*command, "--host", "0.0.0.0"], stage.directory, RPC_PATH)  # noqa: S104
        actor.probe = actor.probe.replace("127.0.0.1", hosts.addresses[self._topology.host_of(name)])
        return actor

    def _sidecar(self, name: str, **options: object) -> StormSidecar:
        stage = self._stage
        store = stage.directory / f"{name if self._topology.has_separate_stores else 'journal'}.db"
        defaults = {
            "name": name, "port": self._ports[name], "control_port": free_port(), "store": f"sqlite:///{store}",
            "takeover__attempts_max": 1000, **options,
        }  # fmt: skip
        if stage.database is not None:
            defaults["store"] = stage.database.url
        if self._peer_ports:
            where = stage.hosts.addresses if stage.hosts else dict.fromkeys(self._peer_ports, "127.0.0.1")
            voters = (f"http://{where[each]}:{self._peer_ports[each]}" for each in self._topology.sidecars)
            belongs = "pair" if self._topology.kind == PAIR else "peers"
            defaults["join" if name in self._topology.gates else belongs] = ",".join(voters)
            defaults["peer_port"] = self._peer_ports[name]
        if stage.hosts is not None:
            defaults |= {"host": stage.hosts.addresses[name], "insecure": True}
        if stage.hosts is not None or (self._peer_ports and stage.upstreams):  # a child's ids are encrypted
            defaults["cluster_secret"] = "of this storm alone"  # noqa: S105
        settings = {key: str(value) for key, value in defaults.items()}
        return StormSidecar(name, settings, stage.directory, RPC_PATH, env=(stage.env or {}).get(name))
