"""One program, run on dhp-protocol 1.3.0 in its own environment and on ours with only its imports changed."""

import json
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.frameworks.environments import python_of

PROGRAM = Path(__file__).parent / "clients" / "dhp_program.py"
IMPORTS = "import dhp\nfrom dhp import errors\n"
CHANGED = "from sidecar import worker as dhp\nfrom sidecar.worker import errors\n"


@pytest.fixture(scope="module")
def commands(tmp_path_factory):
    switched = tmp_path_factory.mktemp("switched") / PROGRAM.name
    switched.write_text(PROGRAM.read_text("utf-8").replace(IMPORTS, CHANGED), "utf-8")
    return {"theirs": [python_of("dhp_protocol"), "-P", PROGRAM], "ours": [sys.executable, switched]}


def run(command, *arguments):
    return json.loads(subprocess.check_output([*command, *map(str, arguments)]))


def test_a_program_sees_the_same_after_its_import_is_changed(commands, tmp_path):
    theirs, ours = (run(command, "work", tmp_path / name) for name, command in commands.items())
    assert ours == theirs
    assert "completed" in ours


@pytest.mark.sampled
@pytest.mark.parametrize(("sender", "receiver"), [("theirs", "ours"), ("ours", "theirs")])
def test_work_that_one_ships_is_finished_by_either(commands, tmp_path, sender, receiver):
    with socket.socket() as reserved:  # no other test gets the port, and a server may still bind it
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        with subprocess.Popen([*commands[receiver], "serve", tmp_path / "logs", str(port)]) as server:
            try:
                while not listens(port):
                    assert server.poll() is None
                    time.sleep(0.05)
                shipped = run(commands[sender], "ship", tmp_path / "a", port)
            finally:
                server.kill()
    assert shipped["refused"]
    received, local = tmp_path / "logs" / f"{shipped['hid']}.log", tmp_path / "a" / "ship.log"
    for number, (name, log) in enumerate([("theirs", received), ("ours", received), (receiver, local)]):
        finished = run(commands[name], "finish", tmp_path / f"b{number}", log)
        expected = {"checkpoints_ingested": 20, "lines_skipped": 0, "same": True, "result": {"counted": 20}}
        assert finished.items() >= {**expected, "inputs": {"name": "Zoë"}}.items()
        assert (finished["handoff_id"] == shipped["hid"]) == (name == "ours" or sender == "theirs")


def listens(port):
    with socket.socket() as trial:
        return trial.connect_ex(("127.0.0.1", port)) == 0
