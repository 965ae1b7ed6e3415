"""A worker process that counts to a target, with a checkpoint and a line of output per step."""

from __future__ import annotations

import os
import sys

from sidecar.base import failpoints
from sidecar.worker import Ended, Store, dispatch, recover


def say(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


def main(where: str, key: str, target: int) -> None:
    failpoints.arm(os.environ)
    store = Store(where)
    handoff = dispatch(store, "count", {"target": target}, budget={"max_attempts": 1000}, key=key)
    say("ready")
    try:
        with recover(store, handoff, worker_id=str(os.getpid()), wait_s=60) as work:
            done = work.last_checkpoint or 0
            while done < target:
                done += 1
                say(f"doing {done}")
                work.checkpoint(done)
                say(f"done {done}")
            work.complete({"counted": done})
    except Ended:
        pass
    say("ended")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
