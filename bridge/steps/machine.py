"""Decides, for every step of one run, whether to replay it, send it, hold it for a review or refuse it.

1. Every outcome that an earlier run went on from is replayed, failures and hang-ups too.
2. Outcomes are released in their recorded order. If an earlier step is not asked for in time, the run goes on.
3. No effect is sent while the run is behind its journal: while an earlier effect is unused, or a question unasked.
4. No turn ends while one of its effects is unused.
5. No step is sent with an id in whose place a replayed effect had another; see ``replaced_ids``.
6. No new read is sent to the target of an unused effect; see ``warm_up``.

Time only decides when to stop waiting, and then the result is a review, never another effect. ``TABLE`` has a row
for each event that a request can meet in each phase.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from math import inf
from typing import Any, Final

from bridge.calls.identity.keys import Effect
from bridge.calls.stored.bodies import Intent
from bridge.calls.stored.ledger import DIVERGED, SESSION_LOST, UNKNOWN_EFFECT, CallPhase, step_of
from bridge.jsontext import Json
from bridge.step_kinds import StepKind
from bridge.steps import actions as do
from bridge.steps import inputs as on
from bridge.steps import warm_up
from bridge.steps.history import History
from bridge.steps.inputs import Facts, Phase, Request
from bridge.steps.model import Delivery, Ending, Outcome, Step
from bridge.steps.records import Recording
from bridge.steps.sessions import UNKNOWN

ORDER_WAIT_MS: Final = 1_000
"""How long an outcome waits for an earlier step that is overdue."""
EFFECT_WAIT_MS: Final = 4_000
"""How long an effect or the end of a turn waits for that, before the run counts as diverged."""
EFFECT_WAIT_MAX_MS: Final = 30_000
"""How long they wait for a step that is not due yet, because its branch of the agent took longer before."""
STALL_SLACK_MS: Final = 2_000
SPACING_MS: Final = 50
"""The largest pause between the outcomes of parallel steps, so that the agent can tell which was first."""
SKIPPED_SHOWN: Final = 5
REPLACED_ID: Final = "it has an id of this run, such as the task's, and a replayed effect was made with another id"

TURN_END: Final = Step("", "the end of the turn", Effect.NONE, "", "")

Actions = Iterator[do.Action]


class Machine:
    """The steps of one run.

    Args:
        task: the journal's id.
        history: the run's recordings. The machine changes them.
    """

    def __init__(self, task: str, history: History) -> None:
        self.history, self._task = history, task
        self._waiting: list[Request] = []  # the requests whose phase ends by an event of another, or by the timer
        self._replaying: list[Request] = []
        own = (each for each in history.unused.values() if each.run == history.run)
        # By recording, the members of the ``followed`` entry that is due if the run goes on.
        self._failures: dict[Recording, Json] = {each: {} for each in own if each.has_failure}
        self._began_ms: int | None = None  # when the turn asked for its first step
        self._progress_ms = 0
        self._released: Recording | None = None
        self._holds: list[Request] = []  # the requests that are held, or about to be
        self._has_sent = self._has_redone = False
        unseen = (each for each in history.unused.values() if not (each.is_followed or each.replaced))
        self._unseen_at = max(
            (each.outcome_at or inf for each in unseen if each.is_late or each.in_flight), default=0
        )

    @property
    def has_failures(self) -> bool:
        """Whether the run has failures that it has not gone on from."""
        return bool(self._failures)

    @property
    def heeds_output(self) -> bool:
        """Whether ``Output`` could change anything now. If not, the driver need not report it."""
        return self.has_failures or bool(self._waiting)

    @property
    def _has_held(self) -> bool:
        return any(request.phase is Phase.DONE for request in self._holds)

    def progress(self, facts: Facts, answers: int | None) -> do.Progress:
        """Returns how far the run has come, if it has been given this many of the client's answers."""
        history, asked, given = self.history, self.history.last_asked, self._released
        streams = (each for each in self._waiting if each.phase is Phase.STALLING and _taken(each).saw_stream)
        held = (self._order(each) for each in self._waiting if each.phase is Phase.WAITING)
        due_at = min([history.due_at(answers, from_turn=facts.from_turn), *held])
        return do.Progress(
            asked_at=history.asked_at(from_turn=facts.from_turn),
            asked_ms=asked.asked_ms if asked else 0,
            given_ms=given.ended_ms if given else 0,
            given_target=given.target if given else "",
            due_at=0 if self._replaying or any(streams) else due_at,
            unseen_at=self._unseen_at,
            has_sent=self._has_sent,
            has_redone=self._has_redone,
        )

    def advance(self, event: on.Input, facts: Facts) -> list[do.Action]:
        """Takes an event, and returns the actions to carry out in order.

        Raises:
            KeyError: the event cannot happen in its request's phase.
        """
        phase = event.request.phase if isinstance(event, on.RequestInput) else None
        return [*TABLE[phase, type(event)](self, event, facts), *self._release(facts)]

    # --- rule 1: the outcomes that the run goes on from -------------------------------------------------------

    def _went_on(self, failures: Iterable[Recording]) -> Actions:
        """Journals that the run has gone on from some of its failures."""
        for recording in [*failures]:
            members = self._failures.pop(recording, None)
            if members is not None and not (recording.replaced or recording.is_followed):
                recording.note_followed(members)
                yield do.Append({"phase": CallPhase.FOLLOWED, "call": recording.call, **members})

    def _on_output(self, _: on.Output, __: Facts) -> Actions:
        """Output may be older than a hang-up, which may be a death."""
        return self._went_on(each for each, members in self._failures.items() if "waited_ms" not in members)

    def _on_requested(self, event: on.Requested, facts: Facts) -> Actions:
        request = event.request
        self._began_ms = facts.now_ms if self._began_ms is None else self._began_ms
        self._wait(request, Phase.WAITING, facts)
        self._take(request, facts)
        retried = [] if request.earlier is None else [request.earlier]
        for each in retried if request.step.is_retry else ():  # a library hides its earlier try from the agent
            self._failures.pop(each, None)
        if event.is_awaited:
            yield from self._settle_abandoned(request.step)
        yield from self._went_on(self._failures if event.is_awaited else retried)

    def _on_escalating(self, event: on.Escalating, facts: Facts) -> Actions:
        event.request.escalates = event.recording
        self._wait(event.request, Phase.WAITING, facts)
        return iter(())

    def _settle_abandoned(self, step: Step) -> Actions:
        """The agent has gone on without an effect that was kept waiting. Only a retry makes up for that."""
        for request in [each for each in self._waiting if each.hold]:
            request.until_ms = 0
            if request.step.masked_key == step.masked_key:
                self._close(request)
                yield do.Close(request)

    def _take(self, request: Request, facts: Facts) -> None:
        step = request.step
        if (earlier := self.history.take(step)) is not None:
            request.earlier, self._progress_ms = earlier, facts.now_ms
            self.history.inherit(earlier, step.session, step.own_key, step.message_ids)
            if earlier.run != self.history.run:
                request.replaced_ids = self.history.replaced_ids.in_match(step, earlier)
                self.history.replaced_ids.note(request.replaced_ids, earlier)

    # --- waiting ----------------------------------------------------------------------------------------------

    def _wait(self, request: Request, phase: Phase, facts: Facts) -> None:
        request.phase, request.asked_ms = phase, facts.now_ms
        self._waiting.append(request)

    def _release(self, facts: Facts) -> Actions:
        """Decides the requests that need not wait any longer, and sets the timer for the others."""
        deadlines: list[int] = []
        for request in self._waiting:
            if request.phase is Phase.WAITING and request.earlier is None and request.escalates is None:
                self._take(request, facts)
        first = min(map(self._order, self._replaying), default=inf)  # of the outcomes that are yet to be given
        for request in sorted(self._waiting, key=self._order):
            if (deadline := self._deadline(request, first, facts)) > facts.now_ms:
                deadlines.append(deadline)
            else:
                self._waiting.remove(request)
                yield from self._decide(request, facts)
            if request.phase in (Phase.WAITING, Phase.LOADING):
                first = min(first, self._order(request))
        if deadlines:
            yield do.SetTimer(min(deadlines))

    def _order(self, request: Request) -> float:
        """Returns the position of a request's outcome in an earlier run. One without any comes last."""
        earlier = request.earlier
        return earlier.outcome_at or inf if earlier is not None and earlier.run != self.history.run else inf

    def _deadline(self, request: Request, first: float, facts: Facts) -> int:
        if request.phase is Phase.STALLING:
            return request.until_ms
        if facts.is_halting:
            return 0
        if request.hold:
            return request.until_ms
        if request.phase is Phase.ENDING and any(each.phase is not Phase.DONE for each in self._holds):
            return facts.now_ms + EFFECT_WAIT_MS
        if request.phase is Phase.ENDING:
            unused = self._left_unused(request, facts)
            return self._effect_deadline(request, unused, facts) if unused else 0
        if (deadline := self._order_deadline(request, first, facts)) > facts.now_ms or not self._diverges(
            request, facts
        ):
            return deadline
        if self._has_held:  # so that one review asks about both
            return 0
        return self._effect_deadline(request, self.history.unused_effects(from_turn=facts.from_turn), facts)

    def _due_ms(self, recording: Recording) -> int:
        """Returns when the run asks for a step at the latest, if it is no slower than the run that it repeats."""
        return (self._began_ms or 0) + recording.offset_ms

    def _order_deadline(self, request: Request, first: float, facts: Facts) -> int:
        """Rule 2. A request waits little longer than it took before, so that its client does not time out."""
        history, earlier, order = self.history, request.earlier, self._order(request)
        if earlier is None or earlier.run == history.run or earlier.stalls or earlier.resolved:
            return 0
        if earlier.kind is StepKind.COMMAND and not earlier.answer_at and self._ran_in_background(earlier):
            return 0
        limit = request.asked_ms + max(0, (earlier.ended_ms or history.last_ms) - earlier.asked_ms) + ORDER_WAIT_MS
        if first < order:
            return limit + ORDER_WAIT_MS
        if (due := history.next_due(order)) is not None:
            is_parallel = max(earlier.call, earlier.encloses) < due.call
            expected = max(self._progress_ms, self._due_ms(due) if is_parallel else 0)
            if (deadline := min(limit, expected + ORDER_WAIT_MS)) > facts.now_ms:
                return deadline
            history.pass_over(order if order < inf else 0)
        last = self._released
        if last is None or not earlier.call < last.outcome_at < order:
            return 0
        return self._progress_ms + min(SPACING_MS, (earlier.ended_ms or history.last_ms) - last.ended_ms)

    def _ran_in_background(self, command: Recording) -> bool:
        """Whether the agent has asked its model since a command began. That call may have its first output."""
        later = (each for each in self.history.unused.values() if each.call > command.call and not each.parent)
        return any(each.kind is StepKind.MODEL for each in later)

    def _effect_deadline(self, request: Request, unused: list[Recording], facts: Facts) -> int:
        """Rules 3 and 4: parallel branches of the agent get time to use their recordings."""
        policy, since = facts.policy.on_divergence, max(request.asked_ms, self._progress_ms)
        if policy != "review":
            return request.asked_ms + (ORDER_WAIT_MS if policy == "send" else EFFECT_WAIT_MS)
        due = min((self._due_ms(each) for each in unused if not each.missed), default=0)
        return max(since, min(due, since + EFFECT_WAIT_MAX_MS)) + EFFECT_WAIT_MS

    def _on_timer(self, _: on.Input, __: Facts) -> Actions:
        return iter(())

    def _on_abandoned(self, event: on.HungUp, facts: Facts) -> Actions:
        """The agent hangs up before its request is decided, or during its replay."""
        request, earlier, history = event.request, event.request.earlier, self.history
        if (
            request.phase is Phase.WAITING
            and facts.policy.on_divergence == "review"
            and self._diverges(request, facts)
        ):
            # It must not go on as if its target had failed. But it may have died, or may try again.
            request.hold, request.until_ms = DIVERGED, facts.now_ms + EFFECT_WAIT_MS
            self._holds.append(request)
            return
        if earlier is None or not self._was_left_before(earlier):
            if earlier is not None and not earlier.effect.guarded:
                earlier.is_waived = True  # a retry may take it, but nothing waits for one
            yield from self._on_dropped(event, facts)
        else:  # as on the loser of a race: the agent has made the effect again
            if request.phase is Phase.WAITING:
                yield do.Append(self._replayed(request) | {"failure": True})
            self._close(request)
            earlier.saw_failure, self._failures[earlier] = False, {"waited_ms": facts.now_ms - request.asked_ms}
            history.note_failed_again(earlier)
        yield do.Close(request)

    def _was_left_before(self, earlier: Recording) -> bool:
        """Whether an earlier run did not get this effect's answer either, and no review is due for it."""
        history = self.history
        lacked_answer = earlier.is_late or earlier.outcome is not Outcome.ANSWERED
        is_settled = history.may_replay(earlier) or not history.needs_review(earlier)
        return earlier.run != history.run and earlier.effect.guarded and lacked_answer and is_settled

    def _on_dropped(self, event: on.RequestInput, _: Facts) -> Actions:
        """Leaves the request's recording to a retry."""
        request = event.request
        self._close(request)
        if request.earlier is not None:
            self.history.put_back(request.earlier)
        return iter(())

    def _close(self, request: Request) -> None:
        request.phase = Phase.DONE
        for requests in (self._waiting, self._replaying, self._holds):
            if request in requests:
                requests.remove(request)

    def _decide(self, request: Request, facts: Facts) -> Actions:
        history, earlier = self.history, request.earlier
        if request.phase is Phase.ENDING:
            yield self._end_turn(request, facts)
        elif request.phase is Phase.STALLING:
            yield from self._stop_stalling(request, facts)
        elif earlier is not None and history.may_replay(earlier):
            request.phase = Phase.LOADING
            self._replaying.append(request)
            yield do.Load(request, earlier, history.replays_failure(earlier))
        else:
            yield from self._prepare(request, facts)

    # --- replaying --------------------------------------------------------------------------------------------

    def _replayed(self, request: Request) -> Json:
        step, call = request.step, _taken(request).call
        entry: Json = {"phase": CallPhase.REPLAYED, "call": call, "run": self.history.run, "label": step.label}
        own_key = step.own_key if step.effect else ""
        entry |= {"parent": step.parent} if step.parent else {}
        entry |= {"varying": request.replaced_ids} if request.replaced_ids else {}
        return entry | {"session": step.session, "message_ids": step.message_ids, "own_key": own_key}

    def _on_loaded(self, event: on.Loaded, facts: Facts) -> Actions:
        request, history = event.request, self.history
        step, earlier, entry = request.step, _taken(request), self._replayed(request) | event.members
        if not history.replays_failure(earlier):
            request.phase, earlier.delivery = Phase.REPLAYING, Delivery.WAITING
            yield do.Replay(request, entry | ({"awaits_delivery": True} if step.effect else {}))
        elif earlier.waited_ms is None or not (earlier.stalls or earlier.ends is Ending.OPEN):
            request.phase = Phase.REPLAYING
            yield do.Replay(request, entry | {"failure": True})
        else:
            self._close(request)
            self._wait(request, Phase.STALLING, facts)
            # The agent's time limit may have covered the steps before this one, which are much quicker now.
            due_ms = min(self._due_ms(earlier), facts.now_ms + EFFECT_WAIT_MAX_MS)
            request.until_ms = max(facts.now_ms, due_ms) + earlier.waited_ms + STALL_SLACK_MS
            yield do.Stall(request, entry | {"failure": True})

    def _on_replayed(self, event: on.Delivered, facts: Facts) -> Actions:
        request, history, earlier = event.request, self.history, _taken(event.request)
        self._close(request)
        self._released, self._progress_ms = earlier, facts.now_ms
        if history.replays_failure(earlier):
            history.note_failed_again(earlier)
            return
        history.use_up_inside(earlier)
        if request.step.effect:
            yield do.Append({"phase": CallPhase.DELIVERED, "call": earlier.call})
        if event.is_success:
            history.note_delivered(earlier)

    def _on_stalled(self, event: on.HungUp, facts: Facts) -> Actions:
        self._close(event.request)
        self._progress_ms = facts.now_ms
        self.history.note_failed_again(_taken(event.request))
        yield do.Close(event.request)

    def _stop_stalling(self, request: Request, facts: Facts) -> Actions:
        """The agent is more patient than before. It gets the late answer, or else the step counts as cut off."""
        earlier = _taken(request)
        if earlier.saw_stream:
            yield from self._on_stalled(on.HungUp(request), facts)
        else:
            earlier.is_followed, request.phase = False, Phase.WAITING
            yield from self._decide(request, facts)

    def _on_unusable(self, event: on.Unusable, facts: Facts) -> Actions:
        request, earlier = event.request, _taken(event.request)
        earlier.in_flight = request.phase is Phase.REPLAYING
        earlier.is_followed = False
        if earlier.outcome is Outcome.ANSWERED:
            earlier.outcome = Outcome.UNKNOWN
        self._close(request)
        self._wait(request, Phase.WAITING, facts)
        return iter(())

    # --- rule 3: sending --------------------------------------------------------------------------------------

    def _diverges(self, request: Request, facts: Facts) -> bool:
        """Whether sending a request could add an effect to those of a run that took another path."""
        history, step, earlier = self.history, request.step, request.earlier
        if facts.policy.sends and (self._has_replaced_id(request) or self._reads_too_early(request, facts)):
            return True
        if not (step.effect.guarded and facts.policy.sends):
            return False
        if self._objection(request, facts):
            return True
        if earlier is None and history.is_allowed(step.target):
            # The operator has accepted the stopped run's path. The effects that it made on the way still count.
            unused = history.unused_effects(from_turn=facts.from_turn)
            return history.diverges(step) or any(each.has_operation_of(step) for each in unused)
        if earlier is None:
            is_escalation = request.escalates is not None
            return history.diverges(step) or is_behind(history, step, facts, is_escalation=is_escalation)
        # A try whose outcome the agent never got can only be completed, and nothing has depended on it.
        is_open = (earlier.outcome is Outcome.UNKNOWN or earlier.resolved) and not (
            earlier.saw_failure or earlier.held_for == DIVERGED
        )
        return not (is_open or self._is_decided(request)) and is_behind(history, step, facts)

    def _objection(self, request: Request, facts: Facts) -> str:
        is_exempt = self._is_decided(request) or self.history.is_allowed() or not request.step.effect.guarded
        request.objection = request.objection or facts.objection
        return "" if is_exempt else request.objection

    def _is_decided(self, request: Request) -> bool:
        history, earlier = self.history, request.earlier
        return earlier is not None and (history.may_replay(earlier) or history.needs_review(earlier))

    def _reads_too_early(self, request: Request, facts: Facts) -> bool:
        history, step = self.history, request.step
        if request.earlier or history.is_allowed() or not warm_up.is_new_read(step, history.unused.values()):
            return False
        unused = history.unused_effects(from_turn=facts.from_turn)
        return warm_up.sees_effects(step, {each.target for each in unused if each.run != history.run})

    def _has_replaced_id(self, request: Request) -> bool:
        is_exempt = self._is_decided(request) or self.history.is_allowed()
        return not is_exempt and self.history.replaced_ids.forbid(request.step, request.earlier)

    def _prepare(self, request: Request, facts: Facts) -> Actions:
        history, step, earlier = self.history, request.step, request.earlier
        request.phase = Phase.PREPARING
        if not step.is_optional:
            is_again = earlier is not None or history.due_at(None, from_turn=facts.from_turn) < inf
            self._has_sent, self._has_redone = True, self._has_redone or is_again
        if request.hold or self._diverges(request, facts):
            is_fixed = facts.policy.on_divergence == "review" or history.repeats_original(step)
            if not (is_fixed or history.is_overruled):
                history.is_overruled = True
                yield do.Append({"phase": CallPhase.OVERRULED, "call": 0})
            request.hold = DIVERGED if is_fixed or facts.policy.on_divergence == "refuse" else ""
        elif (earlier is not None and history.needs_review(earlier)) or self._key_is_forgotten(request, facts):
            request.hold = UNKNOWN_EFFECT
        if (old := history.old_session(step)) is not None and old.id == UNKNOWN and not step.is_optional:
            request.hold = request.hold or SESSION_LOST
        is_new = earlier is None and (request.escalates is None or request.hold)
        is_warm_up = warm_up.describes_server(step) and warm_up.is_new_read(step, history.unused.values())
        is_new = is_new and not is_warm_up  # it takes no other read's place
        near = history.near(step) if is_new else [earlier] if earlier and request.hold == DIVERGED else []
        may_send = not (request.hold or self._refusal(request, None, facts))
        yield do.Prepare(request, near, may_send, earlier if may_send and _may_have_begun(request) else None)

    def _key_is_forgotten(self, request: Request, facts: Facts) -> bool:
        step = request.step
        if not step.effect.guarded or step.reattaches:
            return False
        key = self.history.idempotency_key(self._task, facts.position, step.own_key, request.earlier)
        return self.history.key_is_forgotten(key, facts.wall_ms)

    def _on_suspected(self, event: on.Suspected, _: Facts) -> Actions:
        request, history = event.request, self.history
        request.phase, request.hold = Phase.PREPARING, DIVERGED
        earlier = history.find(request.step)
        yield do.Prepare(request, [earlier] if earlier else history.near(request.step), may_send=False)

    def _on_prepared(self, event: on.Prepared, facts: Facts) -> Actions:
        request, history, miss = event.request, self.history, event.miss
        step, earlier = request.step, request.earlier
        if miss is not None:
            history.note_miss(miss["nearest"])
        if (refusal := self._refusal(request, miss, facts)) is not None:
            yield from self._on_dropped(event, facts)
            yield refusal
            return
        if earlier is not None and _may_have_begun(request) and step.effect.guarded and not event.is_attached:
            is_agents_choice = earlier.run == history.run and not earlier.in_flight
            request.hold = request.hold or ("" if is_agents_choice else UNKNOWN_EFFECT)
        if request.escalates is not None and not request.hold:
            request.phase = Phase.DONE
            yield do.Record(request, history.escalate(request.escalates, facts.position))
            return
        taken = None if request.hold == DIVERGED else earlier  # that try keeps its own outcome
        intent = history.intent(self._task, facts.position, step, step.own_key, taken)
        intent |= {"miss": miss} if miss else {}
        intent |= {"session": step.session} if request.in_own_session else {}
        if request.hold:
            request.phase = Phase.DONE
            self._holds.append(request)
            intent |= {"because": warm_up.TOO_EARLY} if self._reads_too_early(request, facts) else {}
            intent |= {"because": REPLACED_ID} if self._has_replaced_id(request) else {}
            intent |= {"because": objection} if (objection := self._objection(request, facts)) else {}
            yield do.Hold(request, [intent | self._held_members(request.hold, facts)])
            return
        request.phase, request.own, request.asked_ms = Phase.SENT, Recording.of(Intent.of(intent)), facts.now_ms
        request.in_doubt = earlier is not None and bool(step.effect) and earlier.outcome is not Outcome.FAILED
        is_unseen = earlier is not None and (earlier.run != history.run or earlier.hides_try)
        request.hides_try = request.in_doubt and is_unseen and step.effect.guarded
        yield do.Send(request, intent)

    def _held_members(self, reason: str, facts: Facts) -> Json:
        unused = self.history.unused_effects(from_turn=facts.from_turn) if reason == DIVERGED else []
        skipped = [f"{step_of(each.original.call)} ({each.original.label})" for each in unused[:SKIPPED_SHOWN]]
        skipped += ["a question that the client has answered"] * (reason == DIVERGED and facts.owes_question)
        return {"phase": CallPhase.HELD, "reason": reason} | ({"skipped": skipped} if skipped else {})

    def _refusal(self, request: Request, miss: Json | None, facts: Facts) -> do.Refuse | None:
        step, policy = request.step, facts.policy
        if step.is_optional and (facts.is_halting or not policy.sends):
            return do.Refuse(request, "optional", f"{step.label} has no recording")
        if not policy.sends:
            return do.Refuse(request, "not_recorded", f"{step.label} {explained(miss)}")
        if (step.is_paid or step.is_capped) and 0 < policy.max_tokens <= facts.tokens:
            text = f"The task has used {facts.tokens:,} tokens, and record.max_tokens is {policy.max_tokens:,}."
            return do.Refuse(request, "max_tokens", text, stops=True)
        if request.overspent:
            return do.Refuse(request, "max_usd", request.overspent, stops=True)
        joins_review = bool(request.hold) and self._has_held
        if facts.is_halting and not (
            step.parent or joins_review
        ):  # a step in flight is finished with those inside it
            return do.Refuse(request, "fenced", "", stops=True)
        if request.hold == DIVERGED and policy.on_divergence == "refuse" and self.history.is_overruled:
            text = f"the re-run has diverged after an effect, so {step.label} is not sent"
            return None if self.history.repeats_original(step) else do.Refuse(request, DIVERGED, text)
        return None

    # --- live steps -------------------------------------------------------------------------------------------

    def _on_begun(self, event: on.Begun, facts: Facts) -> Actions:
        request = event.request
        intent = self.history.intent(self._task, facts.position, request.step, "", None)
        request.phase, request.own, request.asked_ms = Phase.SENT, Recording.of(Intent.of(intent)), facts.now_ms
        yield do.Send(request, intent)

    def _on_finished(self, event: on.Finished, facts: Facts) -> Actions:
        request, own, members, outcome = event.request, _own(event.request), event.members, event.outcome
        own.in_flight, marks = False, dict[str, object]({"encloses": own.encloses} if own.encloses else {})
        if outcome is Outcome.ANSWERED:
            is_stored = "omitted" not in members
            own.outcome, own.answer_at = (outcome, facts.position) if is_stored else (Outcome.UNKNOWN, 0)
            is_late = own.delivery is not Delivery.WAITING and not request.is_delivered
            marks |= {"late": True} if is_late else {}
            yield do.Record(request, {"phase": CallPhase.ANSWER, "call": own.call, **members, **marks})
            return
        own.outcome, own.answer_at = Outcome.UNKNOWN if request.in_doubt else outcome, 0
        own.note_failure(facts.position, members.get("status", 0), members.get("ends"), members.get("reason", ""))
        self.history.put_back(own)
        if own.has_failure and own.delivery is Delivery.WAITING:
            self._failures[own] = {}
        if request.hides_try and (outcome is Outcome.FAILED or ("status" in members and not own.server_failed)):
            self.history.note_hidden_try(own)
            marks["hides_try"] = True
        marks |= {"unknown": True} if own.outcome is Outcome.UNKNOWN else {}
        yield do.Record(request, {"phase": CallPhase.FAILED, "call": own.call, **members, **marks})

    def _on_delivered(self, event: on.Delivered, _: Facts) -> Actions:
        request, own = event.request, _own(event.request)
        if own.delivery is not Delivery.WAITING:  # the agent has resumed a stream that it had closed
            self.history.cancel_retry(own)
            self._failures.pop(own, None)
        request.is_delivered, own.delivery = True, Delivery.SEEN
        if event.is_success:
            self.history.note_delivered(own)
        if own.effect:
            yield do.Append({"phase": CallPhase.DELIVERED, "call": own.call})
        yield from self._went_on(each for each in self._failures if each.parent == own.call)

    def _on_hung_up(self, event: on.HungUp, facts: Facts) -> Actions:
        """Keeps the step for its retry, because the agent has gone without the whole answer."""
        request, own = event.request, _own(event.request)
        if not (request.is_delivered or own.failed_at or own.replaced) and own.delivery is Delivery.WAITING:
            own.delivery = Delivery.SEEN if event.saw_start else Delivery.ABANDONED
            self.history.put_back(own)
            seen = {"saw_stream": True} if event.saw_start and event.is_stream else {}
            self._failures[own] = {"waited_ms": facts.now_ms - request.asked_ms, **seen}
        return iter(())

    def _on_enclosed(self, event: on.Enclosed, facts: Facts) -> Actions:
        if (own := _own(event.request)).delivery is Delivery.WAITING:  # otherwise the agent has gone on
            own.encloses = facts.position - 1
        return iter(())

    def _on_session_lost(self, event: on.SessionLost, facts: Facts) -> Actions:
        """Sends the step again in the run's own session, unless the lost one had state."""
        request, step, history = event.request, event.request.step, self.history
        request.earlier, request.own = history.take(step), None
        if step.is_optional:  # the run's next other step finds out whether the loss matters
            request.in_own_session = True
            yield from self._prepare(request, facts)
        elif (old := history.sessions.get((step.target, step.session))) is not None and old.has_state:
            request.phase, request.hold = Phase.PREPARING, SESSION_LOST
            yield do.Prepare(request, [], may_send=False)
        else:
            history.sessions.pop((step.target, step.session), None)
            yield from self._prepare(request, facts)

    # --- rule 4: the end of a turn ----------------------------------------------------------------------------

    def _on_turn_ending(self, event: on.TurnEnding, facts: Facts) -> Actions:
        event.request.answers = event.answers
        self._wait(event.request, Phase.ENDING, facts)
        yield from self._settle_abandoned(TURN_END)
        if event.is_question:
            yield from self._went_on(self._failures)

    def _left_unused(self, request: Request, facts: Facts) -> list[Recording]:
        if self.history.is_overruled or not facts.policy.sends:
            return []
        return self.history.unused_effects(answers=request.answers, from_turn=facts.from_turn)

    def _end_turn(self, request: Request, facts: Facts) -> do.Verdict:
        request.phase, self._began_ms = Phase.DONE, None
        entries = [
            {"phase": CallPhase.UNUSED, "call": each.call, "label": each.label, "kind": each.kind}
            | {"idempotency_key": each.idempotency_key, "reason": UNKNOWN_EFFECT if each.hides_try else DIVERGED}
            for each in dict.fromkeys(each.original for each in self._left_unused(request, facts))
        ]
        return do.Hold(request, entries) if entries or self._holds else do.Close(request)


def is_behind(history: History, step: Step, facts: Facts, *, is_escalation: bool = False) -> bool:
    """Returns whether a run must still make an earlier effect, or ask an earlier question.

    A step that escalates has yet to make the effects inside it.
    """
    if history.is_allowed(step.target):
        return False
    owes_question = facts.owes_question and not history.is_allowed()
    unused = history.unused_effects(from_turn=facts.from_turn)
    return owes_question or any(not is_escalation or each.parent != step.parent for each in unused)


def explained(miss: Json | None) -> str:
    """Returns how a step differs from the nearest recording, in words."""
    if miss is None:
        return "has no recording"
    return f"differs from {step_of(miss['nearest'])} at {', '.join(miss['paths']) or 'nothing'}"


def _may_have_begun(request: Request) -> bool:
    """Whether an earlier try may have begun something at the target that this one must continue."""
    earlier = request.earlier
    is_open = (
        earlier is not None and earlier.outcome is not Outcome.FAILED and earlier.delivery is Delivery.WAITING
    )
    return is_open and request.step.reattaches


def _taken(request: Request) -> Recording:
    assert request.earlier is not None
    return request.earlier


def _own(request: Request) -> Recording:
    assert request.own is not None
    return request.own


# ruff: noqa: SLF001 - the table belongs to the class
TABLE: Final[dict[tuple[Phase | None, type[on.Input]], Callable[[Machine, Any, Facts], Actions]]] = {
    (None, on.Timer): Machine._on_timer,
    (None, on.Output): Machine._on_output,
    (Phase.NEW, on.Requested): Machine._on_requested,
    (Phase.NEW, on.Begun): Machine._on_begun,
    (Phase.NEW, on.Escalating): Machine._on_escalating,
    (Phase.NEW, on.Suspected): Machine._on_suspected,
    (Phase.NEW, on.TurnEnding): Machine._on_turn_ending,
    (Phase.WAITING, on.HungUp): Machine._on_abandoned,
    (Phase.WAITING, on.Dropped): Machine._on_dropped,
    (Phase.LOADING, on.Loaded): Machine._on_loaded,
    (Phase.LOADING, on.Unusable): Machine._on_unusable,
    (Phase.LOADING, on.Dropped): Machine._on_dropped,
    (Phase.REPLAYING, on.Delivered): Machine._on_replayed,
    (Phase.REPLAYING, on.HungUp): Machine._on_abandoned,
    (Phase.REPLAYING, on.Unusable): Machine._on_unusable,
    (Phase.REPLAYING, on.Dropped): Machine._on_dropped,
    (Phase.STALLING, on.HungUp): Machine._on_stalled,
    (Phase.STALLING, on.Dropped): Machine._on_dropped,
    (Phase.PREPARING, on.Prepared): Machine._on_prepared,
    (Phase.PREPARING, on.Dropped): Machine._on_dropped,
    (Phase.SENT, on.Finished): Machine._on_finished,
    (Phase.SENT, on.Delivered): Machine._on_delivered,
    (Phase.SENT, on.HungUp): Machine._on_hung_up,
    (Phase.SENT, on.Enclosed): Machine._on_enclosed,
    (Phase.SENT, on.SessionLost): Machine._on_session_lost,
    (Phase.ENDING, on.Dropped): Machine._on_dropped,
}
