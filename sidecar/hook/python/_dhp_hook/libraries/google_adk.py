"""Covers ADK's session services.

A service cannot delete single events, so a re-run appends ADK's own rewind event, whose delta restores the state.
A rewind drops whole invocations. If the lost run has continued an earlier task's, copies of that task's events
follow. Not all of ADK heeds a rewind, so under the hook a session is read without any of these events.
"""

from __future__ import annotations

import sys
import time
from importlib import import_module

from .. import runs, sessions
from ..drawn.ids import cover_generators
from ..interfaces import accepts
from ..lazy import TYPE_CHECKING, Any
from ..patching import replace
from ..sessions import FOREIGN, MISSING, Call, Unsafe, digest

if TYPE_CHECKING:
    from ..sessions import Note

_OURS = "dhp-"
"""Begins the id of each event that an undoing adds."""
_REWIND = "dhp-rewind-"
"""Begins the invocation id of its rewind event. The id of the last event that stays follows."""
_SHARED = ("app:", "user:")
_NAMES = ("app_name", "user_id", "session_id")
_EVENT_FIELDS = ("id", "invocation_id", "author", "actions", "timestamp", "custom_metadata")
_ACTION_FIELDS = ("rewind_before_invocation_id", "state_delta", "artifact_delta")
_TICK_S = 1e-5
_BASE = "google.adk.sessions.base_session_service"


def _new_id() -> str:
    return runs.ORIGINALS[0](16).hex()


def _address(call: Call) -> dict[str, Any]:
    if hasattr(session := call.argument(0, "session"), "app_name"):
        return dict(zip(_NAMES, (session.app_name, session.user_id, session.id)))
    return {name: call.kwargs.get(name) for name in _NAMES}


async def _newest(call: Call) -> Any:
    """Returns the stored session with its last event."""
    config = sys.modules[_BASE].GetSessionConfig(num_recent_events=1)
    return await call.store.get_session(**_address(call), config=config)


def _changes(state: dict[str, Any], delta: dict[str, Any]) -> Note:
    return {key: {"was": [state[key]] if key in state else [], "is": digest(each)} for key, each in delta.items()}


class Events(sessions.Session):
    """The events and the state of one session.

    Attributes:
        undone_at, latest: the last timestamp of an undoing, and of all events. Services order events by it.
    """

    FRAMEWORK, EMPTY = "ADK", {"exists": False, "last": ""}
    undone_at = latest = 0.0
    _saved: frozenset[str] = frozenset()  # the session's own keys whose first value is noted

    async def mark(self, call: Call) -> Note:
        if (session := await _newest(call)) is None:
            return self.EMPTY
        return {"exists": True, "last": session.events[-1].id if session.events else ""}

    def check(self, call: Call) -> None:
        adk = import_module("google.adk.events")
        for kind, names in ((adk.Event, _EVENT_FIELDS), (adk.EventActions, _ACTION_FIELDS)):
            if missing := [each for each in names if each not in kind.model_fields]:
                raise AttributeError(f"{kind.__name__} has no {missing[0]}")
        if not accepts(call.store.delete_session, **dict.fromkeys(_NAMES)):
            raise TypeError("delete_session takes other arguments")

    async def describe(self, call: Call, events: list[Any]) -> Note:
        """Returns the note for some events, with the values that they replace."""
        delta = {key: value for each in events for key, value in (each.actions.state_delta or {}).items()}
        delta = {
            key: each for key, each in delta.items() if not key.startswith("temp:") and key not in self._saved
        }
        state = _changes((await _newest(call)).state, delta) if delta else {}
        self._saved |= {key for key in delta if not key.startswith(_SHARED)}
        return {"events": [each.id for each in events], "state": state}

    def without_new_keys(self, session: Any) -> Any:
        """Hides the keys that lost runs have added. ADK can only set them to None, and shared ones stay so."""
        first = {key: change["was"] for each in self.notes[::-1] for key, change in each.get("state", {}).items()}
        for key, was in first.items():
            if session is not None and not was and session.state.get(key) is None:
                session.state.pop(key, None)
        return session

    def storable(self, event: Any) -> Any:
        """Returns an event, or a copy if its replayed id or time would collide with a lost run's."""
        if event.partial:
            return event
        is_taken = any(event.id in each.get("events", ()) for each in self.notes)
        changes: Note = {"id": _new_id()} if is_taken else {}
        if self.undone_at and event.timestamp <= self.undone_at:
            changes["timestamp"] = max(time.time(), self.latest + _TICK_S)
        self.latest = max(self.latest, changes.get("timestamp", event.timestamp))
        return event.model_copy(update=changes) if changes else event

    async def undo(self, call: Call, start: Note) -> None:
        session = await call.store.get_session(**_address(call))
        ids = [] if session is None else [each.id for each in session.events]
        if session is None or (start["last"] and start["last"] not in ids):
            raise Unsafe(MISSING)
        kept = ids.index(start["last"]) + 1 if start["last"] else 0
        if not {each for note in self.notes for each in note.get("events", ())}.issuperset(ids[kept:]):
            raise Unsafe(FOREIGN)
        if ids[kept:]:
            await self._rewind(call, session, kept, self._earlier_state(session.state, {*ids}))
        if not start["exists"]:
            await call.store.delete_session(**_address(call))

    def _earlier_state(self, state: dict[str, Any], stored: set[str]) -> dict[str, list[Any]]:
        """Returns the marked value of each key that lost runs have changed, in a list that is empty for none."""
        earlier: dict[str, list[Any]] = {}
        last: dict[str, str] = {}
        for note in {each["events"][0]: each for each in self.notes if each.get("events")}.values():
            for key, change in note["state"].items():
                if not key.startswith(_SHARED):
                    earlier.setdefault(key, change["was"])
                elif note["events"][0] in stored:
                    found = digest(next(iter(change["was"]), None))
                    earlier.setdefault(key, change["was"])
                    last[key] = change["is"] if last.get(key, found) == found else ""
        if any(digest(state.get(key)) != each for key, each in last.items()):
            raise Unsafe("shares app: or user: state that another session has changed since this task did")
        return {key: was for key, was in earlier.items() if key in state or was}

    async def _rewind(self, call: Call, session: Any, kept: int, earlier: dict[str, list[Any]]) -> None:
        adk, events = import_module("google.adk.events"), [*session.events]
        invocations = [each.invocation_id for each in events]
        target = next(filter(None, invocations[kept::-1]), None)
        wanted = _active(events[:kept])
        left = _active(events[: invocations.index(target)]) if target else None
        if left is None or wanted[: len(left)] != left:
            raise Unsafe("has events that ADK cannot rewind")
        delta = {key: next(iter(was), None) for key, was in earlier.items()}
        added = [
            adk.Event(
                invocation_id=_REWIND + (events[kept - 1].id if kept else ""),
                author="user",
                actions=adk.EventActions(rewind_before_invocation_id=target, state_delta=delta),
                custom_metadata={"absent": [key for key, was in earlier.items() if not was]},
            ),
            *(each.model_copy(deep=True) for each in wanted[len(left) :]),
        ]
        self.latest = max(time.time(), *(each.timestamp for each in events))
        for each in added:
            self.undone_at = self.latest = self.latest + _TICK_S
            each.id, each.timestamp = _OURS + _new_id(), self.latest
        for each in added[1:]:
            each.actions.state_delta, each.actions.artifact_delta = {}, {}
        note = {"events": [each.id for each in added], "state": _changes(session.state, delta), "undoing": True}
        await self.note(call, note)
        for each in added:
            await call.store.append_event(session, each)


def _active(events: list[Any]) -> list[Any]:
    """Returns the events that ADK's rewinds leave. Only its newer releases have a function for that."""
    invocations, kept, index = [each.invocation_id for each in events], [], len(events) - 1
    while index >= 0:
        if not (target := events[index].actions.rewind_before_invocation_id):
            kept.append(events[index])
        elif target in invocations[:index]:
            index = invocations.index(target)
        index -= 1
    return kept[::-1]


def _hide_undone(session: Any) -> None:
    """Removes each undoing from a whole session, with what it has undone."""
    shown: list[Any] = []
    counts, absent = {"": 0}, set()
    for each in session.events:
        if each.id.startswith(_OURS) and each.invocation_id.startswith(_REWIND):
            del shown[counts.get(each.invocation_id[len(_REWIND) :], len(shown)) :]
            absent.update((each.custom_metadata or {}).get("absent", ()))
        elif not each.id.startswith(_OURS):
            shown.append(each)
            absent.difference_update(each.actions.state_delta or ())
        counts[each.id] = len(shown)
    session.events = shown
    for key in absent:
        if session.state.get(key) is None:
            session.state.pop(key, None)


async def _events(call: Call) -> Events | None:
    address = _address(call)
    return await Events.of(call, [*address.values()]) if address["session_id"] else None


async def _get_session(call: Call) -> Any:
    if (events := await _events(call)) is None:
        return await _without_undone(call)
    await events.before_read(call)
    return events.without_new_keys(await _without_undone(call))


async def _without_undone(call: Call) -> Any:
    session = await call()
    if session is None or not any(str(each.id).startswith(_OURS) for each in session.events):
        return session
    if (config := call.kwargs.pop("config", None)) is not None and (session := await call()) is None:
        return None
    _hide_undone(session)
    if config is not None and config.after_timestamp is not None:
        session.events = [each for each in session.events if each.timestamp >= config.after_timestamp]
    if config is not None and config.num_recent_events:
        session.events = session.events[-config.num_recent_events :]
    return session


async def _append(call: Call, name: str, given: list[Any]) -> Any:
    if all(each.partial for each in given) or (events := await _events(call)) is None:
        return await call()

    async def describe(call: Call) -> Note:
        stored = [*map(events.storable, given)]
        call.replace(1, name, stored if name == "events" else stored[0])
        return await events.describe(call, [each for each in stored if not each.partial])

    await events.before_write(call, describe)
    return await call()


async def _append_event(call: Call) -> Any:
    event = call.argument(1, "event")
    stored = await _append(call, "event", [event])
    return stored if call.argument(1, "event") is event else event


async def _append_events(call: Call) -> Any:
    return await _append(call, "events", call.argument(1, "events"))


async def _create_session(call: Call) -> Any:
    if (events := await _events(call)) is None:
        return await call()
    await events.before_write(call)
    return events.without_new_keys(await call())


async def _delete_session(call: Call) -> Any:
    if (events := await _events(call)) is not None:
        await events.before_write(call, clears=True)
    return await call()


_HANDLERS = {
    "get_session": _get_session, "append_event": _append_event, "create_session": _create_session,
    "append_events": _append_events, "delete_session": _delete_session,
    **dict.fromkeys(("__init__", "list_sessions", "get_user_state", "prepare_tables", "flush", "close")),
}  # fmt: skip


def patch(module: Any) -> None:
    """Covers every service that is defined from now on.

    An ADK without rewind events cannot set a session back. Its SQL store is recorded like any other database.
    """
    base, actions = module.BaseSessionService, sys.modules["google.adk.events.event_actions"].EventActions
    can_rewind = _ACTION_FIELDS[0] in actions.model_fields
    if not can_rewind:  # the rows have the events' ids, which the oldest releases make of random characters
        cover_generators(module.Event, "new_id")
        replace(module.Event, "new_id", staticmethod(module.Event.new_id))

    def cover(kind: type) -> None:
        if can_rewind or not any(each.__name__ == "DatabaseSessionService" for each in kind.__mro__):
            sessions.cover(kind, _HANDLERS, base)

    sessions.cover_subclasses(base, cover)
