"""The hook changes nothing that a Python program can see, and a test reaches its own server as it does alone."""

import shutil
import sys

import pytest

from sidecar.testing.processes import free_port
from tests.published.harness import Tools
from tests.published.pythons import PROGRAMS, VERSIONS, with_libraries


@pytest.fixture(scope="module")
def tools(tmp_path_factory):
    with Tools(tmp_path_factory.mktemp("tools")) as started:
        yield started


@pytest.mark.parametrize("role", ["tool", "served"])
@pytest.mark.parametrize("version", VERSIONS)
def test_mocks_clocks_pickles_and_forks_work_as_they_do_alone(tools, version, role):
    alone, inside = tools.both([with_libraries(version), PROGRAMS / "habits.py", role])

    assert (alone.status, alone.stderr) == (0, "")
    assert (inside.status, inside.stderr) == (0, "")
    assert inside.stdout.splitlines() == alone.stdout.splitlines()
    assert not inside.calls
    assert "the hook has met" not in tools.protected.log()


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


def test_a_call_to_another_commands_server_is_journalled(tools):
    """That server may be a tunnel to a real effect."""
    env = variables("1")
    tools.run(["sh", "-c", START], inside=True, env=env)
    called = tools.run([sys.executable, "-c", CLIENT, env["PORT"]], inside=True)

    assert (called.status, called.calls) == (0, [f"POST 127.0.0.1:{env['PORT']}/"])
