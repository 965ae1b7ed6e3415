"""Many sidecars in one cluster: ten that want the same task, and what each costs that has nothing to do.

Three are members and keep the journals; all others joined them (``--join``) as standbys of the same group, with
one agent between them: what matters is who gets it.
"""

from __future__ import annotations

import asyncio
import os
import re
import signal
import time
import uuid
from functools import partial

from benchmarks.figures import Figures
from benchmarks.hosts import JOINED, MEMBER, cluster, join
from benchmarks.load import Stream, closed_loop, send_body, stream
from benchmarks.scale import Scale
from benchmarks.stand import MB, Stand, cpu_s, resident
from benchmarks.takeovers import heard_of
from tests.integration.support.processes import AgentProcess, SidecarProcess, wait_for

MEMBERS = 3
STEPS, PACE_S, BEGUN = 400, 0.01, 10
SETTLED = 3
"""Those that have just come are talked about for a while: so many times as long as is then watched."""
_FRAMES = re.compile(r'^dhp_sidecar_peers_(frames|bytes)_total\{direction="sent"\} (\S+)$', re.MULTILINE)


async def recoverers(stand: Stand, scale: Scale, figures: Figures) -> None:
    """Kill the owner's agent with ten standbys ready; measure which one takes over, and how soon."""
    figures.open(
        "recoverers.winners", f"{scale.recoverers} recoverers: how many took the task", "", more_is_better=False
    )
    figures.open(
        "recoverers.decided", f"{scale.recoverers} recoverers: until one had it", "ms", more_is_better=False
    )
    own, common = stand.sdk("steady"), stand.sdk("steady")
    hosts = await cluster(stand, [own, common])
    owner, *rest = (sidecar for _, sidecar in hosts.pairs)
    rest += await join(stand, hosts, common, scale.recoverers - len(rest))
    await stand.ready()
    for _ in range(scale.recoveries):
        before, heard = await _takeovers(stand, rest), len(common.journal())
        killed, client = await _killed_at_work(own, owner)
        await wait_for(partial(heard_of, common, heard), 30, "another's agent has the task")
        await own.exited()
        await asyncio.wait_for(client.over, 60)
        if not client.complete:
            raise SystemExit("the client's stream did not go on after the takeover")
        figures.add("recoverers.decided", "each", (common.journal()[heard]["t"] - killed) * 1e3)
        runs, taken = len(common.journal()) - heard, await _takeovers(stand, rest) - before
        figures.add("recoverers.winners", "each", max(float(runs), taken))
        own.start()
        await stand.ready(own, owner)


async def _killed_at_work(agent: AgentProcess, owner: SidecarProcess) -> tuple[float, Stream]:
    """Kill an agent that executes a task; when, and the task's client."""
    body = send_body("SendStreamingMessage", f"steps={STEPS} pace={PACE_S}", str(uuid.uuid4()))
    client = await stream(owner.url + owner.rpc_path, body)
    await wait_for(lambda: client.events >= BEGUN, 15, "the task is at work")
    killed = time.time()
    os.kill(agent.pid, signal.SIGKILL)
    return killed, client


async def idle(stand: Stand, scale: Scale, figures: Figures) -> None:
    """Clusters of several sizes with nothing to do; then the smallest, with many tasks that wait for clients."""
    for what, title, unit in (
        ("cpu", "CPU of an idle sidecar of a cluster", "% of a core"),
        ("frames", "Frames sent by an idle sidecar", "/s"),
        ("bytes", "Bytes sent by an idle sidecar", "/s"),
        ("memory", "Resident memory of an idle sidecar", "MB"),
    ):
        figures.open(f"idle_hosts.{what}", title, unit, more_is_better=False)
    settled_s = scale.idle_s * SETTLED
    agent = stand.canned()
    hosts = await cluster(stand, [agent, agent])
    members = [*(sidecar for _, sidecar in hosts.pairs), hosts.gateway]
    joined: list[SidecarProcess] = []
    for size in scale.sizes:
        joined += await join(stand, hosts, agent, size - MEMBERS - len(joined))
        await stand.ready()
        await asyncio.sleep(settled_s)
        await _watched(stand, scale, figures, f"{MEMBER}, {size} sidecars", members)
        if joined:
            await _watched(stand, scale, figures, f"{JOINED}, {size} sidecars", joined)
    for each in joined:
        each.kill()
    load = await closed_loop(
        members[0].url + members[0].rpc_path,
        lambda _: send_body("SendMessage", "ask", str(uuid.uuid4())),
        connections=16,
        count=scale.waiting,
    )
    if load.refused:
        raise SystemExit(f"asking was refused: {load.first_refusal[:300]!r}")
    for each in members:  # what was allocated while they came does not count
        each.kill()
        each.start()
    await stand.ready(*members)
    await asyncio.sleep(settled_s)
    await _watched(
        stand, scale, figures, f"{MEMBER}, {MEMBERS} sidecars, {scale.waiting:,} waiting tasks", members
    )


def added(figures: Figures, what: str) -> float | None:
    """What waiting tasks add to a member of the smallest cluster."""
    group = figures.groups.get(f"idle_hosts.{what}")
    full = next((way for way in group.ways if way.endswith("waiting tasks")), None) if group else None
    return (
        None if full is None else figures.difference(f"idle_hosts.{what}", full, f"{MEMBER}, {MEMBERS} sidecars")
    )


def growth(figures: Figures, who: str) -> float | None:
    """Frames of a member or a standby in the largest cluster, of those in the smallest that has one."""
    group = figures.groups.get("idle_hosts.frames")
    ways = [way for way in group.ways if way.startswith(who) and way.endswith("sidecars")] if group else []
    return figures.ratio("idle_hosts.frames", ways[-1], ways[0]) if len(ways) > 1 else None


async def _watched(stand: Stand, scale: Scale, figures: Figures, way: str, sidecars: list[SidecarProcess]) -> None:
    sampled = sidecars[:MEMBERS]
    sent = [await _sent(stand, each) for each in sampled]
    spent, began = [cpu_s(each) for each in sampled], time.perf_counter()
    await asyncio.sleep(scale.idle_s)
    seconds = time.perf_counter() - began
    for each, before, cpu in zip(sampled, sent, spent, strict=True):
        figures.add("idle_hosts.cpu", way, (cpu_s(each) - cpu) / seconds * 100)
        after = await _sent(stand, each)
        for what in ("frames", "bytes"):
            figures.add(f"idle_hosts.{what}", way, (after[what] - before[what]) / seconds)
        figures.add("idle_hosts.memory", way, resident(each) / MB)


async def _sent(stand: Stand, sidecar: SidecarProcess) -> dict[str, float]:
    page = (await stand.web.get(f"{sidecar.control}/metrics", timeout=60)).text
    return {what: float(count) for what, count in _FRAMES.findall(page)}


async def _takeovers(stand: Stand, sidecars: list[SidecarProcess]) -> float:
    return sum([await stand.counted(each, "takeovers") for each in sidecars])
