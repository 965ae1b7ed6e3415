"""The hook changes nothing that a Python program can see, and a test reaches its own server as it does alone."""

import os
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from sidecar.testing.processes import free_port
from tests.matrix import matrix
from tests.published.harness import Tools
from tests.published.pythons import PROGRAMS, VERSIONS, with_libraries


@pytest.fixture(scope="module")
def tools(tmp_path_factory):
    with Tools(tmp_path_factory.mktemp("tools")) as started:
        yield started


@pytest.mark.sampled
@pytest.mark.parametrize("role", ["tool", "served"])
@pytest.mark.parametrize("version", matrix(VERSIONS, ci=["own"]))
def test_mocks_clocks_pickles_and_forks_work_as_they_do_alone(tools, version, role):
    alone, inside = tools.both([with_libraries(version), PROGRAMS / "habits.py", role])

    assert (alone.status, alone.stderr) == (0, "")
    assert (inside.status, inside.stderr) == (0, "")
    assert inside.stdout.splitlines() == alone.stdout.splitlines()
    assert not inside.calls
    assert "the hook raised" not in tools.protected.log()


SERVER = """
import http.server, sys
class Echo(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_): pass
    def do_POST(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(repr(sorted(self.headers)).encode())
server = http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Echo)
open("ready", "w").close()
for _ in range(int(sys.argv[2])): server.handle_request()
"""
CLIENT = "import sys, urllib.request as r; print(r.urlopen('http://127.0.0.1:' + sys.argv[1], b'').read())"
START = (
    'rm -f ready; "$PYTHON" -c "$SERVER" $PORT $CALLS >/dev/null 2>&1 & until [ -e ready ]; do sleep 0.01; done'
)


def variables(calls):
    return {"PYTHON": sys.executable, "SERVER": SERVER, "CLIENT": CLIENT, "PORT": str(free_port()), "CALLS": calls}


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_the_processes_of_one_command_call_each_other_unrecorded(tools):
    script = f'{START}; "$PYTHON" -c "$CLIENT" $PORT; curl -s -X POST http://127.0.0.1:$PORT; wait'
    alone, inside = tools.both(["sh", "-c", script], env=variables("2"))

    assert alone.stdout.count("User-Agent") == 2
    assert (inside.stdout, inside.stderr, inside.calls) == (alone.stdout, "", [])


KILL_ONCE = "[ -e killed ] || { touch killed; kill -9 $PPID; }"
"""Ends a tool command by killing the agent, in the first run."""


def test_a_re_run_gets_its_answers_from_a_server_that_has_gone(tmp_path):
    env = variables("1")
    with (
        Tools(tmp_path) as tools,
        subprocess.Popen(["sh", "-c", f"{START}; wait"], cwd=tmp_path, env=os.environ | env),
    ):
        script = f'until [ -e ready ]; do sleep 0.01; done; "$PYTHON" -c "$CLIENT" $PORT; {KILL_ONCE}'
        again = tools.run(["sh", "-c", script], inside=True, env=env)

    assert (tmp_path / "killed").exists()
    assert ("User-Agent" in again.stdout, again.stderr, len(again.calls)) == (True, "", 1)


def test_an_effect_on_another_commands_server_is_neither_repeated_nor_replayed(tmp_path):
    """That server may be a tunnel to a real effect, or one whose state the re-run needs."""
    env = variables("9")
    with ThreadPoolExecutor(1) as pool, Tools(tmp_path) as tools:
        tools.run(["sh", "-c", START], inside=True, env=env)
        script = f'"$PYTHON" -c "$CLIENT" $PORT >> answers; {KILL_ONCE}'
        task = pool.submit(tools.run, ["sh", "-c", script], inside=True, env=env)
        while "review" not in tools.protected.log():
            assert not wait([task], 0.05).done, tools.protected.log()

    assert (tmp_path / "answers").read_text().count("User-Agent") == 1
