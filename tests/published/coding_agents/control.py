"""Has an agent with its default provider do the task without a sidecar, and prints the outcome as JSON.

python -m tests.published.coding_agents.control codex-key DIRECTORY
"""

import json
import sys
from pathlib import Path

from tests.published import isolation
from tests.published.coding_agents.catalog import filled
from tests.published.coding_agents.defaults import DEFAULTS
from tests.published.coding_agents.kills import Tracker
from tests.published.coding_agents.providers import Providers
from tests.published.coding_agents.task import Job
from tests.published.harness import Served
from tests.published.servers import Server


def send(served, agent, prompt, workspace):
    """Returns the events of a task."""
    message = {"messageId": "first", "metadata": filled(agent.metadata, workspace=workspace)}
    if agent.version == "0.3":
        message |= {"kind": "message", "role": "user", "parts": [{"kind": "text", "text": prompt}]}
        return served.stream("/", "message/stream", {"message": message})
    message |= {"role": "ROLE_USER", "parts": [{"text": prompt}]}
    return served.stream("/rpc", "SendStreamingMessage", {"message": message}, {"A2A-Version": "1.0"})


def main(agent, directory, kind=Job):
    command = agent.install()
    isolation.enter()
    directory.mkdir(parents=True, exist_ok=True)
    with Providers(directory) as model, Server(Tracker) as tracker:
        job = kind("job-0000", directory / "work", directory / "remote", tracker.url)
        model.reply = lambda request, results: job.reply(agent, request, results)
        tracker.file = lambda _, text: job.issues.append(text)
        env = {**agent.prepare(directory, ""), **model.env, "WORKSPACE": job.workspace}
        with Served(command, directory, sidecar=False, env=env) as served:
            events = send(served.ready(), agent, job.prompt, job.workspace)
    (directory / "requests.json").write_text(json.dumps(model.seen))
    outcome = {"paid": len(job.paid), "asides": len(model.asides), "others": model.others}
    json.dump({**outcome, "faults": job.faults(json.dumps(events))}, sys.stdout)


if __name__ == "__main__":
    main(DEFAULTS[sys.argv[1]], Path(sys.argv[2]))
