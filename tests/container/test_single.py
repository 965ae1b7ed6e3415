"""The service ``single`` of docker-compose.yml: the sidecar is process 1, and starts the agent."""

import subprocess

import pytest

from sidecar.tools.demo.slow_writer import STORY
from tests.container.engine import Project, Stack, run_command
from tests.container.walk import until
from tests.integration.support.agents import free_port

pytestmark = pytest.mark.timeout(900)


def test_the_agent_is_killed_inside_its_container(engine):
    stack = Stack("single", "", "", "", ("single",), standalone="single")
    project = Project(engine, stack, free_port(), 0, name="dhp-single-test")
    try:
        project.up()
        until(lambda: project.ready("single"), 60, "the agent is ready")
        send = [engine.cli, "exec", project.container("single"), "dhp-sidecar", "send", "a story"]
        with subprocess.Popen(send, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as client:
            begun = client.stdout.read(10)
            project.run_in("single", "sh", "-c", "kill -9 $(cat /tmp/agent.pid)")
            assert (begun + client.stdout.read()).split() == STORY.split()
        assert client.returncode == 0
        assert any("taken over as run 2" in line for line in project.logs("single"))
        run_command(engine.cli, "stop", "-t", "35", project.container("single"))
        assert project.inspect("single")["State"]["ExitCode"] == 0
    finally:
        project.down()
