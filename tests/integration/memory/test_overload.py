"""All loads at once stay under a cap while a well-behaved client is served.

``MEMORY_LOADS=full`` runs them at full size against the default budget; add ``-s`` to see the figures.
"""

from __future__ import annotations

import asyncio
import gzip
import os
import time
from statistics import median

import httpx
import pytest

from tests.integration.support.large_agent import MIB, LargeAgent, large_message, text_bytes
from tests.integration.support.overload import Clients, peak_mib, rpc
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import COMPLETED, WORKING
from tests.integration.support.stage import V1, SidecarProcess, Stage, wait_for
from tests.integration.tasks.test_size_limits import started, task_when

FULL = os.environ.get("MEMORY_LOADS") == "full"
UPLOAD, CHUNKS, CONNECTIONS, CAP_MIB = (60 * MIB, 10, 2000, 768) if FULL else (16 * MIB, 2, 100, 300)
OPTIONS = {} if FULL else {"memory__bytes_max": "96MiB", "memory__wait_s": 3, "front__body_timeout_s": 3}
TINY_BUDGET = {} if FULL else {"memory__bytes_max": "16MiB"}
CLIENT_TIMEOUT_S = 120


def check_peak(sidecar: SidecarProcess, load: str, cap_mib: int = CAP_MIB) -> None:
    print(f"\npeak {peak_mib(sidecar)} MiB for {load}")  # noqa: T201
    assert peak_mib(sidecar) < cap_mib


async def served(stage: Stage, at: SidecarProcess, body: bytes, **headers: str) -> httpx.Response:
    """Sends a request, again after each 503, as its ``Retry-After`` asks."""
    while True:
        try:
            response = await stage.web.post(
                at.url + at.rpc_path, content=body, headers=V1 | headers, timeout=CLIENT_TIMEOUT_S
            )
        except (httpx.NetworkError, httpx.RemoteProtocolError):
            assert at.alive
            continue  # this process is also the agent: on a busy machine it can fall behind and be dropped
        if response.status_code != 503:
            return response
        await asyncio.sleep(int(response.headers["retry-after"]))


@pytest.mark.matrix
async def test_the_loads_together_stay_under_the_cap_and_others_are_served(stage: Stage) -> None:
    async with RawAgent(script := LargeAgent()) as agent:
        sidecar = stage.sidecar(agent.url, lease__ttl_ms=60_000, log__level="info", **OPTIONS)
        await stage.ready()
        finished = [await started(stage, sidecar, large_message(chunks=CHUNKS)) for _ in range(8 if FULL else 3)]
        held = await started(stage, sidecar, large_message(chunks=CHUNKS, hold=True))
        await task_when(stage, sidecar, held, WORKING, CHUNKS * MIB)
        await task_when(stage, sidecar, finished[-1], COMPLETED)
        clients, waits = Clients(sidecar), list[float]()
        bomb = gzip.compress(bytes(MIB)) * 1000
        expanding = rpc("GetTask", {"id": "none", "metadata": {"a": [{}] * (900_000 if FULL else 100_000)}})

        async def listed() -> None:
            ids, params = [], {"includeArtifacts": True}
            while params.get("pageToken") != "":
                page = (await served(stage, sidecar, rpc("ListTasks", params))).json()["result"]
                assert sum(map(text_bytes, page["tasks"])) <= CHUNKS * MIB + 3 * MIB
                ids += [task["id"] for task in page["tasks"]]
                params |= {"pageToken": page["nextPageToken"]}
            assert len(ids) == len(set(ids))
            assert {held, *finished} <= set(ids)

        async def large_task() -> None:
            sent = rpc("SendMessage", large_message(CHUNKS * MIB // 2, chunks=CHUNKS))
            task = (await served(stage, sidecar, sent)).json()["result"]["task"]
            assert (task["status"]["state"], text_bytes(task)) == (COMPLETED, CHUNKS * MIB)

        async def refused(body: bytes, **headers: str) -> int:
            response = await served(stage, sidecar, body, **headers)
            return response.json()["error"]["code"] if response.status_code == 200 else response.status_code

        async def loads() -> None:
            for _ in range(CONNECTIONS):
                await clients.connect()
            for _ in range(CONNECTIONS // 4):
                await clients.slow_head()
            for _ in range(40 if FULL else 24):
                await clients.stalled_reader("SubscribeToTask", {"id": held})
            for each in finished * 3:
                await clients.stalled_reader("GetTask", {"id": each})
            uploads = asyncio.gather(*(clients.stalled_upload(UPLOAD) for _ in range(10)))
            bombs = asyncio.gather(*(refused(bomb, **{"content-encoding": "gzip"}) for _ in range(4)))
            expansions = asyncio.gather(*(refused(expanding) for _ in range(4)))
            await asyncio.gather(uploads, bombs, expansions, listed(), *(large_task() for _ in range(3)))
            assert (bombs.result(), expansions.result()) == ([413] * 4, [-32001] * 4)
            assert {head[9:12] for head in uploads.result()} <= {b"503", b"408", b""}
            assert any(b"retry-after: 1" in head for head in uploads.result())

        loading = asyncio.ensure_future(asyncio.wait_for(loads(), 4 * CLIENT_TIMEOUT_S))
        try:
            while not (await asyncio.wait({loading}, timeout=0.2))[0]:
                began = time.monotonic()
                answer = await stage.rpc(sidecar, "SendMessage", large_message(chunks=2, bytes=100), 60)
                assert answer["task"]["status"]["state"] == COMPLETED  # at its first try
                waits.append(time.monotonic() - began)
            loading.result()
            assert await stage.metric(sidecar, "connections_dropped") > 0
        finally:
            loading.cancel()
            clients.close()
        script.go.set()
        await task_when(stage, sidecar, held, COMPLETED, CHUNKS * MIB)

        async def all_released() -> bool:
            return "memory_reserved_bytes 0.0" in (await stage.web.get(f"{sidecar.control}/metrics")).text

        await wait_for(all_released, 60)
        times = f"median {median(waits):.3f} s, longest {max(waits):.1f} s"
        check_peak(sidecar, f"all loads; {len(waits)} small tasks took: {times}")
    await stage.verify()


async def test_the_largest_request_is_served_on_an_idle_sidecar(stage: Stage) -> None:
    size = 63 * MIB if FULL else 8 * MIB
    async with RawAgent(LargeAgent()) as agent:
        sidecar = stage.sidecar(agent.url, lease__ttl_ms=60_000, **TINY_BUDGET)
        await stage.ready()
        answer = await stage.rpc(sidecar, "SendMessage", large_message(size * 3 // 4), CLIENT_TIMEOUT_S)
        assert answer["task"]["status"]["state"] == COMPLETED
        check_peak(sidecar, f"a request of {size // MIB} MiB")


async def test_more_output_than_the_budget_holds_fails_no_task(stage: Stage) -> None:
    tasks, chunks = (40, 25) if FULL else (8, 4)
    async with RawAgent(LargeAgent()) as agent:
        sidecar = stage.sidecar(agent.url, lease__ttl_ms=60_000, **TINY_BUDGET)
        await stage.ready()
        configuration = {"configuration": {"historyLength": 0}}
        sent = [rpc("SendMessage", large_message(chunks=chunks) | configuration) for _ in range(tasks)]

        async def output(body: bytes) -> int:
            return text_bytes((await served(stage, sidecar, body)).json()["result"]["task"])

        assert await asyncio.gather(*map(output, sent)) == [chunks * MIB] * tasks
        check_peak(sidecar, f"{tasks} tasks of {chunks} MiB")
