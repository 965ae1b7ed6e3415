"""Pasted declarations under ``run --``: they work, or the log says why not."""

import json
import os

from sidecar.testing.processes import wait_for
from tests.integration.local.conftest import AGENT
from tests.integration.support.processes import ROOT
from tests.integration.support.puppet import Upstream
from tests.integration.support.raw_agent import RawAgent


async def test_a_pasted_declaration_works_or_is_reported(local):
    async with RawAgent(upstream := Upstream()) as server:
        effects = f"typo.example:443 {server.url}/send?key=zqsecretqz"
        repeatable = f"{server.url}/find?q=1, {server.url}/cache @commands#echo *, @commands#ehco *"
        await local.start(AGENT, "--record-effects", effects, "--record-repeatable", repeatable)
        code = f"""
            import subprocess, urllib.request
            for path in ("/send?to=1", "/other"):
                urllib.request.urlopen({server.url!r} + path).read()
            post({server.url!r} + "/cache", {{}})
            result = subprocess.run(["echo", "hi"], capture_output=True).returncode
        """
        assert await local.result(local.send(code)) == "0"
    assert ["idempotency-key" in each.headers for each in upstream.calls[:2]] == [True, False]
    await wait_for(lambda: local.sidecar.logged("'typo.example:443' has matched nothing"))
    warnings = [
        each for each in local.sidecar.lines() if "--record-effects '" in each or "--record-repeatable '" in each
    ]
    expected = ("/find' has no effect: a declaration covers every query", "'@commands#ehco *' has matched", "typo")
    assert [text in line for text, line in zip(expected, warnings, strict=True)] == [True] * 3, warnings
    assert "zqsecretqz" not in local.sidecar.log.read_text()


async def test_a_relative_path_is_declared(local):
    relative = "tests/" + os.path.relpath(local.stage.directory / "cache.txt", ROOT / "tests")  # from the sidecar
    await local.start(AGENT, "--record-repeatable", relative)
    seen = local.send("for name in ('cache.txt', 'orders.txt'): result = (DIRECTORY / name).write_text('a')")
    await local.result(seen)
    protection = json.loads(await local.command("show", seen.task_id, "--json"))["protection"]
    assert [os.path.basename(each["name"]) for each in protection["uses"]] == ["orders.txt"]  # noqa: PTH119
    assert not local.sidecar.logged("has matched nothing")
