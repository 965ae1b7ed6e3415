"""The memory budget's rules, and its size under cgroups."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace

import pytest

from sidecar.base.errors import Overloaded
from sidecar.base.resources import memory
from sidecar.base.resources.memory import MIB, Reservation
from sidecar.runtime.concurrency import KeyedLock
from sidecar.runtime.scheduling.scheduler import RerunQueue


@pytest.fixture
def process(monkeypatch):
    """A budget of 512 MiB in a process whose resident size the test sets."""
    state = SimpleNamespace(resident=0, idle=False)
    monkeypatch.setattr(memory, "budget", memory.Budget())
    memory.budget.configure(512 * MIB, 0.2, lambda: state.resident, lambda: state.idle, lambda: None)
    return state


def holding(mib, *, upload=False):
    reservation = Reservation()
    reservation.large = upload
    assert reservation.try_grow(mib * MIB)
    return reservation


async def test_a_request_larger_than_the_budget_is_served_alone_or_with_small_ones(process):
    huge = holding(900)
    with pytest.raises(Overloaded) as refusal:
        await Reservation().grow(200 * MIB)
    assert (refusal.value.response.status, refusal.value.response.header("retry-after")) == (503, "1")
    assert Reservation().try_grow(MIB)
    waiting = asyncio.ensure_future(Reservation(accepted=True).grow(200 * MIB))
    await asyncio.sleep(0.3)
    assert not waiting.done()  # accepted work outlasts the time after which new work is refused
    huge.release()
    await waiting


@pytest.mark.parametrize(
    ("character", "copies"),
    [(b"x", 6), ("\u4e16".encode(), 8), (b"\\u4e16", 8), ("\U0001f600".encode(), 12), (b"\\ud83d\\ude00", 12)],
)
def test_one_wide_character_raises_the_estimate_for_its_whole_text(character, copies):
    assert memory.json_cost(b'"%b%b"' % (character, b"x" * MIB), 6) // MIB == copies
    text = b'"%b%b"' % (b"x" * (MIB - 2), character)  # an escape's backslash ends a stretch of the search
    assert memory.json_cost(text, 6) // MIB == copies


async def test_an_inner_reservation_does_not_wait_for_its_outer_one(process):
    with Reservation(accepted=True) as outer:
        await outer.grow(400 * MIB)
        with Reservation(accepted=True) as inner:
            await asyncio.wait_for(inner.grow(400 * MIB), 30)
            assert memory.budget.reserved == 800 * MIB


async def test_a_lock_holder_does_not_wait_for_the_memory_of_its_waiters(process):
    lock = KeyedLock()

    async def waiter():
        with Reservation(accepted=True) as reservation:
            await reservation.grow(300 * MIB)
            async with lock("task"):
                return reservation.size

    async with lock("task"):
        waiting = asyncio.ensure_future(waiter())
        await asyncio.sleep(0)
        with Reservation(accepted=True) as holder:
            await asyncio.wait_for(holder.grow(300 * MIB), 30)
    assert await waiting == 300 * MIB


async def test_reruns_begin_in_order_while_they_fit_into_half_the_budget(process):
    queue = RerunQueue()
    turns = {name: queue.enter(name, mib * MIB) for name, mib in zip("abcde", (900, 200, 100, 50, 1), strict=True)}

    def running():
        return "".join(filter(queue.is_running, turns))

    assert (running(), queue.waiting) == ("a", 4)
    queue.leave("a")
    assert (running(), turns["b"].done(), turns["d"].done()) == ("b", True, False)
    queue.leave("c")  # for example, because it is cancelled
    assert (running(), queue.waiting, turns["c"].done()) == ("bde", 0, True)


async def test_uploads_that_grow_together_all_finish_within_the_budget(process):
    peak = 0

    async def upload():
        nonlocal peak
        with Reservation(accepted=True) as reservation:
            reservation.large = True
            for size in (*range(4, 64, 4), 384):
                await reservation.grow(size * MIB)
                peak = max(peak, memory.budget.reserved)
                await asyncio.sleep(0)

    await asyncio.wait_for(asyncio.gather(*(upload() for _ in range(20))), 30)
    assert (peak <= 512 * MIB, memory.budget.reserved, memory.budget.waiting) == (True, 0, 0)


async def test_a_stalled_leader_loses_its_place(process, monkeypatch):
    monkeypatch.setattr(memory, "LEAD_S", 0.05)
    holding(100, upload=True), holding(60, upload=True)
    later = Reservation(accepted=True)
    later.large = True
    await asyncio.wait_for(later.grow(60 * MIB), 30)


V1 = ("4:memory:/pod/app\n0::/\n", "cgroup cgroup rw,memory", "memory.limit_in_bytes")
V2 = ("0::/pod/app\n", "cgroup2 cgroup2 rw", "memory.max")


@pytest.mark.parametrize("version", [V1, V2], ids=["v1", "v2"])
@pytest.mark.parametrize(
    ("root", "limits", "expected"),
    [
        ("/", {"pod/app": "max"}, 512),
        ("/", {"pod/app": 9223372036854771712}, 512),
        ("/", {"pod/app": 768 * MIB}, 512),
        ("/", {"pod/app": 256 * MIB}, 128),
        ("/", {"pod/app": 1024 * MIB, "pod": 256 * MIB}, 128),
        ("/pod/app", {"": 256 * MIB}, 128),  # a container sees only its own group
        ("/", {"pod/app": 64 * MIB}, 32),
    ],
)
def test_a_cgroup_lowers_the_budget(tmp_path: Path, version, root, limits, expected):
    groups, kind, name = version
    (tmp_path / "cgroup").write_text(groups)
    (tmp_path / "mountinfo").write_text(f"30 24 0:26 {root} {tmp_path}/fs rw,nosuid shared:4 - {kind}\n")
    for group, limit in limits.items():
        (tmp_path / "fs" / group).mkdir(parents=True, exist_ok=True)
        (tmp_path / "fs" / group / name).write_text(f"{limit}\n")
    assert memory.effective_limit(512 * MIB, tmp_path) == expected * MIB
