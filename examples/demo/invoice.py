"""The client of the container demo's LLM agent: it streams one report through the gateway, and prints the bill.

    python -m examples.demo.invoice http://127.0.0.1:8470 http://provider:9190

The provider counts the model calls and invoices, so run one client at a time. Like any client, it is unaware of
the kills.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import re
import sys
from collections.abc import Sequence
from pathlib import Path

import httpx

from examples.demo.client import Seen, stream
from examples.demo.walk import CARD, STREAM_S, say, there
from sidecar.tools.demo.provider import STEPS


def steps_of(seen: Seen) -> list[int]:
    """Returns the numbers with which the model's answers begin."""
    return [int(each) for each in re.findall(r"\((\d)\)", seen.texts.get("report", ""))]


async def follow_report(url: str, key: str) -> Seen:
    """Sends the message, and prints a line when each of the model's answers begins."""
    seen, shown = Seen(), 0

    def on_event() -> None:
        nonlocal shown
        if len(seen.times) == 1:
            say(f"task {seen.task_id}")
        for step in steps_of(seen)[shown:]:
            shown += 1
            say(f"step {step} of {len(STEPS)}: {STEPS[step - 1][0] or 'summary'}")

    async with asyncio.timeout(STREAM_S):
        await stream(url, "Check the open orders.", seen, on_event, key)
    return seen


async def walk(url: str, provider: str, key: str) -> int:
    """Returns 0 if the report is whole, and one invoice was sent."""
    async with httpx.AsyncClient(timeout=5) as web:
        before = json.loads(await there(web, f"{provider}/counts"))
        await there(web, f"{url}{CARD}")
        seen = await follow_report(url, key)
        after = json.loads(await there(web, f"{provider}/counts"))
    calls, invoices = (after[name] - before[name] for name in ("calls", "invoices"))
    is_green = seen.completed and steps_of(seen) == [*range(1, len(STEPS) + 1)] and invoices == 1
    say(f"stream ended: {seen.texts.get('report', '')}")
    say(f"WALK: {'GREEN' if is_green else 'RED'}: invoices sent: {invoices}, model calls paid: {calls}")
    return 0 if is_green else 1


def main(argv: Sequence[str] | None = None) -> int:
    """Runs the client."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("url", help="where the client believes the agent to be")
    parser.add_argument("provider", help="the stand-in for the model and the billing service")
    parser.add_argument("--key-file", type=Path, help="file with the client's bearer token")
    args = parser.parse_args(argv)
    key = args.key_file.read_text(encoding="utf-8").strip() if args.key_file else ""
    return asyncio.run(walk(args.url.rstrip("/"), args.provider.rstrip("/"), key))


if __name__ == "__main__":
    sys.exit(main())
