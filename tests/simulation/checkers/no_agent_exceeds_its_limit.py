"""A sidecar begins no turn while its agent has as many in progress as ``--max-running`` allows."""

from __future__ import annotations

from typing import TYPE_CHECKING

from bridge.lifecycle.states import State
from tests.simulation.checkers.promise import Checker

if TYPE_CHECKING:
    from tests.simulation.hand import Hand
    from tests.simulation.world import World


class NoAgentExceedsItsLimit(Checker):
    """Counts, at the agent, the turns that an owner has begun and not given up, except parents that wait."""

    name = "no agent exceeds its limit"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._owners: list[Hand] = []

    def requests(self, hand: Hand, what: str) -> None:
        limit = self.world.options.running_max
        if not limit or what not in ("begin", "follow up"):
            return
        self._owners = [each for each in self._owners if each is not hand and not each.lost]
        at_work = [each.task for each in self._owners if each.car is hand.car and _is_at_work(each)]
        if len(at_work) >= limit:
            raise self.broken(f"{hand.car.agent.name} is sent {hand.task} while it runs {at_work}")
        self._owners.append(hand)


def _is_at_work(hand: Hand) -> bool:
    run = hand.adapter and hand.car.agent.runs.get(hand.adapter.relay.agent_task)
    is_busy = bool(run and not (run.model.state.waiting or run.model.state.ended))
    tree = hand.car.world.tree
    return is_busy and not (tree and tree.waits_for_child(run)) and hand.handoff.state is State.RUNNING
