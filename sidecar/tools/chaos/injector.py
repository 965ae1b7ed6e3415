"""Fault injection: applies the schedule to a storm's processes and restarts them.

Every fault and recovery is written to the history, so the checker knows each process's outages. Only processes
started by the storm are ever signalled.
"""

from __future__ import annotations

import asyncio
import resource
import signal
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress

import httpx
import psutil

from sidecar.testing.processes import Process, SidecarProcess, wait_for
from sidecar.tools.chaos import clocks, schedule
from sidecar.tools.chaos.checks.leaks import Samples
from sidecar.tools.chaos.history import History
from sidecar.tools.chaos.processes import AttachedAgent, ProcessGroup, StormAgent
from sidecar.tools.chaos.schedule import DRAIN_S, Fault
from sidecar.tools.chaos.topology import DATABASE, PAIR

SIGNALS = {"kill": signal.SIGKILL, "stop": signal.SIGSTOP, "term": signal.SIGTERM}
AGENT_GRACE_S = 2.0
EXIT_S = DRAIN_S + 5.0
READY_S = 60.0
STORE_ERROR = 3
"""A sidecar's exit status if it cannot open its store."""
KILLED = 128 + signal.SIGKILL
"""A keeper's exit status if its agent is killed while it has no sidecar, and none has served that agent yet."""
SAMPLE_S = 1.0
FREE_S = 30.0
STARVED_STOP_S, STARVED_RUN_S = 0.15, 0.05
FULL_BYTES = 4096
"""The file size limit (RLIMIT_FSIZE) that simulates a full disk: writes beyond this offset fail."""


class World:
    """All processes of one storm.

    Args:
        group: the started processes.
        history: records faults and recoveries.

    Attributes:
        faults: the number of injected faults, by kind.
        skipped: the number of faults skipped because their targets were unavailable.
        attached_kills: how often a running attached agent was killed ``alone``, and ``with its keeper``.
        problems: descriptions of process failures that the history does not show.
    """

    def __init__(self, group: ProcessGroup, history: History) -> None:
        self.history, self._group = history, group
        self.samples = Samples()
        self.faults: Counter[str] = Counter()
        self.skipped = 0
        self.attached_kills: Counter[str] = Counter()
        self.problems: list[str] = []
        self._recovering: set[str] = set()
        self._signalled: set[str] = set()
        self._database_turn = asyncio.Lock()
        self._web = httpx.AsyncClient(timeout=5)
        self.processes, self.stores = group.processes, group.stores
        self._started: list[psutil.Process] = []
        for process in self.processes.values():
            self._remember(process)

    @property
    def frames(self) -> dict[str, int]:
        """The switch's counts of passed and lost frames; empty without simulated hosts."""
        hosts = self._group.hosts
        return {"passed": hosts.switch.forwarded, "lost": hosts.switch.dropped} if hosts else {}

    @property
    def gates(self) -> dict[str, str]:
        """The URLs for clients, by name: the gateways, or both sidecars of a pair."""
        topology = self._group.plan.topology
        names = topology.sidecars if topology.kind == PAIR else topology.gates
        found = {name: self.processes[name] for name in names}
        return {name: process.url for name, process in found.items() if isinstance(process, SidecarProcess)}

    async def ready(self) -> None:
        """Waits until all processes report that they are ready."""
        await asyncio.gather(*(self._ready(process, fully=True) for process in self.processes.values()))

    async def inject_faults(self, faults: list[Fault]) -> None:
        """Injects the scheduled faults, and returns once all their targets have recovered."""
        await asyncio.gather(*(self._carry_out(fault) for fault in faults))

    async def starve(self, names: Sequence[str]) -> None:
        """Stops and continues processes, as a CPU quota does, until cancelled.

        This is no fault, so it excuses no error. It pauses while a fault stops or drains the process.
        """
        while True:
            stopped = [name for name in names if name not in self._signalled]
            for name in stopped:
                self.processes[name].signal(signal.SIGSTOP)
            try:
                await asyncio.sleep(STARVED_STOP_S)
            finally:
                for name in set(stopped) - self._signalled:
                    self.processes[name].signal(signal.SIGCONT)
            await asyncio.sleep(STARVED_RUN_S)

    async def sample(self) -> None:
        """Measures every process periodically, until cancelled."""
        while True:
            await asyncio.sleep(SAMPLE_S)
            for name, process in self.processes.items():
                if process.alive:
                    self.samples.sample_process(self.history.now(), name, process.pid)
            self.samples.sample_stores(self.history.now(), self.stores)

    async def stop(self) -> None:
        """Stops all processes with SIGTERM, sidecars first, and lists those that fail to exit in ``problems``."""
        for name, process in sorted(self.processes.items(), reverse=True):
            process.signal(signal.SIGTERM)
            await self._exits(name, process)
        if left := sorted(each.pid for each in self._started if each.is_running()):
            self.problems.append(f"left running: {left}")

    async def close(self) -> None:
        """Kills all remaining processes."""
        self._group.close()
        await self._web.aclose()

    async def _carry_out(self, fault: Fault) -> None:
        await asyncio.sleep(max(0.0, fault.at - self.history.now()))
        if fault.action == "clock":  # a clock jump does not count as an outage
            for name in fault.targets:
                clocks.move(self._group.directory, name, fault.by)
            self.faults["clock"] += 1
            self.history.note("clock", targets=fault.targets, by=fault.by)
            return
        if fault.targets == (DATABASE,):
            await self._crash_database(fault)
            return
        if fault.must:
            # Wait for recoveries. With slow starts, hosts would otherwise die faster than they return, and
            # without a quorum little is tested.
            with suppress(AssertionError):
                await wait_for(lambda: not self._recovering, FREE_S)
            with suppress(AssertionError):  # after that timeout, wait only for this fault's targets
                await wait_for(lambda: self._recovering.isdisjoint(fault.targets), READY_S)
        # On a busy machine a target may still be recovering from the previous fault.
        free = [name for name in fault.targets if name not in self._recovering]
        hit = [name for name in free if self.processes[name].alive]
        if not hit or (len(hit) < len(fault.targets) and (fault.must or fault.action not in SIGNALS)):
            self.skipped += 1
            return
        self.faults[fault.kind] += 1
        self.history.note("fault", action=fault.action, targets=hit, hold=fault.hold)
        self._recovering.update(hit)
        if fault.action in SIGNALS:
            await asyncio.gather(*(self._signal(name, fault) for name in hit))
        else:
            await self._degrade(fault)
        self._recovering.difference_update(hit)

    async def _crash_database(self, fault: Fault) -> None:
        database = self._group.database
        assert database is not None
        async with self._database_turn:
            self.faults[fault.kind] += 1
            self.history.note("fault", action=fault.action, targets=fault.targets, hold=fault.hold)
            await asyncio.to_thread(database.restart if fault.action == "restart" else database.fail_over)
            self.history.note("ready", target=DATABASE)

    async def _degrade(self, fault: Fault) -> None:
        """Applies a network or disk fault for its duration, and waits for the targets to recover."""
        self._strike(fault, fault.action)
        await asyncio.sleep(fault.hold)
        self._strike(fault, "clear")
        for name in fault.targets:
            await self._is_back(self.processes[name])

    def _strike(self, fault: Fault, action: str) -> None:
        if fault.action == "full":
            maximum = FULL_BYTES if action == "full" else resource.RLIM_INFINITY
            for name in fault.targets:
                with suppress(ProcessLookupError):
                    resource.prlimit(
                        self.processes[name].pid, resource.RLIMIT_FSIZE, (maximum, resource.RLIM_INFINITY)
                    )
        elif self._group.hosts is not None:
            schedule.strike(self._group.hosts.switch, action, fault.targets, self._group.plan.topology.hosts)

    async def _signal(self, name: str, fault: Fault) -> None:
        """Sends a process the fault's signal, and waits until it is back."""
        process = self.processes[name]
        if fault.action == "kill" and isinstance(process, AttachedAgent) and (below := process.below()):
            is_alone = len(fault.targets) == 1
            self.attached_kills["alone" if is_alone else "with its keeper"] += 1
            if is_alone:  # its keeper restarts it
                with suppress(psutil.NoSuchProcess):
                    below[0].kill()
                await self._is_back(process)
                return
        self._signalled.add(name)
        process.signal(signal.SIGCONT)  # it may be starved
        process.signal(SIGNALS[fault.action])
        if fault.action == "stop":
            await asyncio.sleep(fault.hold)
            process.signal(signal.SIGCONT)
            self._signalled.remove(name)
            self.history.note("continued", target=name)
            await self._is_back(process)
            return
        if fault.action == "term":
            await self._exits(name, process)
        else:
            process.kill()
        self._signalled.remove(name)
        self.history.note("ended", target=name)
        await asyncio.sleep(fault.hold)
        self._restart(process)
        await self._is_back(process)

    def _restart(self, process: Process) -> None:
        process.start()
        self._remember(process)

    def _remember(self, process: Process) -> None:
        """Notes a start for the check that nothing is left running. psutil recognises a reused pid."""
        with suppress(psutil.NoSuchProcess):
            self._started.append(psutil.Process(process.pid))

    async def _is_back(self, process: Process) -> None:
        try:
            # A new sidecar may restart its attached agent, which is part of that sidecar's outage.
            await self._ready(process, fully=process.name in self._group.plan.attached.values())
        except AssertionError as error:
            self.problems.append(str(error)[:500])
        else:
            self.history.note("ready", target=process.name)

    async def _exits(self, name: str, process: Process) -> None:
        if isinstance(process, StormAgent):
            with suppress(AssertionError):  # the agent may be waiting for its streams to end
                await process.exited(EXIT_S if isinstance(process, AttachedAgent) else AGENT_GRACE_S)
            process.kill()
            return
        try:
            status = await process.exited(EXIT_S)
        except AssertionError:
            self.problems.append(f"{name} did not end within {EXIT_S} s of SIGTERM")
            process.kill()
        else:
            if status:
                self.problems.append(f"{name} ended with {status} after SIGTERM")

    async def _ready(self, process: Process, *, fully: bool = False) -> None:
        async def answers() -> bool:
            if not process.alive and self._group.database and await process.exited() == STORE_ERROR:
                # A sidecar does not start without its database, and a service manager retries.
                self._restart(process)
            if not process.alive and isinstance(process, AttachedAgent) and await process.exited() == KILLED:
                self._restart(process)  # as a container's restart policy does
            assert process.alive, f"{process.name} exited during startup: {process.lines()[-5:]}"
            answer = await self._web.get(process.probe)
            if fully or answer.status_code != httpx.codes.SERVICE_UNAVAILABLE:
                return answer.status_code == httpx.codes.OK
            # A sidecar that lacks only its agent has recovered; the agent's outage is recorded separately.
            reasons = answer.json().get("reasons", [])
            return bool(reasons) and all("no agent" in each for each in reasons)

        await wait_for(answers, READY_S, f"{process.name} is ready")
