"""Node programs behave with the hook as they do alone, both as an agent and as an agent's tool."""

import json
import subprocess
from pathlib import Path

import pytest

from tests import runtimes
from tests.matrix import matrix

PROGRAMS = {each.stem: each.read_text() for each in sorted(Path(__file__).with_name("programs").iterdir())}
"""Each may call the server at ``SHOP``, and reports with ``print``."""
START = "const { SHOP } = process.env, printed = [], print = (...all) => printed.push(all);\n"
END = "console.log(JSON.stringify(printed));"
AGENT = """
import http from 'node:http';
const server = http.createServer((_, response) => import(process.argv[2]).finally(() => response.end()));
server.listen(0, '127.0.0.1', () => {
  const options = { host: '127.0.0.1', port: server.address().port, headers: { 'DHP-Run': 'a1' }, agent: false };
  http.get(options, (answer) => answer.resume(server.close()));
});
"""


@pytest.fixture(params=matrix([min(runtimes.NODE_MAJORS), max(runtimes.NODE_MAJORS)]), ids="node{}".format)
def major(request):
    return request.param


@pytest.fixture
def as_agent(project, major, hooked, proxy):
    """Returns a function that loads a file while an agent serves a run, and returns its output."""

    def as_agent(*flags, file, **env):
        (project / "agent.mjs").write_text(AGENT)
        command = [runtimes.node(major), "--no-warnings", *flags, "agent.mjs", f"./{file}"]
        done = subprocess.run(command, cwd=project, env=hooked(**env), capture_output=True, text=True, check=False)
        assert (done.stderr, proxy.notes) == ("", [])
        return json.loads(done.stdout)

    return as_agent


@pytest.mark.parametrize("name", PROGRAMS)
@pytest.mark.sampled
def test_a_program_prints_what_it_prints_alone(compare, as_agent, script, net, name):
    flags, file = ["--frozen-intrinsics"] * (name == "frozen_intrinsics"), script(START + PROGRAMS[name] + END)
    alone, calls = compare(*flags, file, SHOP=net.http)

    assert len(calls) == PROGRAMS[name].count("SHOP")
    assert as_agent(*flags, file=file, SHOP=net.http) == alone


def test_a_script_that_fails_prints_the_same_stack(tools, project, script, major):
    alone, inside = tools.both([runtimes.node(major), script("require('immer').produce()", ".cjs")], cwd=project)

    assert (inside.status, inside.stderr) == (1, alone.stderr)


@pytest.mark.parametrize("major", [24])
def test_a_program_that_may_not_read_the_hook_runs_and_the_log_says_so(compare, script, tools):
    assert compare("--permission", script("console.log(1)", ".cjs")) == (1, [])
    assert "the hook cannot be loaded" in tools.protected.log()
