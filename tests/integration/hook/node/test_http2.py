"""An agent's requests in HTTP/2 go as they do alone. They are recorded, unless they stream in both directions."""

import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from sidecar.testing.processes import free_port
from tests import runtimes
from tests.matrix import matrix
from tests.published.harness import Served

HERE = Path(__file__).parent
CALLS = {
    "get": 1, "parallel": 3, "large": 1, "empty": 1, "reset": 1, "cut": 1, "draining": 1, "closing": 1,
    "refused": 0, "grpc": 0, "open": 0, "lines": 0,
}  # fmt: skip


@pytest.fixture(scope="module", params=matrix([20, 22, 24], ci=[20]))
def agents(request, tmp_path_factory):
    node = runtimes.node(request.param)
    with ExitStack() as stack:
        server = stack.enter_context(subprocess.Popen([node, HERE / "http2_server.mjs"], stdout=subprocess.PIPE))
        stack.callback(server.kill)
        urls = [f"http://127.0.0.1:{each}" for each in (int(server.stdout.readline()), free_port())]
        command = [node, HERE / "http2_agent.mjs", "{port}", *urls]
        both = [Served(command, tmp_path_factory.mktemp("agent"), sidecar=each) for each in (False, True)]
        yield [each.ready() for each in [*map(stack.enter_context, both)]]


def outcome(agent, use):
    message = {"role": "ROLE_USER", "messageId": use, "parts": [{"text": use}]}
    events = agent.stream("/rpc", "SendStreamingMessage", {"message": message}, {"A2A-Version": "1.0"})
    task = events[0]["task"]
    updates = [each["artifactUpdate"]["artifact"] for each in events if "artifactUpdate" in each]
    return task["id"], (task.get("artifacts") or updates)[0]["parts"]


@pytest.mark.parametrize("use", CALLS)
def test_a_request_goes_as_it_does_alone(agents, use):
    (_, alone), (task, inside) = (outcome(each, use) for each in agents)
    assert inside == alone
    assert len(agents[1].calls(task)) == CALLS[use]
    if use in ("get", "parallel", "grpc", "open"):  # the system check may show a lasting connection to later tasks
        assert (agents[1].protection(task)["verdict"] == "protected") == bool(CALLS[use])
