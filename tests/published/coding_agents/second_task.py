"""Runs the job as a conversation's second task: once for a recording, and once for each real kill.

    python -m tests.published.coding_agents.second_task NAME DIRECTORY

It prints the costs and the recording as JSON.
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
from tests.published.coding_agents.resumed import GREETING, REPLY

POINTS = (Point("inside", "push"), Point("model", "answer"))


class GreetingRig(Rig):
    """Greets the agent before its only job. An agent that has sessions resumes the greeting's."""

    _is_greeting = False

    def recording(self, task, image):
        """Also writes the files that the agent had before its first task."""
        self._agent.prepare(image, self._model.url)
        (image / "work" / "repository").mkdir(parents=True)
        recording = self._served.recording(task)
        # It writes in its home directory, and the model names the workspace.
        options = [*recording.options, "--allow", "/", "--allow", self._workspace]
        return recording._replace(options=options, key=str(self._directory / "key"))

    def has_forgotten(self, task):
        return "forgotten" in self._served.handoff(task).bound

    def _send(self, job):
        prompt, job.prompt, self._is_greeting = job.prompt, GREETING, True
        first = super()._send(job)
        while self._state(first) not in (*FINAL, "review", "suspended"):
            time.sleep(0.05)
        assert self._state(first) == self._agent.ends_in
        job.prompt, self._is_greeting = prompt, False
        return super()._send(job)

    def _request(self, method, old_method, params):
        if self._is_greeting:
            params["message"]["messageId"] += "-greeting"
        return super()._request(method, old_method, params)

    def _reply(self, request, results):
        if self._is_greeting:
            return Answer("greeting", self._agent.last_words.format(text=REPLY))
        return super()._reply(request, results)

    def _end(self, task):
        """Leaves a task that waits for its client as it is."""


def main(name, parent):
    agent = AGENTS[name]._replace(env={**AGENTS[name].env, "SESSIONS": "memory"})
    command, directory, faults = agent.install(), Path(parent), []
    isolation.enter()

    def new_rig(place):
        (directory / place).mkdir()
        return GreetingRig(agent, command, directory / place, victim="agent", conversations=1)

    with new_rig("inside") as rig:
        [clean] = rig.trial()
        assert not clean["faults"], clean
        recording = rig.recording(clean["task"], directory / "image")
    for point in POINTS:
        with new_rig(point.step) as rig:
            [row] = rig.trial(point)
            faults += [
                f"{point}: {each}" for each in row["faults"] + ["forgotten"] * rig.has_forgotten(row["task"])
            ]
    json.dump({"kills": len(POINTS), "faults": faults, "recording": recording._asdict()}, sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
