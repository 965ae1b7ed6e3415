"""The processes of a storm: hit as the schedule says, and started again.

Every signal and every end goes into the history, so that the checker knows who was in trouble when. Only what was
started here is ever signalled. This file must not know what clients see.
"""

from __future__ import annotations

import asyncio
import resource
import signal
from contextlib import suppress
from pathlib import Path

import httpx

from sidecar.storm import clocks, links
from sidecar.storm.cast import Actor, Cast, Stage
from sidecar.storm.faults import DRAIN_S, Fault
from sidecar.storm.growth import Samples
from sidecar.storm.history import History
from sidecar.storm.topology import PAIR
from sidecar.testing.processes import Process, SidecarProcess, wait_for

SIGNALS = {"kill": signal.SIGKILL, "stop": signal.SIGSTOP, "term": signal.SIGTERM}
AGENT_GRACE_S = 2.0
EXIT_S = DRAIN_S + 5.0
READY_S = 60.0
SAMPLE_S = 1.0
FREE_S = 30.0
FULL_BYTES = 4096
"""Of a full disk: no file can grow beyond this, nor be written behind it."""


class World:
    """All processes of one storm.

    Args:
        stage: where they play; its directory is empty.
        history: what happens is written there.

    Attributes:
        faults: how many there were, by kind.
        skipped: how many found nobody.
        wrong: what no history shows, for people.
    """

    def __init__(self, stage: Stage, history: History) -> None:
        self.history, self._stage = history, stage
        self.samples = Samples()
        self.faults: dict[str, int] = {}
        self.skipped = 0
        self.wrong: list[str] = []
        self._recovering: set[str] = set()
        self._web = httpx.AsyncClient(timeout=5)
        self._cast = Cast(stage)
        self.processes, self.stores = self._cast.processes, self._cast.stores
        self._lives = {_life(process.pid) for process in self.processes.values()}

    @property
    def frames(self) -> dict[str, int]:
        """What became of the frames between the hosts, where there are any."""
        hosts = self._stage.hosts
        return {"passed": hosts.switch.passed, "lost": hosts.switch.lost} if hosts else {}

    @property
    def gates(self) -> dict[str, str]:
        """Where clients are: the gateways, or both of a pair, with their addresses."""
        topology = self._stage.topology
        names = topology.sidecars if topology.kind == PAIR else topology.gates
        found = {name: self.processes[name] for name in names}
        return {name: process.url for name, process in found.items() if isinstance(process, SidecarProcess)}

    async def ready(self) -> None:
        """Wait until all say that they are ready."""
        await asyncio.gather(*(self._ready(process, wholly=True) for process in self.processes.values()))

    async def blow(self, faults: list[Fault]) -> None:
        """Carry out a schedule; returns when everything that it hit is at work again."""
        await asyncio.gather(*(self._carry_out(fault) for fault in faults))

    async def sample(self) -> None:
        """Measure every process now and then, until cancelled."""
        while True:
            await asyncio.sleep(SAMPLE_S)
            for name, process in self.processes.items():
                if process.alive:
                    self.samples.take(self.history.now(), name, process.pid)
            self.samples.stored(self.history.now(), self.stores)

    async def stop(self) -> None:
        """SIGTERM everything at the end, sidecars first; whatever does not go is named in ``wrong``."""
        named = sorted(self.processes.items(), key=lambda item: item[0], reverse=True)
        for name, process in named:
            process.signal(signal.SIGTERM)
            if isinstance(process, Actor):
                with suppress(AssertionError):
                    await process.exited(AGENT_GRACE_S)
                process.kill()
            else:
                await self._exits(name, process)
        left = sorted(pid for pid, began in self._lives if began and _life(pid) == (pid, began))
        if left:
            self.wrong.append(f"left running: {left}")

    async def close(self) -> None:
        """Kill whatever is left."""
        self._cast.close()
        await self._web.aclose()

    async def _carry_out(self, fault: Fault) -> None:
        await asyncio.sleep(max(0.0, fault.at - self.history.now()))
        if fault.action == "clock":  # nobody is in trouble because of it
            self._strike(fault, fault.action)
            self.faults["clock"] = self.faults.get("clock", 0) + 1
            self.history.note("clock", targets=fault.targets, by=fault.by)
            return
        if fault.must:
            # Where starting takes long, hosts would die faster than they come back: without a majority nothing
            # happens that could be broken.
            with suppress(AssertionError):
                await wait_for(lambda: not self._recovering, FREE_S)
            with suppress(AssertionError):  # where others are never all back, it is not let off for that
                await wait_for(lambda: self._recovering.isdisjoint(fault.targets), READY_S)
        # On a busy machine a target may still be on its way back from the fault before.
        free = [name for name in fault.targets if name not in self._recovering]
        hit = [name for name in free if self.processes[name].alive]
        if not hit or (len(hit) < len(fault.targets) and (fault.must or fault.action not in SIGNALS)):
            self.skipped += 1
            return
        self.faults[fault.kind] = self.faults.get(fault.kind, 0) + 1
        self.history.note("fault", action=fault.action, targets=hit, hold=fault.hold)
        for name in hit if fault.action in SIGNALS else ():
            self.processes[name].signal(SIGNALS[fault.action])
        self._recovering.update(hit)
        if fault.action in SIGNALS:
            await asyncio.gather(*(self._recover(name, fault) for name in hit))
        else:
            await self._spoil(fault)
        self._recovering.difference_update(hit)

    async def _spoil(self, fault: Fault) -> None:
        """What leaves the processes alone: the network, a disk."""
        self._strike(fault, fault.action)
        await asyncio.sleep(fault.hold)
        self._strike(fault, "clear")
        for name in fault.targets:
            await self._is_back(name, self.processes[name])

    def _strike(self, fault: Fault, action: str) -> None:
        if fault.action == "clock":
            for name in fault.targets:
                clocks.move(self._stage.directory, name, fault.by)
        elif fault.action == "full":
            most = FULL_BYTES if action == "full" else resource.RLIM_INFINITY
            for name in fault.targets:
                with suppress(ProcessLookupError):
                    resource.prlimit(
                        self.processes[name].pid, resource.RLIMIT_FSIZE, (most, resource.RLIM_INFINITY)
                    )
        elif self._stage.hosts is not None:
            links.strike(self._stage.hosts.switch, action, fault.targets, self._stage.topology.hosts)

    async def _recover(self, name: str, fault: Fault) -> None:
        process = self.processes[name]
        if fault.action == "stop":
            await asyncio.sleep(fault.hold)
            process.signal(signal.SIGCONT)
            self.history.note("continued", target=name)
            await self._is_back(name, process)
            return
        if fault.action == "term" and isinstance(process, Actor):
            with suppress(AssertionError):  # an agent that waits for its streams to end
                await process.exited(AGENT_GRACE_S)
            process.kill()
        elif fault.action == "term":
            await self._exits(name, process)
        else:
            process.kill()
        self.history.note("ended", target=name)
        await asyncio.sleep(fault.hold)
        process.start()
        self._lives.add(_life(process.pid))
        await self._is_back(name, process)

    async def _is_back(self, name: str, process: Process) -> None:
        try:
            await self._ready(process)
        except AssertionError as error:
            self.wrong.append(str(error)[:500])
        else:
            self.history.note("ready", target=name)

    async def _exits(self, name: str, process: Process) -> None:
        try:
            status = await process.exited(EXIT_S)
        except AssertionError:
            self.wrong.append(f"{name} did not end within {EXIT_S} s of SIGTERM")
            process.kill()
        else:
            if status:
                self.wrong.append(f"{name} ended with {status} after SIGTERM")

    async def _ready(self, process: Process, *, wholly: bool = False) -> None:
        async def answers() -> bool:
            assert process.alive, f"{process.name} ended at its start: {process.lines()[-5:]}"
            answer = await self._web.get(process.probe)
            if wholly or answer.status_code != httpx.codes.SERVICE_UNAVAILABLE:
                return answer.status_code == httpx.codes.OK
            # A sidecar that is up without an agent works as far as it can; waiting for its agent is not its fault.
            reasons = answer.json().get("reasons", [])
            return bool(reasons) and all("no agent" in each for each in reasons)

        await wait_for(answers, READY_S, f"{process.name} is ready")


def _life(pid: int) -> tuple[int, str]:
    """A process, and when it began: what another one with the same number has not in common with it."""
    with suppress(OSError):
        return pid, Path(f"/proc/{pid}/stat").read_text("ascii", "replace").rpartition(") ")[2].split()[19]
    return pid, ""
