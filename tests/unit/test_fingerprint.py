"""What counts as a deploy of a launched agent, and what a restart may change."""

import sys

import pytest

from sidecar.launch.fingerprint import fingerprint

MAIN = """
import os
from shop import (
    tools,
)
PROMPT = open("prompt.txt").read() + os.environ["TONE"] + os.environ["HOSTNAME"] + os.environ["RULES"]
NOTES, SCRIPT, CONFIG = "memory.json", "script.py", os.environ["CONFIG_FILE"]
"""
FILES = {
    "main.py": MAIN, "shop/__init__.py": "", "shop/tools.py": "from . import deep; 'prompts', 'facts.md'",
    "shop/deep.py": "", "shop/prompts/any.md": "", "prompt.txt": "", "memory.json": "", "script.py": "",
    "facts.md": "", "other.py": "", "etc/live.yaml": "", ".env": "SYSTEM_PROMPT=one\nAPI_KEY=one",
    "package.json": '{"scripts": {"start": "tsx src/server.ts"}}',
    "src/server.ts": "import x from '../lib/words.js'", "lib/words.ts": "", "agents/payer/agent.py": "",
}  # fmt: skip
PYTHON = [sys.executable, "main.py"]
ENV = {"TONE": "formal", "HOSTNAME": "alpha", "RULES": "Pay up to 5.", "CONFIG_FILE": "etc/live.yaml"}


def project(directory):
    for name, text in FILES.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    return directory


@pytest.mark.parametrize(
    ("command", "name", "is_deploy"),
    [
        *((PYTHON, each, True) for each in ("main.py", "shop/deep.py", "shop/__init__.py", "shop/prompts/any.md")),
        *((PYTHON, each, True) for each in ("prompt.txt", "etc/live.yaml")),
        *(
            (PYTHON, each, False)
            for each in ("memory.json", "script.py", "facts.md", "other.py", "new.py", ".env")
        ),
        (["uvicorn", "main:app"], "shop/tools.py", True),
        ([sys.executable, "-m", "shop.tools"], "shop/deep.py", True),
        (["npm", "start"], "lib/words.ts", True),
        (["adk", "api_server", "agents"], "agents/payer/agent.py", True),
    ],
)
def test_a_file_counts_if_the_agent_is_made_of_it(tmp_path, command, name, is_deploy):
    before = fingerprint(command, ENV, project(tmp_path), None)
    with (tmp_path / name).open("a") as file:
        file.write("more")
    assert (fingerprint(command, ENV, tmp_path, None) != before) == is_deploy


@pytest.mark.parametrize(
    ("env", "old", "new", "is_deploy"),
    [
        ({"TONE": "casual"}, [], [], True),
        ({"RULES": "Pay up to 6."}, [], [], True),
        ({"SYSTEM_PROMPT": "two"}, [], [], True),
        ({"APP_VERSION": "2"}, [], [], True),
        ({}, ["--tone", "formal"], ["--tone", "casual"], True),
        ({}, ["--prompt-id=1"], ["--prompt-id=2"], True),
        ({"HOSTNAME": "beta", "POD_IP": "10.0.0.2", "INVOCATION_ID": "abc", "API_KEY": "two"}, [], [], False),
        ({}, ["--port", "80", "--host", "alpha", "/tmp/a"], ["--port", "81", "--host", "beta", "/tmp/b"], False),
    ],
)
def test_a_setting_counts_unless_it_may_belong_to_a_host(tmp_path, env, old, new, is_deploy):
    before = fingerprint([*PYTHON, *old], ENV, project(tmp_path / "one"), None)
    assert (fingerprint([*PYTHON, *new], ENV | env, project(tmp_path / "two"), None) != before) == is_deploy
