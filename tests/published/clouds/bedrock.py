"""Runs Strands for TypeScript with its default model alone, and then with kills. Prints their costs as JSON.

python -m tests.published.clouds.bedrock DIRECTORY
"""

import json
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from tests.providers.converse import frame
from tests.published import isolation
from tests.published.agents.catalog import AGENTS
from tests.published.agents.kills import Rig, costs
from tests.published.agents.world import Till
from tests.published.coding_agents.providers import certify
from tests.published.servers import Server, Shop

NAME, HOSTS = "strands_js", ("bedrock-runtime.us-west-2.amazonaws.com",)
ENV = {
    "AWS_REGION": "us-west-2", "AWS_ACCESS_KEY_ID": "FAKE", "AWS_SECRET_ACCESS_KEY": "fake",
    "AWS_EC2_METADATA_DISABLED": "true",
}  # fmt: skip


class Converse(Shop):
    def do_POST(self):
        request = json.loads(self.body())
        answer = self.server.reply(
            request | {"tools": [e["toolSpec"] for e in request["toolConfig"]["tools"]]}, []
        )
        frames, delta = [frame("messageStart", role="assistant")], {"text": answer.text}
        if answer.tool:
            start = {"toolUse": {"toolUseId": answer.id, "name": answer.tool}}
            frames.append(frame("contentBlockStart", contentBlockIndex=0, start=start))
            delta = {"toolUse": {"input": json.dumps(answer.arguments)}}
        frames += [
            frame("contentBlockDelta", contentBlockIndex=0, delta=delta),
            frame("contentBlockStop", contentBlockIndex=0),
            frame("messageStop", stopReason="tool_use" if answer.tool else "end_turn"),
            frame("metadata", usage={"inputTokens": 1, "outputTokens": 1, "totalTokens": 2}),
        ]
        self.answer(200, b"".join(frames))


def main(directory):
    AGENTS[NAME] = AGENTS[NAME]._replace(program="strands_bedrock_agent.mjs")
    node, _ = AGENTS[NAME].install(NAME)
    isolation.enter()
    isolation.resolve(HOSTS)
    with Server(Converse) as model, Server(Till) as shop, ExitStack() as stack:
        model.env = certify(directory, HOSTS) | ENV
        words = [
            Path(__file__).with_name("http2_front.mjs"),
            directory / "server.pem",
            isolation.ADDRESS,
            model.url,
        ]
        front = stack.enter_context(subprocess.Popen([node, *words], stdout=subprocess.PIPE))
        stack.callback(front.kill)
        assert front.stdout.readline()
        with (rig := Rig(NAME, directory / "alone", model, shop, sidecar=False)).served:
            alone = rig.converse()
        assert "answer 2" in alone.turns[-1][1], alone
        with (rig := Rig(NAME, directory / "inside", model, shop, sidecar=True)).served:
            clean = rig.converse()
            found = [
                costs(each, alone, clean) for each in (clean, *map(rig.converse, range(1, len(alone.steps) + 1)))
            ]
            verdict = rig.served.protection(clean.tasks[0])["verdict"]
        tested = rig.served.test_kills(clean.tasks[0], "--kills", 1)
    outcome = {"costs": found, "kills": rig.kills, "verdict": verdict}
    json.dump(outcome | {"test_kill": tested.returncode and tested.stdout + tested.stderr}, sys.stdout)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
