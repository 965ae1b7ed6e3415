"""``test --kill`` in an unchanged image, by the recipe in docs/testing.md."""

import json
import re
import shlex
import subprocess
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from sidecar.testing.processes import free_port
from tests.container.conversation import Conversation
from tests.container.engine import IMAGES, ROOT, run_command
from tests.container.shapes import ContainerPair
from tests.matrix import matrix

pytestmark = pytest.mark.timeout(900)

COMMANDS = {"node": "node agent.mjs", "python": "python agent.py"}
# As in Docker's default profile.
NO_NAMESPACES = {
    "defaultAction": "SCMP_ACT_ALLOW",
    "syscalls": [{"names": ["unshare"], "action": "SCMP_ACT_ERRNO"}],
}


def recipe(replacements):
    """Returns the words after each ``docker run`` of the page."""
    text = (ROOT / "docs" / "testing.md").read_text().replace("\\\n", "")
    for old, new in replacements.items():
        assert old in text
        text = text.replace(old, new)
    return [shlex.split(line) for line in re.findall(r"^\$ docker run (.*)", text, re.MULTILINE)]


@pytest.mark.parametrize("language", matrix(COMMANDS, ["node"]))
async def test_an_exported_task_survives_each_kill_in_its_image(engine, agents, world, logs, tmp_path, language):
    with closing(ContainerPair(engine, agents(language), world, logs)) as pair:
        await pair.start()
        await (talk := Conversation(world, pair.url)).take_turn()
        export = ["dhp-sidecar", "export", "--for-test", talk.seen.task_id]
        (tmp_path / "task.jsonl").write_text(run_command(engine.cli, "exec", pair.parts[0].name, *export))

    fill, test = recipe({
        "dhp-test": pair.name, "python dhp-sidecar": f"python {IMAGES['sidecar']}", "$PWD": str(tmp_path),
        "my-agent": agents(language).image(engine), "python agent.py": COMMANDS[language],
        "--network none": "--network host",
        "--kill": f"--kill --allow {world.host}:{urlsplit(world.env['DATABASE_URL']).port}",
    })  # fmt: skip
    (profile := tmp_path / "seccomp.json").write_text(json.dumps(NO_NAMESPACES))
    variables = world.env | {"PORT": free_port(), "LD_PRELOAD": "/dhp/attach.so"}
    options = [f"--env={key}={value}" for key, value in variables.items()]
    run_command(engine.cli, "run", "--network=none", *fill)
    try:
        command = [engine.cli, "run", f"--security-opt=seccomp={profile}", *options, *test]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    finally:
        run_command(engine.cli, "volume", "rm", pair.name)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "6 kills: none cost anything" in done.stdout
    assert talk.cost() == []
