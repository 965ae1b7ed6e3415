"""Logs what the agent uses without a recording, and journals what the sockets of an agent without the hook show.

Sockets are sampled, so a short connection may be missed, and an idle one counts for every task at work. The result
only informs: ``bridge.protection`` never takes it for proof.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import cached_property
from glob import glob
from typing import NamedTuple

from bridge.admission import is_declared
from bridge.calls.identity.keys import Call, is_listed
from bridge.lifecycle import answered
from bridge.lifecycle.states import State
from bridge.protection import UNOBSERVED_REMEDY, remedy
from bridge.step_kinds import COMMANDS, StepKind, kind_of_target
from bridge.steps.kinds import transaction
from sidecar.base.util.command_line import visible
from sidecar.host.agent_side.client import KeeperLost
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.journal import OwnedJournal

log = logging.getLogger(__name__)

LOGGED_MAX = 1000
SEEN_MAX = 64
"""How many sampled addresses a task's journal takes."""
PAUSE_S, CPU_SHARE, BURST_S = 0.05, 0.02, 0.1
"""The least pause between two samples, the share of one core that they may take, and how much they may save up."""
_LINE_MAX = 2000


class Sample(NamedTuple):
    """The agent's outgoing connections at one moment. With ``may_be_hooked``, its server may load the hook."""

    addresses: Collection[str] = ()
    may_be_hooked: bool = False
    cpu_s: float = 0.0


class UnrecordedWatch:
    """Knows which runs are at work without the hook's word, and warns of the declarations that do nothing."""

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._logged: set[str] = set()
        self._journals: dict[OwnedJournal, None] = {}
        self._has_work = asyncio.Event()
        self._has_explained = False
        config = env.config
        items = [*config.record.declared_items(every_host=config.has_keeper)] if config.recording else []
        for flag, item in items:
            if item.problem:
                log.warning("%s %r has no effect: %s", flag, item.shown, item.problem)
        has_steps = not (config.offline or config.observes)
        self._unused = [(flag, item) for flag, item in items if has_steps and not item.problem]

    @cached_property
    def _repeatable(self) -> Sequence[str]:
        return self._env.config.record.rules().repeatable

    def note_use(self, task: str, verb: str, name: str) -> bool:
        """Logs the first use of an address or a driver. Returns whether it is declared repeatable."""
        is_harmless = is_declared(name, self._repeatable)
        self._note_used(lambda patterns: is_declared(name, patterns))
        if verb == "used" and not is_harmless and self._is_new(name):
            then = "waits for a review" if self._env.config.guards_repeats else "uses it again"
            text = f"{name} is not recorded, so a re-run {then}, unless a resume skips that tool"
            text += f". To protect it, {remedy((verb, name))}"
            log.warning("task %s: %s", task, visible(text, _LINE_MAX), extra={"task": task, "fence": 0})
        for item in self._repeatable if name.startswith("/") and not is_harmless else ():
            if is_declared(name, [f"*/{item}"]) and self._is_new(f"*/{item}"):
                text = "--record-repeatable %r is read as a host, and does not cover %s; give its absolute path"
                log.warning(text, item, visible(name, _LINE_MAX))
        return is_harmless

    def note_call(self, call: Call) -> None:
        """Notes which declarations a step uses."""
        if call.names:
            self._note_used(lambda patterns: is_listed(call.names, patterns))
        elif call.kind is StepKind.SQL:
            self._note_used(lambda patterns: transaction.is_declared(call.target, patterns))
        else:  # a command's label may be cut, and a Redis database's number is not known here
            name = f"{COMMANDS}#{call.label.partition(' ')[2]}" if call.kind is StepKind.COMMAND else call.target
            self._note_used(lambda patterns: is_declared(name, [_start(each) for each in patterns]))

    def _note_used(self, covers: Callable[[Sequence[str]], bool]) -> None:
        self._unused = [(flag, item) for flag, item in self._unused if not covers(item.patterns)]

    def _warn_of_unused(self) -> None:
        """Under ``run --`` any host may be meant, so only a task can show that a declaration names nothing."""
        for flag, item in self._unused:
            paths = [each for each in item.patterns if each.startswith("/")]
            if not (paths and (self._env.config.attaches or any(map(glob, paths)))):  # its use may be unreported
                text = "%s %r has matched nothing in the first task; if it should have, compare it with %s"
                log.warning(text, flag, item.shown, "what dhp-sidecar calls and show print")
        self._unused = []

    def note_sent(self, journal: OwnedJournal) -> None:
        """Notes that the agent has a run, or is about to."""
        if not _is_watched(journal):
            self._journals[journal] = None
            self._has_work.set()

    def note_detached(self, journal: OwnedJournal) -> None:
        """Notes that a run is no longer followed."""
        self._journals.pop(journal, None)
        config = self._env.config
        if journal.handoff.accepted and journal.handoff.state is not State.RUNNING:
            self._warn_of_unused()
        is_unhooked = journal.handoff.accepted and not journal.handoff.coverage.is_hooked
        if is_unhooked and config.recording and not self._has_explained:
            self._has_explained = True
            log.info("the hook does not watch this agent, so its tasks count as not observed")

    def note_hooked(self, journal: OwnedJournal) -> int:
        """Journals that the hook watches a new run, unless that is known. Returns the entry's position, or 0."""
        handoff = journal.handoff
        if not (handoff.coverage.is_unconfirmed and handoff.state is State.RUNNING):
            return 0
        return journal.write([answered.draft(answered.Hooked(outlives=not self._env.is_supervised))])

    def note_seen(self, addresses: Collection[str], journals: Iterable[OwnedJournal] | None = None) -> None:
        """Logs and journals the addresses that some runs may have used; by default, all without the hook."""
        for journal in self._at_work() if journals is None else journals:
            known = journal.handoff.coverage.unreviewed
            new = sorted(each for each in addresses if ("used", each) not in known)[
                : max(0, SEEN_MAX - len(known))
            ]
            if new and journal.handoff.state is State.RUNNING:
                journal.write([answered.draft(answered.Unobserved(tuple(new)))])
            for each in new:
                self._log_seen(journal.task_id, each)

    async def run_forever(self, sample: Callable[[], Sample]) -> None:
        """Samples the agent's sockets while a run without the hook is at work. ``sample`` blocks."""
        config, paid_at = self._env.config, 0.0  # until when the samples so far have used up their share
        while await self._has_work.wait():
            if not (config.has_keeper or config.recording):  # it costs a search, which a short task is not worth
                await asyncio.sleep(PAUSE_S)
            if not (before := self._at_work()):
                self._has_work.clear()
                continue
            try:
                found = await asyncio.to_thread(sample)
            except KeeperLost:
                found = Sample()
            except Exception:
                log.warning("the agent's sockets cannot be read, and are no longer sampled", exc_info=True)
                found, sample = Sample(), Sample
            # A hook announces itself before the agent's first event.
            awaits_hook = found.may_be_hooked and config.recording
            unhooked = (each for each in before if not _is_watched(each))
            self.note_seen(found.addresses, [each for each in unhooked if _is_named(each) or not awaits_hook])
            paid_at = max(paid_at, now := time.monotonic()) + found.cpu_s / CPU_SHARE
            await asyncio.sleep(max(PAUSE_S, paid_at - now - BURST_S / CPU_SHARE))

    def _at_work(self) -> list[OwnedJournal]:
        return [each for each in self._journals if not (_is_watched(each) or each.lost.is_set())]

    def _log_seen(self, task: str, address: str) -> None:
        self._note_used(lambda patterns: is_declared(address, patterns))
        if not is_declared(address, self._repeatable) and self._is_new(address):
            text = (
                f"the agent has a connection to {address}, which is not recorded, so a re-run may repeat what it "
                f"does there; {UNOBSERVED_REMEDY}. Without the hook, other connections may go unseen"
            )
            log.warning("task %s: %s", task, visible(text, _LINE_MAX), extra={"task": task, "fence": 0})

    def _is_new(self, name: str) -> bool:
        if is_new := name not in self._logged and len(self._logged) < LOGGED_MAX:
            self._logged.add(name)
        return is_new


def _is_watched(journal: OwnedJournal) -> bool:
    """Whether the hook watches a task's newest run."""
    handoff = journal.handoff
    return "hooked" in (handoff.bound or ()) or not (_is_named(journal) or handoff.coverage.is_unconfirmed)


def _start(pattern: str) -> str:
    """Returns the pattern for a declaration's server, or for the first word of its command."""
    is_command = kind_of_target(pattern) is StepKind.COMMAND
    return f"{pattern.split(maxsplit=1)[0]}*" if is_command else pattern.partition("/")[0]


def _is_named(journal: OwnedJournal) -> bool:
    return bool(journal.handoff.binding.task)
