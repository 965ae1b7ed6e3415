"""``exec --install``: a copy of the hook that an agent loads by three variables, without ``exec``."""

import json
import os
import subprocess

import pytest

from tests.integration.hook.conftest import COMMANDS
from tests.integration.support.tls import command

CALLS = {
    "python": (
        "-c",
        (
            "import os, urllib.request as r\n"
            "for url in (os.environ['OPENAI_BASE_URL'] + '/chat', 'https://bank.test/pay'): r.urlopen(url, b'{}')"
        ),
    ),
    "node": (
        "-e",
        (
            "(async () => { for (const url of [`${process.env.OPENAI_BASE_URL}/chat`, 'https://bank.test/pay']) "
            "await (await fetch(url, {method: 'POST', body: '{}'})).text(); })()"
        ),
    ),
}


@pytest.mark.parametrize("language", CALLS)
@pytest.mark.sampled
async def test_the_copy_sends_routes_and_hosts_to_the_proxy(proxy, tmp_path, language):
    program = COMMANDS[language][0] or pytest.skip("Node.js is not installed")
    options = ["--record", "openai=https://models.test/v1", "--record-hosts", "bank.test"]
    options += ["--record-port", proxy.port, "--record-directory", tmp_path / "record"]
    for _ in range(2):  # an init container may run again
        status, output = await command("exec", *options, "--install", tmp_path / "hook")
        assert status == 0, output
    loading = dict(line.split("=", 1) for line in output.splitlines())
    assert all(str(tmp_path / "hook") in each for each in loading.values())
    assert not [*(tmp_path / "hook").rglob("*.key")]
    proxy.seen.clear()

    subprocess.run([program, *CALLS[language]], env={"PATH": os.environ["PATH"], **loading}, check=True)
    assert [each.target for each in proxy.seen] == ["/openai/chat", "https://bank.test/pay"]
    [secret] = (tmp_path / "record").glob("*-secret")
    assert secret.read_text() in json.loads((tmp_path / "hook" / "variables.json").read_text())["DHP_PROXY"]


@pytest.mark.parametrize(
    ("rest", "said"), [(["", "--", "true"], "neither a command"), (["/x"], "cannot be copied")]
)
async def test_an_install_that_cannot_work_is_refused(proxy, tmp_path, rest, said):
    (file := tmp_path / "file").touch()
    options = ["--record", "a=https://a.test", "--record-port", proxy.port, "--record-directory", tmp_path]
    status, output = await command("exec", *options, "--install", f"{file}{rest[0]}", *rest[1:])
    assert (status != 0, said in output) == (True, True), output
