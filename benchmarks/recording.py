"""Measures what the recording proxy costs: the time of a stream, and memory over many calls.

    python -m benchmarks.recording

The fake model and the agent run in this process, and the sidecar in its own. Direct and recorded calls take
turns, so both see the same changes in the machine's speed. The exit status is 1 if a budget is missed.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

import psutil

from sidecar.testing.stage import Stage
from tests.integration.support.puppet import puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent

TOKENS_A_SECOND = 100
RATIO_MAX = 1.02
PARTS = 5
CALL_BYTES = 16 << 10
"""The size of each prompt and of each answer in the memory measurement."""
GROWTH_SHARE_MAX = 0.02
"""Memory may grow by this share of the bytes that pass through: page caches fill, and the allocator fragments."""


async def model(exchange) -> None:
    """Streams ``tokens`` tokens on a fixed schedule, or answers at once."""
    request = exchange.rpc
    if not (tokens := request.get("tokens")):
        text = b"a" * CALL_BYTES
        await exchange.answer(b'{"choices":[{"message":{"content":"%b"}}]}' % text)
        return
    await exchange.head()
    began = time.monotonic()
    for number in range(1, tokens + 1):
        await asyncio.sleep(began + number / TOKENS_A_SECOND - time.monotonic())
        await exchange.chunk(b'data: {"choices":[{"delta":{"content":"token %d "}}]}\n\n' % number)
    await exchange.chunk(b'data: {"choices":[{"finish_reason":"stop"}]}\n\ndata: [DONE]\n\n')
    await exchange.end()


async def streamed(web, base: str, tokens: int) -> tuple[float, float]:
    """Returns the seconds until the first token, and until the end."""
    body = {"messages": [], "stream": True, "tokens": tokens}
    began = time.perf_counter()
    async with web.stream("POST", f"{base}/chat/completions", json=body) as answer:
        arrivals = [time.perf_counter() - began async for line in answer.aiter_lines() if line]
    assert len(arrivals) == tokens + 2
    return arrivals[0], time.perf_counter() - began


async def measure_streams(puppet, direct: str, given: argparse.Namespace) -> bool:
    ways = {"direct": direct, "recorded": f"{puppet.proxy}/llm"}
    samples = {way: [] for way in ways}
    for _ in range(given.rounds):
        for way, base in ways.items():
            samples[way].append(await streamed(puppet.web, base, given.tokens))
    totals = {way: median(total for _, total in found) for way, found in samples.items()}
    print(f"{given.tokens} tokens at {TOKENS_A_SECOND} a second, medians of {given.rounds} rounds")
    for way, found in samples.items():
        first_ms = median(first for first, _ in found) * 1e3
        print(f"  {way:<9} {totals[way]:.3f} s, first token after {first_ms:.1f} ms")
    ratio = totals["recorded"] / totals["direct"]
    print(f"  ratio     {ratio:.4f} (at most {RATIO_MAX})")
    return ratio <= RATIO_MAX


async def measure_memory(run, pid: int, calls: int) -> bool:
    print(f"{calls} calls in one task, each with {CALL_BYTES >> 10} KiB of prompt and of answer")
    sizes, each = [], calls // PARTS
    for part in range(PARTS):
        began = time.perf_counter()
        for number in range(each):
            (await run.ask(f"{part} {number} ".ljust(CALL_BYTES, "p"))).raise_for_status()
        call_ms = (time.perf_counter() - began) / each * 1e3
        sizes.append(psutil.Process(pid).memory_info().rss)
        print(f"  after {(part + 1) * each:>6}: {sizes[-1] / 2**20:.1f} MiB, {call_ms:.1f} ms a call")
    growth, growth_max = (sizes[-1] - sizes[0]) / ((PARTS - 1) * each), GROWTH_SHARE_MAX * 2 * CALL_BYTES
    print(f"  growth    {growth:.0f} bytes a call after the first part (at most {growth_max:.0f})")
    return growth <= growth_max


async def measure(directory: Path, given: argparse.Namespace) -> bool:
    async with (
        Stage(directory) as stage,
        RawAgent(model) as upstream,
        puppet_behind_sidecar(stage, upstream.url, log__level="warning") as (puppet, sidecar),
    ):
        await stage.ready()
        seen = stage.send(sidecar, "measure")
        run = await puppet.next_run()
        met, recorded = [], 0
        if given.only in (None, "streams"):
            met.append(await measure_streams(puppet, upstream.url, given))
            recorded += given.rounds
        if given.only in (None, "memory"):
            met.append(await measure_memory(run, sidecar.pid, given.calls))
            recorded += given.calls // PARTS * PARTS
        assert await stage.metric(sidecar, "calls_recorded") == recorded
        await run.finish()
        await seen.ended()
    return all(met)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tokens", type=int, default=500, help="tokens of each streamed answer (default: 500)")
    parser.add_argument("--rounds", type=int, default=5, help="repetitions of each timing (default: 5)")
    parser.add_argument("--only", choices=("streams", "memory"), help="make one measurement")
    parser.add_argument("--calls", type=int, default=5000, help="calls for the memory figures (default: 5000)")
    given = parser.parse_args()
    if min(given.tokens, given.rounds, given.calls // PARTS) < 1:
        parser.error(f"it needs at least one token, one round and {PARTS} calls")
    with tempfile.TemporaryDirectory() as directory:
        return 0 if asyncio.run(measure(Path(directory), given)) else 1


if __name__ == "__main__":
    sys.exit(main())
