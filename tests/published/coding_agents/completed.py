"""Kills an agent that has completed its task, before the sidecar has read the result. Prints the rows as JSON.

python -m tests.published.coding_agents.completed AGENT DIRECTORY
"""

import json
import sys
from pathlib import Path

import psutil

from tests.published import isolation
from tests.published.coding_agents.catalog import AGENTS
from tests.published.coding_agents.kills import Point, Rig, _until


class LateRig(Rig):
    def _kill_at(self, point, task):
        marker = self._directory / "home" / "stop-before-result"
        marker.touch()
        [agent] = self._victims()
        has_stopped = _until(lambda: agent.status() == psutil.STATUS_STOPPED)
        marker.unlink()
        agent.kill()
        return has_stopped


def main(agent, directory):
    command = agent.install()
    isolation.enter()
    with LateRig(agent, command, directory, victim="agent", conversations=1) as rig:
        json.dump(rig.trial(Point("before", "result")), sys.stdout)


if __name__ == "__main__":
    main(AGENTS[sys.argv[1]], Path(sys.argv[2]))
