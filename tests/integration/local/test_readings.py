"""An output's clock readings reach the journal before that output, although the hook does not wait for them."""

import os
import signal
import sys

import pytest

from sidecar.testing.processes import wait_for
from tests.integration.launch.conftest import Attached
from tests.integration.local.conftest import AGENT, SLOW_S

TOKENS = 30
PYTHON = f"""
    import datetime
    for number in range({TOKENS}):
        while number == 1 and not (DIRECTORY / "go").exists(): time.sleep(0.01)
        text = datetime.datetime.now().isoformat()
        artifact = dict(artifactId=str(number), parts=[dict(text=text)])
        send(dict(artifactUpdate=dict(ids, artifact=artifact)))
        note("stamp", value=text)
    hold()
"""
NODE = f"""
    import {{ existsSync }} from 'node:fs';
    import {{ setTimeout as sleep }} from 'node:timers/promises';
    export default async (send, ids, note, hold) => {{
      for (let number = 0; number < {TOKENS}; number++) {{
        while (number === 1 && !existsSync(`${{process.argv[2]}}/go`)) await sleep(10);
        const text = new Date().toISOString();
        const artifact = {{ artifactId: `${{number}}`, parts: [{{ text }}] }};
        await send({{ artifactUpdate: {{ ...ids, artifact }} }});
        note('stamp', text);
      }}
      await hold();
    }};
"""


def program(local, language):
    """Returns the agent's command, and the code of a task that streams stamped tokens."""
    if language == "python":
        return [sys.executable, AGENT[1]], PYTHON
    (file := local.stage.directory / "stream.mjs").write_text(NODE)
    code = f"await (await import({str(file)!r})).default(send, ids, note, hold);"
    return ["node", AGENT[1].with_suffix(".cjs")], code


@pytest.mark.parametrize("shape", ["run", "attach"])
@pytest.mark.parametrize("language", ["python", "node"])
async def test_a_stream_passes_a_stopped_sidecar_and_its_rerun_has_the_same_stamps(local, language, shape):
    stage, (agent, code), local.freezes_sidecar = local.stage, program(local, language), True
    if shape == "run":
        await local.start(agent)
    else:
        local.sidecar = Attached(stage, [*agent, stage.directory], ["--store", stage.store_url])
        await stage.ready(local.sidecar)
    seen = local.send(code)
    await wait_for(lambda: local.noted("stamp") and seen.frames, SLOW_S)
    local.sidecar.signal(signal.SIGSTOP)
    stage.go()
    await wait_for(lambda: local.noted("hold"), SLOW_S, "the agent streams without the sidecar")
    local.sidecar.signal(signal.SIGCONT)
    await wait_for(lambda: local.noted("stamp")[-1] in str(seen.frames), SLOW_S, "the client has the last token")
    os.kill(local.sidecar.notes("start")[-1]["pid"], signal.SIGKILL)
    await seen.ended(SLOW_S)

    stamps = local.noted("stamp")
    assert (seen.completed, stamps) == (True, 2 * stamps[:TOKENS])
