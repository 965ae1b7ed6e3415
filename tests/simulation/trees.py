"""Trees of tasks: the proxy's messages to children, their intake, and the cancel that follows a parent's end.

The rules of ``bridge.calls`` and of the outbox decide what is journalled, which ids a re-run's message gets, and
which children are canceled. Children are tasks of the same group, so every fault strikes them too. Requests are
repeated until they are answered, in place of connections that break.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from bridge.calls.identity.keys import CallRules, describe
from bridge.calls.services.children import OpenChildren, Parent, Progress, child_alias, parse_child_alias
from bridge.calls.stored.ledger import CallPhase
from bridge.entries import PushBody
from bridge.journal import TERMINAL, Draft, Kind
from bridge.jsontext import parse_stored, write
from bridge.lifecycle.push import DeliveryStatus, Outbox
from bridge.lifecycle.states import TRANSITIONS
from bridge.steps import actions as do
from bridge.steps import inputs as on
from bridge.steps.history import History
from bridge.steps.kinds.catalog import rules_of
from bridge.steps.machine import Machine
from bridge.steps.model import Outcome
from tests.simulation.agents import AgentHost, Running, Work
from tests.simulation.kernel import MS
from tests.unit.bridge.a2a.support.model_scripts import Script, Segment

if TYPE_CHECKING:
    from tests.simulation.hand import Hand
    from tests.simulation.sidecar import Sidecar
    from tests.simulation.world import World

Json = dict[str, Any]
ROOT = "t0"
BELOW = {ROOT: ("t0a", "t0b"), "t0a": ("t0aa", "t0ab")}
"""The roles of a role's children. A message's text is its role."""
STREAMED = ("t0a", "t0aa")
"""The other messages block, and name their tasks only at the end."""
SCRIPT = Script(
    (Segment(("s1", "s2"), {"p": (("t", "ab", {}),)}, None),), {"p": "name-p"}, ("p",), "TASK_STATE_COMPLETED"
)
REPEAT_MS, ARRIVAL_MS = 300, 30_000


class Tree:
    """The tasks below ``ROOT``, and the agents' and fronts' part in them.

    Args:
        world: its first task becomes the root.
        endless: the leaves work until they are canceled.
        group: the sidecars' name for their own group. The children are in "group", so with any other name the
            parents offer their slots instead of lending them, as in a cycle of groups.

    Attributes:
        roles: by task.
    """

    def __init__(self, world: World, *, endless: bool, group: str = "group") -> None:
        self.group = group
        self._world, self._kernel, self._endless = world, world.kernel, endless
        self.roles: dict[str, str] = {}
        self._tasks: dict[tuple[str, int], str] = {}  # by message id and generation
        self._awaited: dict[str, set[str]] = {}  # by run
        self._proxies: dict[Hand, Proxy] = {}
        self._add(ROOT, ROOT)

    def _add(self, task: str, role: str) -> None:
        work = self._world.works[task] = Work(self._world, task)
        work.scripts, work.deterministic, work.checkpoints = [SCRIPT], True, 0
        self.roles[task] = role

    @property
    def done(self) -> bool:
        """Whether every task that is known to exist has ended."""
        world = self._world
        return all(
            world.terminal_of(task) or not any(stored.entries for _, stored in world.journals(task))
            for task in self.roles
        )

    def proxy_of(self, hand: Hand) -> Proxy:
        """Returns an owner's proxy."""
        return self._proxies.setdefault(hand, Proxy(self, hand))

    # --- the agents -------------------------------------------------------------------------------------------

    def holds(self, agent: AgentHost, run: Running) -> bool:
        """Whether a run waits. After its first event it sends each child a message, with an id of its own."""
        task = next(name for name, work in self._world.works.items() if work is run.work)
        if not run.has_responded or task not in self.roles:
            return False
        children = BELOW.get(self.roles[task], ())
        if run.name not in self._awaited:
            self._awaited[run.name] = {*children}
            for role in children:
                delay_us = self._kernel.rng.randint(0, 50) * MS
                self._kernel.after(delay_us, agent, f"{agent.name} delegates", self._ask, agent, run, task, role)
        return bool(self._awaited[run.name]) or (self._endless and not children)

    def waits_for_child(self, run: Running) -> bool:
        """Whether a run lacks the answer of a child."""
        return bool(self._awaited.get(run.name))

    def _ask(self, agent: AgentHost, run: Running, task: str, role: str) -> None:
        if agent.runs.get(run.name) is not run or role not in self._awaited[run.name]:
            return
        car = next(each for each in self._world.sidecars if each.agent is agent)

        def answered() -> None:
            self._awaited[run.name].discard(role)
            agent.go_on(run)

        def arrives() -> None:
            if (hand := car.hands.get(task)) is not None and hand.owner:
                answer = partial(self._kernel.arrive, 150, agent, agent.life, f"{role} has answered", answered, ())
                self.proxy_of(hand).call(
                    run.name, role, f"{run.name}-{role}", partial(hand.adapter.with_slot, answer)
                )

        self._kernel.arrive(150, car, 0, f"{agent.name}>{car.name} message for {role}", arrives, ())
        self._kernel.after(REPEAT_MS * MS, agent, f"{agent.name} repeats", self._ask, agent, run, task, role)

    # --- the children's fronts --------------------------------------------------------------------------------

    def request(self, car: Sidecar, what: Callable[..., None], reply: Callable[..., None], *args: Any) -> None:
        """Sends a request to any front. The reply reaches only this life of the sender."""
        network, front, life = self._world.network, self._kernel.rng.choice(self._world.sidecars), car.life
        replies = partial(network.send, front, car, life, f"{front.name}>{car.name} {what.__name__}", reply)
        network.send(car, front, 0, f"{car.name}>{front.name} {what.__name__}", what, front, replies, *args)

    def message(
        self, car: Sidecar, reply: Callable[..., None], parent: Parent, message_id: str, role: str
    ) -> None:
        """Begins a message's task, or reports on the one that it has begun."""
        key = message_id, self._generation(car, message_id)
        if key not in self._tasks:
            self._tasks[key] = f"{role}.{len(self._tasks)}"
            self._add(self._tasks[key], role)
        task = self._tasks[key]
        entries, upto, _ = car.front.visible(task)
        if not car.nearest(task).entries:
            parent = parent._replace(depth=len(role) - len(ROOT))
            car.front.wanted[task] = self._world.dispatch_body(task) | {"parent": parent.stored()}
            car.stand(task, "accepted")
        elif kinds := [each.kind for each in entries[:upto] if each.kind in (Kind.EVENT, *TERMINAL)]:
            states = {Kind.EVENT: "working", Kind.REPLY: "failed"}
            reply(Progress(task, "C", states.get(kinds[-1], kinds[-1].value)))

    def cancel(self, car: Sidecar, reply: Callable[..., None], task: str) -> None:
        """Cancels a task, and replies once it has ended. There is no reply for one that this front cannot find."""
        parent, message_id = parse_child_alias(task) or (None, "")
        task = self._tasks.get((message_id, self._generation(car, message_id)), "") if parent else task
        entries, upto, _ = car.front.visible(task) if task else ((), 0, False)
        if not upto or (parent and not parent.began_task(parse_stored(entries[0].body))):
            return
        self._kernel.fired["child found by its alias"] += parent is not None
        if any(each.kind in TERMINAL for each in entries[:upto]):
            reply()
        else:
            car.front.take(Kind.CANCEL, task, {"reason": "parent"}, lambda _: None)

    def _generation(self, car: Sidecar, message_id: str) -> int:
        """A message that has expired without reaching an agent begins a new task when it is sent again."""
        generation = 0
        while task := self._tasks.get((message_id, generation)):
            entries, upto, _ = car.front.visible(task)
            if not any(each.kind is Kind.EXPIRED for each in entries[:upto]):
                break
            generation += 1
        return generation


@dataclass
class Calls:
    """The state of one run at one owner."""

    machine: Machine
    roles: dict[on.Request, str] = field(default_factory=dict)
    answers: dict[str, Callable[[], None]] = field(default_factory=dict)
    answered: set[str] = field(default_factory=set)


class Proxy:
    """One owner's recording proxy and outbox."""

    def __init__(self, tree: Tree, hand: Hand) -> None:
        self._tree, self._hand, self._kernel = tree, hand, hand.car.kernel
        self._runs: dict[str, Calls] = {}
        self._cancelling: set[str] | None = None

    def _is_active(self, run: str) -> bool:
        hand = self._hand
        is_current = hand.adapter is not None and hand.adapter.may_call(run)
        may_write = Kind.CALL in TRANSITIONS[hand.handoff.state] and hand.handoff.cancel is None
        return is_current and may_write and not hand.lost

    def _append(self, body: Json, then: Callable[[], None] | None = None) -> None:
        self._hand.write([Draft(Kind.CALL, write(body))], then)

    def _repeat(self, run: Callable[..., None], *args: Any) -> None:
        car = self._hand.car
        self._kernel.after(REPEAT_MS * MS, car, f"{car.name} {self._hand.task} repeats", run, *args)

    # --- messages ---------------------------------------------------------------------------------------------

    def call(self, run: str, role: str, message_id: str, answer: Callable[[], None]) -> None:
        """Answers a run's message from its recording, or journals and sends it."""
        hand = self._hand
        if not (self._is_active(run) and hand.settled):
            return
        calls = self._runs.get(run) or self._runs.setdefault(run, Calls(self._machine()))
        if role in calls.answers:  # the agent has repeated a call that is being answered
            return
        message = {"messageId": message_id, "parts": [{"text": role}]}
        body = write({"jsonrpc": "2.0", "id": message_id, "method": "SendMessage", "params": {"message": message}})
        call = describe("group", "POST", "/", {"content-type": "application/json"}, body, rules=CallRules())
        request = on.Request(rules_of(call).describe(call))
        calls.answers[role], calls.roles[request] = answer, role
        self._feed(run, on.Requested(request))

    def _machine(self) -> Machine:
        history = History(self._hand.handoff.attempts)
        for entry in self._hand.log:
            if entry.kind is Kind.CALL:
                history.apply(entry.seq, entry.kind, parse_stored(entry.body))
        return Machine(self._hand.task, history)

    def _feed(self, run: str, event: on.Input) -> None:
        """Drives the step machine. A child is always found again, so nothing is held."""
        hand, calls, now_ms = self._hand, self._runs[run], self._kernel.now // MS
        facts = on.Facts(now_ms, now_ms, len(hand.log) + 1, on.Policy("send"))
        for action in calls.machine.advance(event, facts) if self._is_active(run) else ():
            match action:
                case do.Load(request):
                    self._feed(run, on.Loaded(request))
                case do.Replay(request, entry):
                    self._kernel.fired["child's answer replayed"] += 1
                    self._append(entry, calls.answers[calls.roles[request]])
                    self._feed(run, on.Delivered(request))
                case do.Prepare(request):
                    self._kernel.fired["child reattached"] += request.earlier is not None
                    if not (outbox := hand.handoff.push or Outbox()).has_children:
                        hand.write([outbox.draft(len(hand.log) + 1, PushBody(children=True))])
                    self._feed(run, on.Prepared(request, is_attached=True))
                case do.Send(request, intent):
                    parent, sent_id = Parent(hand.task, intent["call"]), intent["message_ids"][0]
                    intent["child"] = {"group": "group", "address": child_alias(parent, sent_id)}
                    self._append(intent, partial(self._send, run, calls.roles[request], parent, sent_id))
                case do.Record(request, entry):
                    self._append(entry, calls.answers[calls.roles[request]])
                case do.SetTimer(at_ms):
                    name = f"{hand.car.name} {hand.task} orders its steps"
                    self._kernel.after((at_ms - now_ms) * MS, hand.car, name, self._feed, run, on.Timer())

    def _send(self, run: str, role: str, parent: Parent, message_id: str) -> None:
        if self._is_active(run) and role not in self._runs[run].answered:
            if self._hand.fresh():
                note = partial(self._note, run, role, parent.call)
                self._tree.request(self._hand.car, self._tree.message, note, parent, message_id, role)
            self._repeat(self._send, run, role, parent, message_id)

    def _note(self, run: str, role: str, call: int, progress: Progress) -> None:
        calls = self._runs[run]
        if not self._is_active(run) or role in calls.answered:
            return
        known = [each["task"] for each in self._hand.handoff.calls.child_tasks()]
        if progress.has_ended or (role in STREAMED and progress.task not in known):
            self._append({"phase": CallPhase.CHILD, "call": call, **progress._asdict()})
        if progress.has_ended:
            calls.answered.add(role)
            request = next(each for each, its_role in calls.roles.items() if its_role == role)
            self._feed(run, on.Finished(request, Outcome.ANSWERED, {"status": 200, "text": ""}))

    # --- the outbox -------------------------------------------------------------------------------------------

    def tick(self) -> None:
        """Cancels the children if that is due, and then records that nothing is pending."""
        hand, outbox = self._hand, self._hand.handoff.push
        if outbox is None or outbox.standing is not DeliveryStatus.PENDING or not hand.settled or hand.lost:
            return
        if outbox.cancels_children and self._cancelling is None:
            self._kernel.fired["children canceled by a later owner"] += hand.log[-1].kind is Kind.CLAIMED
            children = OpenChildren()
            for entry in hand.log:
                if entry.kind is Kind.CALL:
                    children.apply(parse_stored(entry.body))
            self._cancelling = {task or alias for alias, task in children.to_cancel()}
            for child in sorted(self._cancelling):
                self._cancel(child, self._kernel.now + ARRIVAL_MS * MS)
        if not self._cancelling:
            hand.write([outbox.draft(len(hand.log) + 1, PushBody(children=False) if outbox.is_pending else {})])

    def _cancel(self, child: str, until_us: int) -> None:
        assert self._cancelling is not None
        if self._kernel.now > until_us:
            self._cancelling.discard(child)
        if child in self._cancelling and not self._hand.lost:
            self._tree.request(self._hand.car, self._tree.cancel, partial(self._cancelling.discard, child), child)
            self._repeat(self._cancel, child, until_us)
