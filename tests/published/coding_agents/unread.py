"""Kills Codex after its push, when its model's orders are hard to read. Prints the row as JSON.

python -m tests.published.coding_agents.unread CASE DIRECTORY
"""

import json
import sys
from pathlib import Path

from tests.published import isolation
from tests.published.coding_agents.defaults import DEFAULTS
from tests.published.coding_agents.kills import Point, Rig
from tests.published.coding_agents.task import Job

SCRIPTS = {
    "loop": "for (const cmd of ['git push origin main']) text(await tools.exec_command({cmd}));",
    "computed": "const to = 'origin'; text(await tools.exec_command({cmd: `git push ${to} main`}));",
}


def main(case, directory):
    class Scripted(Job):
        def answer(self, agent, results):
            answer = super().answer(agent, results)
            return answer._replace(arguments=SCRIPTS[case]) if self.paid[-1] == "push" else answer

    agent = DEFAULTS["codex-key"]
    command = agent.install()
    isolation.enter()
    if case == "websocket":
        agent.env["DHP_SIDECAR_RECORD_EXCEPT"] = "api.openai.com"
    with Rig(agent, command, directory, victim="agent", conversations=1) as rig:
        rig.job_type = Scripted if case in SCRIPTS else Job
        json.dump(rig.trial(Point("model", "status"))[0], sys.stdout)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
