"""Failpoints: named places around every commit at which a test can make the process die, block or fail.

A crash test starts a sidecar that kills itself at one failpoint, restarts it, and checks the surviving state. To
prevent accidents, a process with failpoints refuses to start unless ``DHP_FAILPOINTS_OK=1`` is set too. Without
``DHP_FAILPOINTS``, each failpoint costs one lookup in an empty set. ``POINTS`` lists the names.

    DHP_FAILPOINTS="NAME=kill:3, NAME=sleep:50"    the action for each point
        kill[:N]            SIGKILL the process at the N-th hit (default: the first)
        kill-after:MS       SIGKILL the process MS milliseconds after the first hit
        sleep:MS            block the calling thread for MS milliseconds at every hit
        hold-while:F        block the calling thread while file F exists
        fail:N              raise StoreUnavailable at one in N hits, in a repeatable sequence
        fail-while:F        raise it at every hit while file F exists
        fail-some-while:F   raise it at one in three hits while file F exists
"""

from __future__ import annotations

import itertools
import logging
import os
import random
import re
import signal
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from pathlib import Path

from sidecar.base.config.options import nearest
from sidecar.base.errors import ConfigError, StoreUnavailable

log = logging.getLogger(__name__)

VARIABLE, CONSENT = "DHP_FAILPOINTS", "DHP_FAILPOINTS_OK"

_WRITTEN = {
    "bound": "the binding to a run (an attempt is counted, the agent has not been called)",
    "event": "agent events",
    "step": "a checkpoint with its receipts",
    "call": "the intent or the answer of a call through the recording proxy",
    "suspended": "a question from the agent",
    "rewound": "the record that a replacement follows",
    "input": "a follow-up message from the client",
    "cancel": "a client's cancel request",
    "answered": "the record that a response was sent",
    "push": "a webhook's configuration or delivery progress",
    "pushed": "the record that all webhook deliveries are complete",
    "orphaned": "the record that the run is lost",
    "review": "the record that the task needs an operator's review",
    "terminal": "the task's final state",
}
_MOMENTS = {
    "before_commit": "is decided but not yet sent to the store",
    "after_commit": "is durable but not yet published",
    "after_publish": "is durable and published to this sidecar's subscribers",
}

POINTS: Mapping[str, str] = {
    "accept.before_commit": "a new message was read; nothing is written",
    "accept.after_commit": "the dispatch is durable; no driver has started",
    "accept.before_answer": "the run has started; the client has received nothing",
    "route.before_send": "a gateway has chosen a new task's owner; nothing is sent or written",
    "route.before_reply": "the owner has committed a routed task and started its run; the gateway does not know",
    "route.after_reply": "the gateway knows that the owner has the task; the client has received nothing",
    "request.before_send": "the request to the agent is durable but not yet sent",
    "claim.granted": "another owner's handoff was granted; its claim is not written",
    "claim.before_commit": "the journal was adopted; the claim is on its way to the store",
    "claim.after_commit": "the claim is durable; the agent has not been called under it",
    "encryption.after_batch": "migrate has sealed some of a store's earlier content",
    "inbox.before_commit": "input for another sidecar's handoff was received; it is not written",
    "inbox.after_commit": "the input is durable; the owner has not consumed it",
    "members.before_change": "the member list's journal was claimed; nothing of the change is written",
    "members.proposed": "the change of the member list is on its way to its voters",
    "members.after_change": "the change is committed; the operator has no response yet",
    "push.after_post": "a webhook has accepted an event; the journal does not record that yet",
    "notify.before_post": "a review or a dead letter is durable; the chat of --notify has not been told",
    "notify.after_post": "the chat has accepted its message; the store does not record that yet",
    "workspace.restoring": "a restore has moved a file away and created the new one, which lacks content",
    "session.before_renew": "a session renewal is due; the sessions file is unchanged",
    "store.before_read": "a read was requested; nothing was read",
    "store.before_begin": "the store's write lock is held; no transaction is open",
    "store.before_commit": "a transaction holds all its rows and is not committed",
    "store.after_commit": "a transaction is committed; its callers have not been notified",
    **{
        f"{kind}.{moment}": f"{what}: {state}"
        for kind, what in _WRITTEN.items()
        for moment, state in _MOMENTS.items()
    },
}
"""Every failpoint, with the state that holds when it is reached."""

ARMED: frozenset[str] = frozenset()
"""The active failpoints of this process. Always empty in production."""

HOLD_POLL_S = 0.005

_acts: dict[str, Callable[[], None]] = {}


def reach(name: str) -> None:
    """Runs the failpoint's action if it is armed."""
    if name in ARMED:
        _acts[name]()


def reach_each(kinds: Iterable[str], moment: str) -> None:
    """Reaches the failpoint of each entry kind in one write. On hot paths, check ``ARMED`` first."""
    for kind in dict.fromkeys(kinds):
        reach(f"{kind}.{moment}")


def arm(env: Mapping[str, str]) -> None:
    """Arms the failpoints named in the environment. Called once at start-up.

    Raises:
        ConfigError: an unknown point, an invalid action, or ``DHP_FAILPOINTS_OK=1`` is missing.
    """
    global ARMED  # noqa: PLW0603 - a module-level set keeps disarmed failpoints cheap
    specs = [part.strip() for part in env.get(VARIABLE, "").split(",") if part.strip()]
    if not specs:
        return
    if env.get(CONSENT) != "1":
        raise ConfigError(f"{VARIABLE} makes this process kill itself", f"unset it; tests also set {CONSENT}=1")
    for part in specs:
        name, _, action = part.partition("=")
        if name not in POINTS:
            raise ConfigError(f"{name} is not a known failpoint", f"the nearest is {nearest(name, POINTS)}")
        _acts[name] = _action(name, action)
    ARMED = frozenset(_acts)
    log.critical("failpoints are armed in this process: %s", ", ".join(specs))


def _action(name: str, action: str) -> Callable[[], None]:
    for pattern, make in _ACTIONS.items():
        found = re.fullmatch(pattern, action)
        if found is not None:
            return make(name, found[1])
    raise ConfigError(
        f"{name}={action} is not a valid failpoint action", "see the docstring of sidecar.base.failpoints"
    )


def _kill_at(name: str, hit: str | None) -> Callable[[], None]:
    hits = itertools.count(1)
    return lambda: _die(name) if next(hits) == int(hit or 1) else None


def _kill_after(name: str, milliseconds: str) -> Callable[[], None]:
    timer = threading.Timer(int(milliseconds) / 1000, _die, (name,))
    timer.daemon = True
    return lambda: None if timer.ident else timer.start()


def _fail_some(name: str, one_in: str) -> Callable[[], None]:
    # Pseudo-random, not every N-th: a caller with N hits per retry would fail at the same step for ever.
    chance = random.Random(name)  # noqa: S311 - no secret
    return lambda: _fail(name) if chance.randrange(int(one_in)) == 0 else None


def _hold_while(file: Path) -> None:
    while file.exists():
        time.sleep(HOLD_POLL_S)


def _act_while(file: Path, act: Callable[[], None]) -> None:
    if file.exists():
        act()


def _fail(name: str) -> None:
    raise StoreUnavailable(f"failpoint {name}: the store cannot be used")


def _die(name: str) -> None:
    log.critical("failpoint %s: this process kills itself", name)
    os.kill(os.getpid(), signal.SIGKILL)


_ACTIONS: Mapping[str, Callable[[str, str], Callable[[], None]]] = {
    r"kill(?::([1-9]\d*))?": _kill_at,
    r"kill-after:(\d+)": _kill_after,
    r"sleep:(\d+)": lambda _, ms: partial(time.sleep, int(ms) / 1000),
    r"hold-while:(/.+)": lambda _, file: partial(_hold_while, Path(file)),
    r"fail:([1-9]\d*)": _fail_some,
    r"fail-while:(/.+)": lambda name, file: partial(_act_while, Path(file), partial(_fail, name)),
    r"fail-some-while:(/.+)": lambda name, file: partial(_act_while, Path(file), _fail_some(name, "3")),
}
