"""An agent that kills its own process in the middle of a payment.

With ``--ledger FILE`` it does so only the first time, and records each payment as a line in the file.
"""

from __future__ import annotations

import os
import signal
from pathlib import Path

from a2a.server.agent_execution import RequestContext
from a2a.server.events import EventQueue
from a2a.types import Part

from examples import serving
from sidecar.worker import declare_durable, durable_run


class Payer(serving.Cancelable):
    def __init__(self, ledger: str) -> None:
        self._ledger = Path(ledger) if ledger else None

    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        run = await durable_run(context, event_queue)
        await run.start_work()
        paid = await run.effect("pay", self._pay)
        await run.add_artifact([Part(text=f"receipt {paid}")], "receipt")
        await run.complete()

    async def _pay(self, key: str) -> int:
        before = self._ledger.read_text("utf-8").count("\n") if self._ledger and self._ledger.exists() else 0
        if self._ledger is not None:
            with self._ledger.open("a", encoding="utf-8") as file:
                file.write(f"{key}\n")
        if not before:
            os.kill(os.getpid(), signal.SIGKILL)
        return before + 1


if __name__ == "__main__":
    parser = serving.options("", 0)
    parser.add_argument("--ledger", default="")
    args = parser.parse_args()
    serving.serve(Payer(args.ledger), declare_durable(serving.card("payer", "Dies while it pays.", args)), args)
