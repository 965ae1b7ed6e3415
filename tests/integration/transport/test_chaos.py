"""Network chaos: workers and servers are killed while they ship, and connections are cut in the middle of lines.

``DHP_TRANSPORT_CHAOS_ROUNDS=60`` runs it for longer.
"""

import json
import os
import random
import select
import socket
import socketserver
import subprocess
import sys
import threading
from contextlib import ExitStack, suppress

import pytest

from sidecar import worker as dhp

ROUNDS = int(os.environ.get("DHP_TRANSPORT_CHAOS_ROUNDS", "3"))
WORKER = """
import itertools, sys
from sidecar import worker as dhp

directory, hid, port = sys.argv[1:]
store, shipper = dhp.Store(directory), dhp.NetShipper("127.0.0.1", int(port), local_logpath=f"{directory}/log")

def until_acknowledged(call, *arguments):
    while True:
        try:
            return call(*arguments)
        except dhp.TransportError:
            pass

with dhp.recover(store, hid, "a", wait_s=60) as ctx:
    until_acknowledged(shipper.ship_envelope, hid, store.get_envelope(hid))
    for n in itertools.count((ctx.last_checkpoint or {"n": 0})["n"] + 1):
        state = {"n": n, "text": "x" * (n * 997 % 3000)}
        seq = ctx.checkpoint(state)
        until_acknowledged(shipper.ship_checkpoint, hid, seq, state)
        print(seq, n, flush=True)
"""


class CuttingProxy(socketserver.ThreadingTCPServer):
    """Forwards each connection until a random number of bytes has passed, or a random reply is due."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), None)
        self.target, self.cuts, self.chance = 0, 0, random.Random(7)

    def finish_request(self, request, _address):
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as server:
            left = {request: self.chance.randrange(60_000), server: self.chance.randrange(600)}
            while True:
                (source, *_), _, _ = select.select([request, server], [], [])
                data = source.recv(65536)
                (server if source is request else request).sendall(data[: left[source]])
                left[source] -= len(data)
                if not data or left[source] < 0:
                    self.cuts += bool(data)
                    return


@pytest.mark.matrix
@pytest.mark.timeout(300 + ROUNDS * 10)
def test_every_acknowledged_checkpoint_is_on_the_peer(a, b, tmp_path):
    handoff, chance, acknowledged = dhp.dispatch(a, "count", budget={"max_attempts": 999}), random.Random(1), {}
    with ExitStack() as stack:

        def start(*arguments):
            command = [sys.executable, *map(str, arguments)]
            process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
            stack.callback(process.kill)
            return process

        def start_server():
            process = start("-m", "sidecar.transport.command", tmp_path / "logs", "--port", 0)
            proxy.target = int(process.stdout.readline().split(",")[0].rpartition(":")[2])
            return process

        def note(lines):
            acknowledged.update(map(int, line.split()) for line in lines)

        proxy = stack.enter_context(CuttingProxy())
        threading.Thread(target=proxy.serve_forever, args=(0.05,)).start()
        stack.callback(proxy.shutdown)
        server = start_server()
        for _ in range(ROUNDS):
            worker = start("-c", WORKER, tmp_path / "a", handoff, proxy.server_address[1])
            note(worker.stdout.readline() for _ in range(chance.randrange(5, 30)))
            proxy.target = a_closed_port(stack)
            server.kill()
            server = start_server()
            note(worker.stdout.readline() for _ in range(chance.randrange(5, 30)))
            worker.kill()
            note(line for line in worker.stdout if line.endswith("\n"))

    log, on_peer = tmp_path / "logs" / f"{handoff}.log", {}
    for line in log.read_bytes().splitlines():
        with suppress(ValueError, KeyError):  # a torn line, or not a checkpoint
            frame = json.loads(line)
            on_peer[frame["seq"]] = frame["state"]["n"]
    print(f"{len(acknowledged)} acknowledged, {2 * ROUNDS} kills, {proxy.cuts} connections cut")  # noqa: T201
    assert proxy.cuts > 0
    assert acknowledged.items() <= on_peer.items()
    dhp.transport_ingest(b, log)
    newest = dhp.last_checkpoint(b, handoff)["n"]
    assert dhp.status(b, handoff)["checkpoints"] == newest >= max(acknowledged.values())


def a_closed_port(stack):
    """Keeps the proxy away from a killed server's port, which another process may get."""
    reserved = stack.enter_context(socket.socket())
    reserved.bind(("127.0.0.1", 0))
    return reserved.getsockname()[1]
