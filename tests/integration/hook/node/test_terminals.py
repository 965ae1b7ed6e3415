"""A command's output on a terminal of node-pty does not depend on how busy the agent is."""

import pytest

from tests import runtimes

BUSY_WHILE_A_COMMAND_ENDS = """
    import fs from 'node:fs';
    import pty from '@lydell/node-pty';
    const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
    const terminal = pty.spawn('sh', ['-c', 'sleep 1; printf out']);
    let output = '';
    terminal.onData((data) => (output += data));
    terminal.onExit(() => console.log(output));
    fs.stat('.', () => {
      try {
        while (process.kill(terminal.pid, 0)) block(10);
      } catch {
        block(300);
        setImmediate(() => block(300)); // longer than node-pty waits for the output
      }
    });
"""


@pytest.mark.parametrize("major", [max(runtimes.NODE_MAJORS)])
def test_a_busy_agent_gets_the_output_of_a_command_that_has_ended(tools, project, script, major):
    alone, inside = tools.both([runtimes.node(major), script(BUSY_WHILE_A_COMMAND_ENDS)], cwd=project)
    assert alone.status == 0, alone.stderr  # its output is usually lost
    assert (inside.status, inside.stdout) == (0, "out\n")
