"""A worker that books an order and writes its receipt into a shop's own database.

The call to ``owned.effect`` ensures that the receipt is written only once, whenever a worker dies. With the
argument ``stop``, the process pauses at the worst moment: the shop has the receipt, but the handoff's journal does
not yet.
"""

from __future__ import annotations

import signal
import sqlite3
import sys
from pathlib import Path
from typing import Any

from sidecar.worker import SqlEffect, Store, recover

SHOP = "shop.db"


def write_receipt(cursor: Any, order: str) -> dict[str, Any]:
    """Inserts the receipt into the shop's table and returns the result to record with it."""
    cursor.execute("CREATE TABLE IF NOT EXISTS receipts (number INTEGER PRIMARY KEY, for_order TEXT)")
    cursor.execute("INSERT INTO receipts (for_order) VALUES (?)", (order,))
    return {"receipt": cursor.lastrowid, "order": order}


def work(directory: Path, handoff: str, name: str, *, stop: bool) -> None:
    """Claims the handoff as soon as no live worker owns it, and completes it."""
    shop = sqlite3.connect(directory / SHOP)
    with Store(directory) as store, recover(store, handoff, worker_id=name, wait_s=30) as owned:
        commit = SqlEffect(shop, lambda cursor: write_receipt(cursor, owned.inputs["order"]))

        def call(key: str) -> Any:
            receipt = commit(key)
            print(f"{name} has committed receipt {receipt['receipt']}", flush=True)
            if stop:
                signal.pause()  # until it is killed
            return receipt

        known = owned.effect(
            "receipt", call, reconcile=commit.reconcile, checkpoint=lambda found: {"booked": found}
        )
        owned.complete(known)
        print(f"{name} has finished attempt {owned.attempt} with receipt {known['receipt']}", flush=True)


if __name__ == "__main__":
    work(Path(sys.argv[1]), sys.argv[2], sys.argv[3], stop="stop" in sys.argv[4:])
