"""A conversation of the official client with an agent in ``agents/``, and the checks of its turns."""

import json
import re
import secrets

from sidecar.testing.processes import wait_for
from sidecar.testing.recording import from_sdk
from sidecar.testing.stage import message

TURN_S = 60
# Without --workspace, each re-run of a task that has started a program warns about files.
USUAL_NOTICES = {"restored", "unprotected-files"}


class Conversation:
    """Each turn is a task in one context, and places an order.

    Attributes:
        turns: the client's one stream of each, by order.
    """

    def __init__(self, world, url, name="order"):
        self._world, self._url = world, url
        self._context, self.turns = f"{name}-{secrets.token_hex(4)}", {}

    def send(self):
        """Begins the next turn."""
        self.order = f"{self._context}-{len(self.turns) + 1}"
        self.seen = self.turns[self.order] = from_sdk(self._url, message(self.order, contextId=self._context))

    async def send_until(self, step):
        """Begins the next turn, and returns when the world holds back the answer to one of its steps."""
        self.send()
        self._world.hold(step, self.order)
        await wait_for(lambda: self.seen.done or self._world.answers[step, self.order], TURN_S, self.order)
        assert not self.seen.done, (self.seen, self.seen.said)

    async def take_turn(self):
        self.send()
        await self.seen.ended(TURN_S)

    def notices(self):
        """The sidecar's notices that the client has got, apart from the usual ones."""
        events = [frame.event for seen in self.turns.values() for frame in seen.frames]
        return set(re.findall(r"durable-handoff:v1/([\w-]+)", json.dumps(events))) - USUAL_NOTICES

    def cost(self):
        """Checks that each stream was whole and the model saw all earlier turns. Returns repeats and notices."""
        world, history, repeats = self._world, [], []
        for order, seen in self.turns.items():
            assert seen.completed, (order, seen, seen.said)
            plan, receipt, summary = world.last_answers(order, "plan", "payment", "summary")
            assert (seen.text, seen.replaced) == (plan + receipt + summary, 0), order
            assert world.prompts[order] == [*history, plan], order
            history += [plan, summary]
            repeats += [f"{count} of {step}" for step, count in world.counts(order).items() if count != 1]
        return repeats + sorted(self.notices())
