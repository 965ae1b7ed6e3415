"""Kills a coding agent in a conversation's second task, which resumes the first one's saved session.

    python -m tests.published.coding_agents.resumed NAME agent|cli DIRECTORY

It prints the task's row as JSON.
"""

import json
import sys
import time
from pathlib import Path

from bridge.lifecycle.states import FINAL
from tests.published import isolation
from tests.published.coding_agents.catalog import AGENTS
from tests.published.coding_agents.kills import Point, Rig
from tests.published.coding_agents.models import Answer
from tests.published.coding_agents.task import STEPS

GREETING, REPLY = "Hello.", "Good morning."


class ResumingRig(Rig):
    """Greets the agent before and after a job."""

    _greeting, _remembered = "", 0

    def trial(self, point=None):
        [row] = super().trial(point)
        if self._greet(self._target, "last") != "completed" or self._remembered != len(STEPS) - 1:
            row["faults"].append(f"the next task fails, or remembers {self._remembered} results")
        return [row]

    def _greet(self, job, name):
        prompt, job.prompt, self._greeting = job.prompt, GREETING, name
        task = super()._send(job)
        while self._state(task) not in (*FINAL, "review"):
            time.sleep(0.05)
        job.prompt, self._greeting = prompt, ""
        return self._state(task)

    def _send(self, job):
        assert self._greet(job, "first") == "completed"
        return super()._send(job)

    def _request(self, method, old_method, params):
        if "message" in params:
            params["message"]["messageId"] += self._greeting
        return super()._request(method, old_method, params)

    def _reply(self, request, results):
        if self._greeting:
            self._remembered = len(results)
            return Answer(self._greeting, REPLY)
        assert REPLY in json.dumps(request)
        return super()._reply(request, results)


def main(name, victim, directory):
    agent = AGENTS[name]._replace(env={**AGENTS[name].env, "SESSIONS": "{tmp}"})
    command = agent.install()
    isolation.enter()
    with ResumingRig(agent, command, Path(directory), victim=victim, conversations=1) as rig:
        json.dump(rig.trial(Point("model", "status")), sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
