"""One command, pipeline or transaction that the agent's own Redis client sends.

A command is a list of arguments. An argument, or a string in a reply, is a text, or ``{bytes}`` in base64 if it is
no UTF-8. An error in a reply is ``{error}``, with the server's line. Other types of replies are the hook's affair.

An outcome has the ``replies``, or ``failed`` if the connection broke, with ``refused`` if nothing was done.
That of a write also has the ``server``'s run id, and the ``keys`` as the write has left them. So a re-run can
tell whether the server still has a write, and a lock its token. It has ``queue`` if the agent's own process takes
its jobs from one of those keys.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from hashlib import sha1
from itertools import islice, pairwise
from typing import Any, Final, NamedTuple

from bridge.calls.identity import keys
from bridge.calls.identity.fresh import FRESH_HEADER
from bridge.calls.identity.keys import Call, CallContext, Effect
from bridge.jsontext import Json, object_at, write
from bridge.step_kinds import StepKind

Command = Sequence[Any]

IN_DOUBT, NOT_DONE = 500, 503
"""The statuses of the outcomes that are no answers; see ``kinds.http``."""
KEYS_MAX: Final = 64
"""How many keys of one write are noted."""
LOST_WRITE: Final = "Redis may have restarted, and lost what an earlier run wrote"
LATER_WRITE: Final = "a read that has no recording would see a write which this run has yet to repeat"
LAPSED_LOCK: Final = "a lock that an earlier run took in Redis no longer holds its token, so others may hold it"

_FRAMING: Final = ("MULTI", "EXEC")
_SCRIPTS: Final = {"EVAL": "EVALSHA", "EVAL_RO": "EVALSHA_RO"}
_WITH_KEY_COUNT: Final = ("EVAL", "EVALSHA", "FCALL")
_WITH_PASSWORDS: Final = ("ACL", "AUTH", "CONFIG", "HELLO", "MIGRATE", "SENTINEL")
_TURNED_AWAY: Final = ("NOSCRIPT", "MOVED", "ASK", "TRYAGAIN", "LOADING")
"""A client hides these errors by trying again. Another process may not meet them."""
_OF_MANY_KEYS: Final = re.compile(r"KEYS|SCAN|RANDOMKEY|DBSIZE|FT\..*")
_TOKEN_LENGTH_MIN: Final = 16
_NAMES_SHOWN, _NAME_LENGTH_MAX = 4, 200
_FIELDS_MAX: Final = 32
_UNDESCRIBED: Final = "?"
_FAR_FUTURE_MS: Final = 2**53
_BY_ONE: Final = ["INCRBY", "1"]
_APPENDING: Final = re.compile(r"[LR]PUSHX?|SADD|XADD|INCR|P?EXPIRE(AT)?")
_PROBE: Final = """
local function ask(name, ...) return redis.call(name, KEYS[1], ...) end
local kind, size, content = ask('TYPE').ok, 0, nil
if kind == 'none' then return {} end
local counting = ({list = 'LLEN', hash = 'HLEN', set = 'SCARD', zset = 'ZCARD', stream = 'XLEN'})[kind]
if counting then size = ask(counting) end
if kind == 'string' and ask('STRLEN') <= 65536 then
  content = {ask('GET')}
  if #content[1] < 16 and content[1]:match('^%d+$') then size = tonumber(content[1]) end
elseif size <= 32 then
  if kind == 'list' then content = ask('LRANGE', 0, -1) end
  if kind == 'zset' then content = ask('ZRANGE', 0, -1, 'WITHSCORES') end
  if kind == 'set' then content = ask('SMEMBERS') end
  if kind == 'hash' then
    content = ask('HKEYS')
    for at, field in ipairs(content) do content[at] = field .. '=' .. ask('HGET', field) end
  end
  if kind == 'hash' or kind == 'set' then table.sort(content) end
end
return {ask('PTTL'), size, content and redis.sha1hex(table.concat(content, ' ')) or '?'}
"""
"""Describes a key, and changes nothing. Only a small value gets a digest. The size of a counter is its value."""


def name_of(command: Command) -> str:
    """Returns a command's name."""
    return str(command[0]).upper()


class CommandTable:
    """What one server has said of its commands."""

    def __init__(self) -> None:
        self._rows: dict[str, Any] = {}

    def question(self, commands: Iterable[Command]) -> Command | None:
        """Returns the command that asks about those which it does not know yet."""
        names = sorted({*map(name_of, commands)} - {*self._rows, *_FRAMING})
        return ["COMMAND", "INFO", *names] if names else None

    def learn(self, question: Command, reply: object) -> None:
        """Takes the reply to ``question``. If the server has refused it, every command is a write."""
        rows = _items(reply)
        self._rows |= dict.fromkeys(question[2:]) | dict(zip(question[2:], rows, strict=False))

    def _row(self, command: Command) -> Sequence[Any]:
        row = _items(self._rows.get(name_of(command)))
        wanted = "|".join(map(str, command[:2])).lower()
        return next((each for each in _items(row[9] if row[9:] else ()) if each[0] == wanted), row)

    def is_read(self, command: Command) -> bool:
        """Returns whether the server flags a command as ``readonly``."""
        row = self._row(command)
        return name_of(command) in _FRAMING or (len(row) > 2 and "readonly" in _items(row[2]))

    def is_always_read(self, command: Command) -> bool:
        """Returns whether every command of this one's name is a read that does not block."""
        is_plain = self._row(command) is _items(self._rows.get(name_of(command)))
        return is_plain and self.is_read(command) and not name_of(command).startswith("XREAD")

    def keys_of(self, command: Command) -> list[str]:
        """Returns the keys that a command may write, as far as they are texts and have fixed places."""
        row, found = self._row(command), list[Any]()
        if name_of(command) in _WITH_KEY_COUNT and command[2:] and str(command[2]).isdecimal():
            found = [*command[3 : 3 + int(command[2])]]
        elif row[5:] and row[3] > 0 and not self.is_read(command):
            first, last, step = row[3:6]
            found = [*command[first : (last + 1) or None : step]]
        return [each for each in found if isinstance(each, str)]


def _items(reply: object) -> Sequence[Any]:
    """Returns the items of an array or a set, and none of any other reply."""
    items = object_at(reply).get("set", reply)
    return items if isinstance(items, list) else ()


def identify(asked: Json, table: CommandTable, context: CallContext, *, is_repeatable: bool) -> tuple[Call, bytes]:
    """Identifies the hook's request, and returns the data that stands for it too."""
    commands, target = asked["commands"], asked["server"]
    data = write({"db": asked["db"], "commands": [*map(_normalized, commands)]})
    call = keys.describe_local(StepKind.REDIS, target, "REDIS /", data, {FRESH_HEADER: asked["fresh"]}, context)
    names = [*dict.fromkeys(_SCRIPTS.get(each, each) for each in map(name_of, commands) if each not in _FRAMING)]
    shown = "+".join(re.sub(r"[^\w.]", "_", each, flags=re.ASCII)[:24] for each in names[:_NAMES_SHOWN])
    effect = Effect.REPEATABLE if is_repeatable else Effect.ONCE
    return replace(
        call,
        label=f"REDIS {target}#{shown}",
        effect=Effect.NONE if all(map(table.is_read, commands)) else effect,
        private=() if {*names}.isdisjoint(_WITH_PASSWORDS) else ("commands",),
    ), data


def _normalized(command: Command) -> Command:
    """Returns a command without the parts that depend on the process which sends it."""
    name, rest = name_of(command), [*command[1:]]
    if name in _SCRIPTS and rest:  # a client may send a script's text only once for each connection
        return [_SCRIPTS[name], _digest(rest[0]), *rest[1:]]
    return [name, *(map(_without_sender, rest) if name == "LPUSH" else rest)]


def _without_sender(argument: Any) -> Any:
    """Returns a job of Celery's without its sender's process and trace, and any other argument as it is."""
    is_job = isinstance(argument, str) and '"delivery_tag"' in argument
    job = object_at(keys.parsed_body(argument.encode(), "") if is_job else None)
    if "task" not in (headers := object_at(job, "headers")):
        return argument
    return {"body": job.get("body")} | {name: headers.get(name) for name in ("task", "id", "eta", "expires")}


def _digest(argument: object) -> str:
    return sha1(str(argument).encode(errors="replace"), usedforsecurity=False).hexdigest()


def named_values(commands: Sequence[Command], replies: object = ()) -> list[Json]:
    """Returns the texts of commands or of their replies, each under the names that may mark it as a secret.

    Those are the last part of the first key, and the text before it or the fields that a read asks for.
    """
    keys = [each[1] for each in commands if each[1:] and isinstance(each[1], str)]
    texts = [*keys[-1:], *_texts_in(replies or [each[1:] for each in commands])]
    reads = (each for each in commands if name_of(each) in ("HGET", "HMGET"))
    names = [*keys[:1], *islice((each for read in reads for each in _texts_in([*read[2:]])), _FIELDS_MAX)]
    named = dict.fromkeys((name, text) for before, text in pairwise(texts) for name in (before, *names))
    return [{name.rpartition(":")[2]: text} for name, text in named if len(name) <= _NAME_LENGTH_MAX]


def _texts_in(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    for each in value.values() if isinstance(value, dict) else value if isinstance(value, list) else ():
        yield from _texts_in(each)


def is_turned_away(replies: Sequence[Any]) -> bool:
    """Returns whether the server has done nothing, and the client will try again by itself."""
    return all(str(object_at(each).get("error")).startswith(_TURNED_AWAY) for each in replies)


def given_replies(commands: Sequence[Command], result: object) -> list[Any]:
    """Returns the replies for an operator's result: one command's reply, or a list with one for each command."""
    inner = [each for each in commands if name_of(each) not in _FRAMING]
    given = result if isinstance(result, list) and len(result) == len(inner) > 1 else [result] * len(inner)
    replies = ["OK" if each == {} else write(each).decode() if isinstance(each, dict) else each for each in given]
    return replies if len(inner) == len(commands) else [*aborted(commands)[:-1], replies]


def is_transaction(commands: Sequence[Command]) -> bool:
    """Returns whether some commands are one transaction."""
    return (name_of(commands[0]), name_of(commands[-1])) == _FRAMING


def aborted(commands: Sequence[Command]) -> list[Any]:
    """Returns the replies to a transaction whose watched keys have changed."""
    return ["OK", *["QUEUED"] * (len(commands) - 2), None]


# --- the keys that a task has written ---------------------------------------------------------------------------

SERVER_QUESTION: Final = ("INFO", "server")


def run_id(reply: object) -> str:
    """Returns the id that a server has until it restarts, or "" if it does not tell."""
    found = re.search(r"run_id:(\w+)", str(reply))
    return found[1][:12] if found else ""


class KeyState(NamedTuple):
    """A key at one moment.

    Attributes:
        expires_ms: a wall-clock time, or 0.
        digest: "" if the key is missing, and ``_UNDESCRIBED`` if its value is too large or of another type.
        only_grew: the task has only added to it, so a larger size shows that nothing is lost.
    """

    expires_ms: int = 0
    size: int = 0
    digest: str = ""
    only_grew: bool = False

    def is_kept_in(self, now: KeyState | None, wall_ms: int) -> bool:
        """Returns whether a restarted server has this state, or a later one. ``now`` is None if unknown."""
        if 0 < self.expires_ms <= wall_ms:
            return True
        if now is None:
            return False
        is_equal = (now.digest, now.size) == (self.digest, self.size)
        if self.only_grew and self.size:
            return is_equal or now.size > self.size
        return is_equal and self.digest != _UNDESCRIBED


def written_keys(commands: Iterable[Command], table: CommandTable) -> dict[str, bool]:
    """Returns the first keys that some commands may write, each with whether they only add to it."""
    found: dict[str, bool] = {}
    for command in commands:
        is_adding = bool(_APPENDING.fullmatch(name_of(command))) or [name_of(command), *command[2:]] == _BY_ONE
        found |= {key: is_adding and found.get(key, True) for key in table.keys_of(command)}
    return dict([*found.items()][:KEYS_MAX])


def probe(key: str) -> Command:
    """Returns the command that asks for a key's state."""
    return ["EVAL", _PROBE, "1", key]


def state_of(reply: object, wall_ms: int) -> KeyState | None:
    """Returns the state in the reply to a ``probe``, or None if the server has refused that."""
    if not isinstance(reply, list):
        return None
    return KeyState(wall_ms + reply[0] if reply[0] >= 0 else 0, reply[1], reply[2][:16]) if reply else KeyState()


def states_in(outcome: Mapping[str, Any]) -> dict[str, KeyState]:
    """Returns the keys of a write's outcome. One that the server did not describe counts as written."""
    return {
        key: KeyState(*each) if each else KeyState(digest=_UNDESCRIBED) for key, each in outcome.get("keys", ())
    }


def assumed_states(commands: Sequence[Command], table: CommandTable) -> dict[str, KeyState]:
    """Stands in for ``states_in`` after an operator's word. ``SET NX`` has taken a lock; other writes end one."""
    states = dict.fromkeys(written_keys(commands, table), KeyState())
    for each in commands:
        if name_of(each) == "SET" and each[4:] and _possible_tokens(each):
            states[str(each[1])] = KeyState(_FAR_FUTURE_MS, 0, _digest(each[2])[:16])
    return states


def in_doubt(outcomes: Iterable[Mapping[str, Any]], server: str) -> dict[str, KeyState]:
    """Returns the keys that a task last wrote before the server's restart, from its writes' outcomes in order."""
    last: dict[str, tuple[str, KeyState]] = {}
    for each in outcomes:
        for key, state in states_in(each).items():
            only_grew = state.only_grew and (key not in last or last[key][1].only_grew)
            last[key] = each["server"], state._replace(only_grew=only_grew)
    return {key: state for key, (wrote_to, state) in last.items() if wrote_to != server or not server}


def may_see(commands: Iterable[Command], outcomes: Sequence[Mapping[str, Any]]) -> bool:
    """Returns whether some reads may show the writes that have these outcomes."""
    written = {key for each in outcomes for key in states_in(each)}
    return any(
        _OF_MANY_KEYS.fullmatch(name_of(command)) or not written.isdisjoint(map(str, command[1:]))
        for command in (commands if outcomes else ())
    )


class Locks:
    """The locks that a re-run believes it holds, because it has been given an earlier run's replies.

    A lock is an expiring key whose value is an argument of ``SET NX``, of ``SETNX``, or a token given to a script.
    """

    def __init__(self) -> None:
        self._tokens: dict[tuple[str, str], str] = {}  # by database and key
        self._held_until: dict[tuple[str, str], int] = {}

    def note_replayed(
        self, database: str, commands: Iterable[Command], states: Mapping[str, KeyState], last_ms: int
    ) -> list[str]:
        """Takes a replayed write. Returns the keys that it leaves locked beyond the earlier run's last step."""
        tokens = {_digest(each)[:16] for command in commands for each in _possible_tokens(command)}
        self._tokens |= {(database, key): each.digest for key, each in states.items() if each.digest in tokens}
        locked = []
        for key, state in states.items():
            if state.digest != _UNDESCRIBED:  # or else the write may have left a lock in place
                self._held_until.pop((database, key), None)
            if self._tokens.get((database, key)) == state.digest and state.expires_ms > last_ms:
                self._held_until[database, key] = 0
                locked.append(key)
        return locked

    def note_found(self, database: str, key: str, state: KeyState | None) -> None:
        """Takes the present state of a key that ``note_replayed`` has returned."""
        if state is not None and state.digest == self._tokens[database, key]:
            self._held_until[database, key] = state.expires_ms

    def note_written(self, database: str, written: Iterable[str]) -> None:
        """Takes a live write. It was sent while the locks held, so the run now deals with its keys by itself."""
        for key in written:
            self._held_until.pop((database, key), None)

    def has_lapsed(self, wall_ms: int) -> bool:
        """Returns whether some lock may have passed to another holder."""
        return any(each <= wall_ms for each in self._held_until.values())


def may_take_lock(commands: Iterable[Command]) -> bool:
    """Returns whether only the states of their keys can tell that some commands have taken no lock."""
    return any(map(_possible_tokens, commands))


def _possible_tokens(command: Command) -> Collection[Any]:
    name, words = name_of(command), [str(each).upper() for each in command[3:]]
    if name == "SETNX" or (name == "SET" and "NX" in words):
        return command[2:3]
    return [each for each in command[3:] if name in _WITH_KEY_COUNT and len(each) >= _TOKEN_LENGTH_MIN]
