"""The Node hook's connections for requests about databases."""

import subprocess
from pathlib import Path

import pytest

from sidecar import hook
from tests.integration.hook.conftest import COMMANDS

NODE = COMMANDS["node"][0]
PROGRAM = r"""
    const { once } = require('node:events');
    const [seen, sockets] = [[], []];
    const server = require('node:net').createServer((socket) => {
      sockets.push(socket);
      socket.on('data', (data) => {
        const first = /^\w*/.exec(data)[0];
        seen.push(first || 'line');
        socket[first === 'POST' ? 'end' : 'write'](first ? 'HTTP/1.1 200 OK\r\n\r\n' : '{}\n');
      });
    }).listen(0, '127.0.0.1', async () => {
      process.env.DHP_PROXY = `http://a:b@127.0.0.1:${server.address().port}`;
      const { Channel, offer } = require(process.argv[1]);
      const reads = { op: 'reads', token: 'a' };
      await offer(reads);
      const channel = await Channel.take();
      channel.release();
      await offer(reads);
      sockets.at(-1).destroy();
      await once(channel.frames.socket, 'end');
      await offer(reads);
      server.close();
      await offer(reads).catch((error) => seen.push(error.code));
      console.log(...seen);
    });
"""


@pytest.mark.skipif(not NODE, reason="Node.js is not installed")
def test_reads_use_an_idle_channel_unless_it_has_ended_and_wait_for_no_absent_sidecar():
    file = Path(hook.__file__).with_name("node") / "kinds" / "channels.cjs"
    seen = subprocess.check_output([NODE, "-e", PROGRAM, file], text=True, timeout=20)

    assert seen.split() == ["POST", "GET", "line", "POST", "ECONNREFUSED"]
