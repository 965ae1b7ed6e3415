"""One command, pipeline or transaction that the agent's own Redis client sends.

A command is a list of arguments. An argument, or a string in a reply, is a text, or ``{bytes}`` in base64 if it is
no UTF-8. An error in a reply is ``{error}``, with the server's line. Other types of replies are the hook's affair.

An outcome has the ``replies``, or ``failed`` if the connection broke, with ``refused`` if nothing was done.
That of a write also has its ``db``, the ``server``'s run id, and the ``keys`` as the write has left them. So a
re-run can tell whether a key has changed; see ``WrittenKeys``. It has ``job`` if it adds a job for a worker, and
``queue`` if the agent's own process takes its jobs from one of those keys.
"""

from __future__ import annotations

import re
from bisect import bisect
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from hashlib import sha1
from itertools import accumulate, islice, pairwise
from operator import itemgetter
from typing import Any, Final, NamedTuple

from bridge.calls.identity import keys
from bridge.calls.identity.fresh import FRESH_HEADER
from bridge.calls.identity.keys import Call, CallContext, Effect
from bridge.jsontext import Json, object_at, write
from bridge.step_kinds import StepKind

Command = Sequence[Any]

IN_DOUBT, NOT_DONE = 500, 503
"""The statuses of the outcomes that are no answers; see ``kinds.http``."""
KEYS_MAX: Final = 1000
"""How many keys of one write are noted."""
MOVED: Final = "a key that an earlier run wrote in Redis has expired or changed, or may have been lost"
LATER_WRITE: Final = "a read that has no recording would see a write which this run has yet to repeat"

_FRAMING: Final = ("MULTI", "EXEC")
_SCRIPTS: Final = {"EVAL": "EVALSHA", "EVAL_RO": "EVALSHA_RO"}
_WITH_KEY_COUNT: Final = ("EVAL", "EVALSHA", "FCALL")
_WITH_PASSWORDS: Final = ("ACL", "AUTH", "CONFIG", "HELLO", "MIGRATE", "SENTINEL")
_TURNED_AWAY: Final = ("NOSCRIPT", "MOVED", "ASK", "TRYAGAIN", "LOADING")
"""A client hides these errors by trying again. Another process may not meet them."""
_OF_MANY_KEYS: Final = re.compile(r"KEYS|SCAN|RANDOMKEY|DBSIZE|FT\..*")
_NAMES_SHOWN, _NAME_LENGTH_MAX = 4, 200
_FIELDS_MAX, _TOKENS_MAX = 32, 500
_UNDESCRIBED: Final = "?"
_TOKEN_MEMBERS: Final = ("text", "content", "delta", "response", "thinking", "reasoning_content")
_NO_TOKENS: Final = re.compile(r"\.done|\.completed|arguments")
"""The types of the events that repeat an answer, or hold a tool call."""
_A2A_UPDATE: Final = re.compile(r'"artifact(-update|Update)"|"state": ?"(working|TASK_STATE_WORKING)"')
_TRENDS: Final = {
    **dict.fromkeys(("INCR", "INCRBY", "LPUSH", "RPUSH", "SADD", "XADD", "ZADD"), 1),
    **dict.fromkeys(("DECR", "DECRBY", "DEL", "UNLINK"), -1),
}
_PROBE: Final = """
if ARGV[1] then redis.call('SELECT', ARGV[1]) end
local function ask(name, ...) return redis.call(name, KEYS[1], ...) end
local function digest(text) return redis.sha1hex(text):sub(1, 16) end
local kind, size, content, ends = ask('TYPE').ok, 0, nil, {}
if kind == 'none' then return {} end
local counting = ({list = 'LLEN', hash = 'HLEN', set = 'SCARD', zset = 'ZCARD', stream = 'XLEN'})[kind]
if counting then size = ask(counting) end
if kind == 'list' then ends = {digest(ask('LINDEX', 0)), digest(ask('LINDEX', -1))} end
if kind == 'string' and ask('STRLEN') <= 1048576 then
  content = {ask('GET')}
  if #content[1] < 16 and content[1]:match('^%-?%d+$') then kind, size = 'counter', tonumber(content[1]) end
elseif size <= (kind == 'list' and 32 or 256) then
  if kind == 'list' then content = ask('LRANGE', 0, -1) end
  if kind == 'zset' then content = ask('ZRANGE', 0, -1, 'WITHSCORES') end
  if kind == 'set' then content = ask('SMEMBERS') end
  if kind == 'hash' then
    content = ask('HKEYS')
    for at, field in ipairs(content) do content[at] = field .. '=' .. ask('HGET', field) end
  end
  if kind == 'hash' or kind == 'set' then table.sort(content) end
end
local deadline = tonumber(redis.pcall('PEXPIRETIME', KEYS[1])) or 0
return {ask('PTTL'), size, content and digest(table.concat(content, ' ')) or '?', deadline, kind, ends}
"""
"""Describes a key, and changes nothing; see ``KeyState``. A script's ``SELECT`` ends with the script."""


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

    def writes_of_one_key(self) -> list[str]:
        """Returns the names of the known writes whose only key is their first argument, and which never block."""
        rows = ((name, _items(row)) for name, row in self._rows.items())
        return [
            name
            for name, row in rows
            if row[3:6] == [1, 1, 1] and "write" in _items(row[2])
            if not any(flag in _items(row[2]) for flag in ("movablekeys", "blocking"))
        ]

    def key_questions(self, commands: Iterable[Command]) -> list[Command]:
        """Returns the commands that ask for the keys of those writes whose keys have no fixed places."""
        return [["COMMAND", "GETKEYS", *command] for command in commands if self._keys_of(command) is None]

    def keys_of(self, commands: Iterable[Command], replies: Iterable[object]) -> list[Sequence[Any]]:
        """Returns the keys that each command may write, given the replies to ``key_questions``."""
        told = map(_items, replies)
        return [next(told, ()) if keys is None else keys for keys in map(self._keys_of, commands)]

    def _keys_of(self, command: Command) -> Sequence[Any] | None:
        if name_of(command) in _WITH_KEY_COUNT and command[2:] and str(command[2]).isdecimal():
            return command[3 : 3 + int(command[2])]
        if self.is_read(command) or not (row := self._row(command))[5:]:
            return ()
        if "movablekeys" in _items(row[2]):
            return None
        first, last, step = row[3:6]
        return command[first : (last + 1) or None : step] if first > 0 else ()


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


def only_counts(commands: Sequence[Command]) -> bool:
    """Returns whether commands only add to numbers, as a spent credit does. That is never bookkeeping."""
    return all(re.fullmatch("[HZ]?(?:INCR|DECR).*|MULTI|EXEC", name_of(command)) for command in commands)


# --- messages ---------------------------------------------------------------------------------------------------


def is_message(command: Command) -> bool:
    """Returns whether a command publishes a message."""
    return name_of(command) in ("PUBLISH", "SPUBLISH") and len(command) == 3


class Channels:
    """Tells the progress that one run publishes from its effects.

    Attributes:
        of_tokens: the channels that have got two successive parts of a model's stream.
    """

    def __init__(self) -> None:
        self.of_tokens: set[str] = set()
        self._begun: dict[str, str] = {}  # by channel, the beginning of a stream that it has got

    def is_progress(self, channel: str, message: str, answers: Iterable[tuple[Sequence[object], bool]]) -> bool:
        """Judges a message, given the events of the model's last answers, each with whether it has ended."""
        body, begun = keys.parsed_body(message.encode(errors="replace"), ""), self._begun.get(channel, "")
        texts, is_event = {message, *_texts_in(body)} - {""}, False
        for events, has_ended in answers:
            is_event |= len(events) > 1 and body in events
            for beginnings in _beginnings(events):
                is_next = bool(begun) and any(begun + text in beginnings for text in texts)
                # A whole answer may be the task's result, and so an effect.
                found = max(texts.intersection(beginnings[:-1] if has_ended else beginnings), default="")
                if is_next or (begun and found != begun and found.startswith(begun)):
                    self.of_tokens.add(channel)
                if is_next or found:
                    self._begun[channel] = found
                    return True
        is_named = "progress" in channel.lower()
        return is_event or is_named or channel in self.of_tokens or bool(_A2A_UPDATE.search(message))


def _beginnings(events: Sequence[object]) -> list[list[str]]:
    """Returns, for the text and for the reasoning of a stream, how each reads after every token."""
    tokens: dict[str, list[str]] = {}
    pending = [event for event in events if not _NO_TOKENS.search(str(object_at(event).get("type")))]
    for value in pending:  # it grows by the values inside
        for name, inner in object_at(value).items():
            if name in _TOKEN_MEMBERS and inner and isinstance(inner, str):
                tokens.setdefault(name, []).append(inner)
            pending += inner if isinstance(inner, list) else [inner]
    return [[*accumulate(parts[:_TOKENS_MAX])] for parts in tokens.values()]


# --- the keys that a task has written ---------------------------------------------------------------------------

SERVER_QUESTION: Final = ("INFO", "server")


def run_id(reply: object) -> str:
    """Returns the id that a server has until it restarts, or "" if it does not tell."""
    found = re.search(r"run_id:(\w+)", str(reply))
    return found[1][:12] if found else ""


class KeyState(NamedTuple):
    """A key at one moment. Release 0.6.0 has stored only the first four members.

    Attributes:
        expires_ms: a time on the sidecar's clock, or 0.
        size: the number of its items, or the value of a counter.
        digest: "" if the key is missing, and ``_UNDESCRIBED`` if its value is too large or of another type.
        trend: 1 if the task has only added to it, -1 if it has only taken away, None for neither, 0 otherwise.
        deadline: its expiry on the server's clock, -1 if it has none, or 0 if the server does not tell.
        kind: its type, or "counter".
        ends: the digests of a list's first and last items.
    """

    expires_ms: int = 0
    size: int = 0
    digest: str = ""
    trend: int | None = None
    deadline: int = 0
    kind: str = ""
    ends: Sequence[str] = ()

    def is_kept_in(self, now: KeyState, *, has_restarted: bool) -> bool:
        """Returns whether a key is still as a write has left it.

        A server that has not restarted has lost nothing. There others may have used a key that the write has
        removed, or have gone on with a shared counter or collection.
        """
        has_same_ends = not self.ends or self.ends == now.ends
        is_equal = self.size == now.size and self.deadline in (0, now.deadline) and has_same_ends
        if has_restarted:
            return is_equal and self.digest == now.digest != _UNDESCRIBED
        if not (self.digest and now.digest):
            return not self.digest
        if is_equal and (self.digest == now.digest or _UNDESCRIBED in (self.digest, now.digest)):
            return True
        if self.kind == now.kind == "counter" and self.deadline == now.deadline > 0:
            return True  # a new key would have another expiry
        has_kept_end = not self.ends or not {*self.ends}.isdisjoint(now.ends)
        return has_kept_end and (now.size - self.size) * (self.trend or 0) > 0


def probe(key: object, database: str = "") -> Command:
    """Returns the command that asks for a key's state. ``database`` is "" for the connection's own."""
    return ["EVAL", _PROBE, "1", key, *filter(None, [database])]


def state_of(reply: object, wall_ms: int) -> KeyState | None:
    """Returns the state in the reply to a ``probe``, or None if the server has refused that."""
    if not isinstance(reply, list):
        return None
    if not reply:
        return KeyState()
    ttl_ms, size, digest, *others = reply
    return KeyState(wall_ms + ttl_ms if ttl_ms >= 0 else 0, size, digest, None, *others)


def written_keys(commands: Sequence[Command], keys: Sequence[Sequence[Any]]) -> list[tuple[Any, int | None]]:
    """Returns the first keys that some commands may write, each with its ``trend``."""
    found: dict[str, tuple[Any, int | None]] = {}
    for command, own_keys in zip(commands, keys, strict=True):
        name = name_of(command)
        sign = -1 if name.endswith("BY") and str(command[-1]).startswith("-") else 1
        trend = None if "EXPIRE" in name else sign * _TRENDS.get(name, 0)
        for key in own_keys:
            found[str(key)] = key, _joined(found.get(str(key), (key, None))[1], trend)
    return [*found.values()][:KEYS_MAX]


def _joined(earlier: int | None, later: int | None) -> int | None:
    if earlier is None or later is None:
        return later if earlier is None else earlier
    return later if later == earlier else 0


def has_left_keys_alone(commands: Sequence[Command], replies: Sequence[Any]) -> bool:
    """Returns whether a step only published, or was a failed try for a lock, whose key is another client's."""
    name, options = name_of(commands[0]), {str(word).upper() for word in commands[0][3:]}
    is_try = name == "SETNX" or (name == "SET" and "NX" in options and "GET" not in options)
    return all(map(is_message, commands)) or (is_try and not any(replies))


def adds_job(commands: Iterable[Command]) -> bool:
    """Returns whether a step adds a job of Celery's or BullMQ's, whose keys are a worker's from then on."""
    for command in commands:
        endings = {str(word).rpartition(":")[2] for word in command[3:]}
        is_bulls = name_of(command) in _WITH_KEY_COUNT and endings >= {"meta", "id", "events"}
        if is_bulls or (name_of(command) == "LPUSH" and _without_sender(command[-1]) != command[-1]):
            return True
    return False


def may_see(commands: Iterable[Command], outcomes: Sequence[Mapping[str, Any]]) -> bool:
    """Returns whether some reads may show the writes that have these outcomes."""
    written = {str(key) for outcome in outcomes for key, _ in outcome["keys"]}
    return any(
        _OF_MANY_KEYS.fullmatch(name_of(command)) or not written.isdisjoint(map(str, command[1:]))
        for command in (commands if outcomes else ())
    )


class Written(NamedTuple):
    """A task's last write to a key. ``state`` is None if the agent died before the server described the key."""

    database: str
    key: Any
    server: str
    state: KeyState | None
    is_job: bool = False


class WrittenKeys:
    """The keys of one server as earlier runs have left them. A re-run that replays their writes relies on that.

    Args:
        outcomes: those of the writes, oldest first.
        alive_ms: the last time at which an earlier run is known to have been at work. It has outlived the keys
            that had expired by then.
    """

    def __init__(self, outcomes: Iterable[Mapping[str, Any]], alive_ms: int) -> None:
        self._keys: dict[tuple[str, str], Written] = {}
        self._alive_ms, self._delay_ms = alive_ms, 0
        self._unseen: set[str] = set()  # the run ids of the servers that have a write which no key shows
        for outcome in outcomes:
            self._add(outcome)
        expiring = (
            (key.state.expires_ms, name) for name, key in self._keys.items() if key.state and not key.is_job
        )
        self._expiries = sorted(expiring)

    def _add(self, outcome: Mapping[str, Any]) -> None:
        database, server, is_seen = outcome["db"], outcome["server"], False
        for key, members in outcome["keys"]:
            state, earlier = members and KeyState(*members), self._keys.get((database, str(key)))
            is_seen |= bool(state and (state.digest or state.trend == -1))
            if state and earlier and earlier.state:
                state = state._replace(trend=_joined(earlier.state.trend, state.trend))
            is_job = "job" in outcome or "queue" in outcome
            self._keys[database, str(key)] = Written(database, key, server, state, is_job)
        if not is_seen or len(outcome["keys"]) >= KEYS_MAX:
            self._unseen.add(server)

    def forget(self, database: str, keys: Iterable[object]) -> None:
        """Leaves out keys that this run has really written."""
        for key in keys:
            self._keys.pop((database, str(key)), None)

    def assume(self, database: str, command: Command, keys: Iterable[object], server: str) -> None:
        """Takes a write that has happened by an operator's word. Only a ``SET`` says what it has left."""
        self.forget(database, keys)
        if name_of(command) in ("SET", "SETNX") and command[2:] and isinstance(value := command[2], str):
            state = KeyState(0, int(value) if re.fullmatch(r"-?[0-9]{1,15}", value) else 0, _digest(value)[:16])
            self._keys[database, str(command[1])] = Written(database, command[1], server, state)

    @property
    def expected(self) -> list[Written]:
        """The keys to compare."""
        keys = self._keys.values()
        return [key for key in keys if not (key.state and 0 < key.state.expires_ms <= self._alive_ms)]

    def has_moved(self, server: str, found: Sequence[KeyState | None], wall_ms: int) -> bool:
        """Returns whether the server, with this run id and these states of ``expected``, contradicts a replay."""
        self._delay_ms = wall_ms - self._alive_ms
        is_kept = all(_is_kept(key, now, server) for key, now in zip(self.expected, found, strict=True))
        has_unseen_loss = any(not server or wrote_to != server for wrote_to in self._unseen)
        return not is_kept or has_unseen_loss or self.has_expired(wall_ms)

    def has_expired(self, wall_ms: int) -> bool:
        """Returns whether a key has expired that a run without the interruption would still have at this point."""
        first, end = (bisect(self._expiries, ms, key=itemgetter(0)) for ms in (wall_ms - self._delay_ms, wall_ms))
        keys = (self._keys.get(name) for _, name in self._expiries[first:end])
        return any(key and key.state and key.state.expires_ms for key in keys)


def _is_kept(written: Written, now: KeyState | None, server: str) -> bool:
    has_restarted = not server or server != written.server
    if written.is_job and not has_restarted:
        return True
    if now is None:
        return False
    if written.state is None:  # a key that expires may be another client's lock by now
        return not has_restarted and bool(now.digest) and not now.expires_ms
    return written.state.is_kept_in(now, has_restarted=has_restarted)
