"""``python -m tests.container.relay ADDRESS PORT TARGET`` joins its clients to a port on loopback."""

import asyncio
import socket
import sys

from aiohappyeyeballs import start_connection

from sidecar.host.agent_side.namespace import forward_forever, tcp_address

if __name__ == "__main__":
    listener, target = (
        socket.create_server((sys.argv[1], int(sys.argv[2]))),
        tcp_address("127.0.0.1", int(sys.argv[3])),
    )
    asyncio.run(forward_forever(listener, lambda _: start_connection([target])))
