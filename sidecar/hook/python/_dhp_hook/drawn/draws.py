"""Gives a re-run the values that earlier runs have drawn, and reports new ones to the sidecar.

Each draw has a key that a re-run derives again. ``bridge/steps/kinds/value.py`` describes the reports. A draw
of the agent's own code is reported with the run's next call or output. A secret, or a library's draw, is reported
only where it occurs.
"""

from _thread import RLock

from .. import runs, variables
from ..lazy import TYPE_CHECKING, Any, Callable, Lazy
from ..patching import Refused, identity, log_failure, log_once
from . import askers

if TYPE_CHECKING:
    from .. import proxy
    from ..work import background
    from . import keys, occurrences

    Draw = tuple[str, Any]
else:
    background = Lazy("work.background")
    keys = Lazy("drawn.keys")
    occurrences = Lazy("drawn.occurrences")
    proxy = Lazy("proxy")

REPEATS_MAX = 1000
"""How often one line's draws are recorded one by one. For a clock or an id, the count restarts at each call."""
STREAM_DRAWS = 4096
"""Beyond that, one seed stands for this many pseudo-random draws."""
HEADER_BYTES_MAX = 6000
"""A longer report is sent by itself."""
REPLY_BYTES_MAX = 256 << 10
"""More replies than this do not wait for the next call or output."""
TRIES_MAX = 3
LIBRARY_SEED = "order"
IDS_KEPT = 16
UNSENT_IDS_MAX = 256
"""How many of the libraries' newest ids a call is searched for."""
UNSENT_READINGS_MAX = 256
LEFT_CALLS, LEFT_MAX = 8, 48
"""How many of a run's calls are searched for the previous turn's draws, and how many of those are reported."""
NONCE_BYTES_MIN = 8

_urandom, _time_ns = runs.ORIGINALS


class Draws:
    """The draws of one run in this process.

    Attributes:
        clocks, values: the draws that the sidecar has not confirmed, by key. Every call repeats them, because a
            parallel call may overtake the one that carried them first.
        ticks: like ``clocks``, for readings that no output waits for; see ``note_tick``.
        clock, waits: its ``monotonic.Clock`` and its ``waits.Waits``, once it has used them.
        calls: how many calls it has made.
        read_names: by server and names of Redis commands, whether it reports their replies as values.
        longest_wait_ms: the length of the longest wait of earlier runs, or 0.
        ids: the keys of the ids among them and of the newest others, by their text.
        unsent_ids: the keys of the libraries' new ids that no call has had yet, by their text.
        secrets: see ``occurrences.Secret``.
        sources: the libraries' draws behind a reading, a rendering or an id; see ``clocks.handle``.
    """

    has_replayed_secret = False
    """Any run of this process has been given a replayed secret."""

    def __init__(self, run: runs.Run) -> None:
        self._run, self._lock = run, RLock()
        self._started, self._process = f"{_time_ns():016x}{_urandom(2).hex()}", ""
        self.clocks: dict[str, Any] = {}
        self.values: dict[str, Any] = {}
        self.ticks: dict[str, Any] = {}
        self._appended: dict[str, Any] = {}  # the readings that the channel has taken, which confirms nothing
        self._channel: proxy.Channel | None = None  # to a sidecar that has taken one of this run's reports
        self._channel_path = ""
        self.clock: Any = None
        self.waits: Any = None
        self.calls = self.longest_wait_ms = self._reply_bytes = 0
        self.read_names: dict[object, bool] = {}
        self.ids: dict[str, str] = {}
        self.unsent_ids: dict[str, str] = {}
        self.secrets: list[Any] = []
        self.sources: dict[object, tuple[Draw, ...]] = {}
        self._earlier: dict[str, Any] | None = None
        self._keys: dict[str, str] = {}  # of earlier draws, by each of their parts
        self._reported: set[str] = set()  # the keys of ``ids`` that the sidecar may have
        self._counters: dict[str, int] = {}
        self._repeats: dict[object, int] = {}
        self._streams: dict[object, list[Any]] = {}
        self._follows, self._may_have_left, self._tries, self._is_behind = True, False, 0, run.rerun
        self._waiters: set[str] = set()  # the packages that have waited
        self._unsent_readings: dict[str, tuple[str, Any]] = {}  # the others' newest ones, each with its package
        self._new_bytes: dict[bytes, None] = {}  # how the draws begin that no earlier run has had
        self._ciphertexts, self._may_encrypt = 0, not run.rerun

    # --- keys -------------------------------------------------------------------------------------------------

    def _scope(self) -> str:
        return str(keys.scope_of_process(self._run)) if self._run.scope else ""

    @property
    def process(self) -> str:
        """This process's name among those of the task: that of the earlier one whose place it takes."""
        self.fetch()
        self._process = self._process or f"{self._scope()}.{self._started}"
        return self._process

    def counted(self, place: str) -> str:
        """Returns the key of the next draw at a place."""
        with self._lock:
            count = self._counters[place] = self._counters.get(place, -1) + 1
        return f"{place}-{count}"

    def line_key(self, frame: Any, kind: str) -> str:
        """Returns a key that costs little: by line and by order."""
        code = frame.f_code
        return self.counted(f"{frame.f_globals.get('__name__')}:{code.co_name}:{frame.f_lineno}:{kind}")

    def own_key(self, frame: Any, kind: str, *, is_clock: bool = False) -> str:
        """Returns the key of a draw of the agent's, by its site and variables.

        A reading has a second part, by its site alone. Any other value must not pass to another caller.
        """
        if runs.IS_COMMAND or kind == LIBRARY_SEED:  # a test suite draws much, and a library's variables may vary
            return self.line_key(frame, kind)
        return " ".join(map(self.counted, keys.places(frame, kind)[: 1 + is_clock]))

    def is_repeated(self, frame: Any) -> bool:
        """Counts a draw, and returns whether its line has drawn too often since the run's last call."""
        line = identity(frame.f_code), frame.f_lasti  # hashing the code itself is slow
        count = self._repeats[line] = self._repeats.get(line, 0) + 1
        return count > REPEATS_MAX

    # --- replaying --------------------------------------------------------------------------------------------

    def fetch(self) -> None:
        """Takes the place of an earlier process, once. Without its values an effect diverges, which is safe."""
        if self._earlier is None and self._run.rerun:
            with self._lock:
                if self._earlier is None:
                    self._earlier = {}
                    answer = self.ask({"scope": self._scope()})
                    if "values" not in answer:
                        log_once("a re-run draws new values, because the recorded ones cannot be fetched")
                    self._earlier, self._process = answer.get("values", {}), answer.get("process", "")
                    self.longest_wait_ms = answer.get("longest_wait_ms", 0)
                    self._keys = {part: key for key in self._earlier for part in key.split(" ")}

    def earlier(self, key: str, *, is_secret: bool = False) -> "Draw | None":
        """Returns the earlier draw for a key, once, and only while the run follows its journal."""
        if not self._run.rerun:
            return None
        with self._lock:
            self.fetch()
            values = self._earlier or {}
            found = next((each for each in map(self._keys.get, key.split(" ")) if each in values), None)
            if found is not None and self._follows and (self._may_have_left or is_secret):
                self._may_have_left = False
                if "follows" not in self.ask({}):  # nobody can tell
                    self._may_have_left = True
                    return None
            value = values.pop(found) if found is not None and self._follows else None
            return None if found is None or value is None else (found, value)

    def earlier_reply(self, key: str) -> Any:
        """Returns the reply to an earlier run's read, or None. Its key has the request, so no miss voids it."""
        self.fetch()
        return (self._earlier or {}).pop(key, None)

    def forget_replies(self) -> None:
        """Drops the earlier runs' replies that this run has not been given."""
        earlier = self._earlier or {}
        for key in [key for key in earlier.copy() if key.startswith("redis:")]:
            earlier.pop(key, None)

    def note_reply(self, key: str, reply: Any, size: int) -> None:
        """Keeps the reply to a read for the next report."""
        self.note(key, reply)
        self._reply_bytes += size
        if self._reply_bytes > REPLY_BYTES_MAX:
            self.flush()

    def is_behind(self) -> bool:
        """Returns whether a re-run has yet to repeat a recorded step. It may block."""
        if self._is_behind and self._follows and self._may_have_left:
            self._may_have_left = "follows" not in self.ask({})
        return self._is_behind and self._follows

    def keep_waits(self) -> None:
        """Lets all further waits of a re-run keep their length."""
        self.longest_wait_ms = 0
        if self.waits:
            self.waits.may_shorten = False

    def ask(self, request: "dict[str, Any]") -> "dict[str, Any]":
        """Returns the sidecar's answer, or {} if there is none. It blocks."""
        import json

        try:
            answer = dict(json.loads(proxy.fetch("/.dhp/values", self._run.token, json.dumps(request).encode())))
        except (OSError, ValueError):
            return {}
        self._channel_path = answer.get("channel", "")
        self._follows &= answer.get("follows", True)
        self._is_behind = answer.get("is_behind", self._is_behind)
        self._tries = 0 if "follows" in answer else self._tries + 1
        return answer

    # --- drawing ----------------------------------------------------------------------------------------------

    def own(self, frame: Any, kind: str, new: Any, *, is_clock: bool = False) -> Any:
        """Returns the value of a draw of the agent's: an earlier run's, or else ``new``, which is JSON."""
        if found := self.earlier(key := self.own_key(frame, kind, is_clock=is_clock)):
            return found[1]
        self.note(key, new, is_clock=is_clock)
        return new

    def note(self, key: str, value: Any, *, is_clock: bool = False) -> None:
        """Keeps a new draw for the next report."""
        with self._lock:
            (self.clocks if is_clock else self.values)[key], self._tries = value, 0
        runs.note_news(self._run.token)

    def generator(self, frame: Any, make: "Callable[[int], Any]", *, is_own: bool = True) -> Any:
        """Returns the generator for one pseudo-random draw. Its seed is the drawn value."""
        stream = self._streams.setdefault((identity(frame.f_code), frame.f_lasti), [-1, None, frame.f_code])
        stream[0] += 1
        if stream[0] < REPEATS_MAX or (stream[0] - REPEATS_MAX) % STREAM_DRAWS == 0:
            seed = self.own(frame, "seed" if is_own else LIBRARY_SEED, _urandom(16).hex())
            generator = stream[1] = make(int(seed, 16))
            return generator
        return stream[1]

    def own_id(self, frame: Any, kind: str, new: str, *, is_given: bool = False) -> str:
        """Like ``own``, for an id. With ``is_given``, ``new`` is an earlier run's id, and stays."""
        if self.is_repeated(frame):
            return new
        found = self.earlier(key := self.own_key(frame, kind))
        # An id that was in a call is given by that call's key.
        if found and (found[1] == new or not (is_given or self._run.is_taken(found[1]))):
            self._run.given.add(found[1])
            return str(found[1])
        with self._lock:
            self.note(key, new)
            self.ids[new] = key
        return new

    def of_library(self, frame: Any, kind: str, new: Any) -> "Draw":
        """Returns the key and the value of a library's draw. It was recorded only if it occurred somewhere."""
        key = self.line_key(frame, kind)
        return self.earlier(key) or (key, new)

    def note_librarys_reading(self, frame: Any, key: str, value: Any, *, is_wall: bool) -> None:
        """Keeps a library's reading. It is recorded if that library waits, since it may end a time budget.

        Another module of the library may sign requests with the wall clock, so there only the same module counts.
        """
        module = str(frame.f_globals.get("__name__"))
        reader = f"{module}." if is_wall else module.partition(".")[0]
        with self._lock:
            if reader not in self._waiters:
                self._unsent_readings[key] = reader, value
                if len(self._unsent_readings) > UNSENT_READINGS_MAX:
                    del self._unsent_readings[next(iter(self._unsent_readings))]
            elif not self.is_repeated(frame):
                self.ticks[key] = value

    def note_waiter(self, module: str) -> None:
        """Notes that a library's module waits, so that its readings are recorded."""
        with self._lock:
            self._waiters |= (readers := {f"{module}.", module.partition(".")[0]})
            for key in [key for key, (reader, _) in self._unsent_readings.items() if reader in readers]:
                self.ticks[key] = self._unsent_readings.pop(key)[1]

    def note_tick(self, frame: Any, key: str, value: Any) -> None:
        """Keeps the agent's new reading of a monotonic clock for the next report.

        A line's first one after a call may stamp that call's answer. The others must not hold up each token.
        """
        if self._repeats.get((identity(frame.f_code), frame.f_lasti)) == 1:
            self.note(key, value, is_clock=True)
        else:
            with self._lock:
                self.ticks[key] = value

    def readings(self) -> "dict[str, Any]":
        """Returns the readings that the sidecar has not confirmed."""
        with self._lock:
            return self._appended | self.clocks | self.ticks

    # --- ciphers ----------------------------------------------------------------------------------------------

    @property
    def watches_ciphers(self) -> bool:
        """Whether a ciphertext must be checked, or noted for the next run."""
        return not self._may_encrypt or self._ciphertexts < REPEATS_MAX

    def note_new_bytes(self, drawn: object) -> None:
        """Notes a draw that was not replayed."""
        if not self._may_encrypt and type(drawn) is bytes and len(drawn) >= NONCE_BYTES_MIN:
            self._run.remember(self._new_bytes, drawn[:NONCE_BYTES_MIN], None)

    def check_ciphertext(self, parameters: bytes, digest: str) -> None:
        """Lets the agent have a ciphertext if an earlier run has made the same, or its key or nonce is new.

        Any other may be derived from a replayed secret, so the sidecar decides.

        Raises:
            Refused: the task waits for a review.
        """
        self.fetch()
        if (key := f"cipher:{digest}") in self._keys:
            return
        starts = (parameters[at : at + NONCE_BYTES_MIN] for at in range(len(parameters)))
        if Draws.has_replayed_secret and not (
            self._may_encrypt or any(each in self._new_bytes for each in starts)
        ):
            if "follows" not in self.ask({"encrypts": True}):
                raise Refused("dhp-sidecar has withheld a ciphertext, because its nonce may have been used before")
            self._may_encrypt = True
        self._ciphertexts += 1
        if self._ciphertexts <= REPEATS_MAX:
            self.note(key, 1)

    # --- reporting --------------------------------------------------------------------------------------------

    def report_of_call(self, text: str, headers: str, body: bytes, varying: "list[str]") -> "dict[str, Any]":
        """Returns the members of ``DHP-Fresh`` for a call that is being made now."""
        import json

        self._may_have_left, self.calls = True, self.calls + 1
        self._repeats.clear()
        for each in [each for each in [*self.unsent_ids][-UNSENT_IDS_MAX:] if each in text]:
            if key := self.unsent_ids.pop(each, ""):
                self.note(key, each)
        self._reported = {*self.ids.copy().values()}
        may_occur = self.secrets or (varying and self.sources)
        secrets, texts = occurrences.secrets_in(self.secrets, text, headers, body) if may_occur else ({}, [])
        reached = occurrences.sources_of(self.sources, varying) if may_occur else {}
        has_draws = self.clocks or self.values or self.ticks or self._appended or self.waits
        if has_draws and len(json.dumps(self._report())) > HEADER_BYTES_MAX:
            self.flush()
        report = self._report(**secrets, reached=reached, left=self._left_in(text))
        if len(json.dumps([report, texts])) > 2 * HEADER_BYTES_MAX:  # these draws are not replayed
            report, texts = self._report() if self.flush() else {}, texts[:16]
        return ({"drawn": report} if report else {}) | ({"secrets": texts} if texts else {})

    def _left_in(self, text: str) -> "dict[str, Any]":
        """Returns the libraries' draws that the previous turn has left in memory, and that a call now has."""
        previous = self._run.previous
        if previous is None or previous.drawn is None or self.calls > LEFT_CALLS:
            return {}
        found = occurrences.in_question(previous, previous.drawn.sources, text)
        return dict([(key, value) for key, value in found.items() if key not in previous.sent][:LEFT_MAX])

    @property
    def has_ended(self) -> bool:
        """Whether the sidecar has taken none of the last reports, as for a run that has ended."""
        return self._tries >= TRIES_MAX

    @property
    def has_news(self) -> bool:
        """Whether it has draws that the sidecar has not confirmed."""
        return bool(self.clocks or self.values or not all(each.is_reported for each in self.secrets[:]))

    def before_output(self, output: Any) -> None:
        """Reports the draws that an ``occurrences.Output`` may depend on."""
        if self.has_ended:
            return
        if not (self.has_news or self.ids or output.is_question):
            return
        with self._lock:
            for each in [*filter(output.has_only_as_address, self.ids)]:
                if (key := self.ids.pop(each)) not in self._reported:
                    self.values.pop(key, None)
                elif each.replace("-", "") in output.task_ids:  # a second task must not get the same id
                    self.note(key, None)
        unsent = [each for each in self.secrets if not each.is_reported]
        secrets = occurrences.secrets_in(unsent, output.content, "", b"")[0] if unsent else {}
        if output.is_question:
            for key, value in occurrences.in_question(self._run, self.sources, output.content).items():
                self.note(key, value)
        if not any(secrets.values()) and not output.is_question and self._append_readings():
            return
        if self.flush(secrets):
            for each in unsent:
                each.is_reported |= each.key in secrets["secrets"]
            self._channel = proxy.channel(self._channel_path) if self._channel_path else None

    def _append_readings(self) -> bool:
        """Sends the new draws without waiting, if all are readings. Returns whether that has worked."""
        import json

        with self._lock:
            if self._channel is None or self.values:
                return False
            if new := self.clocks | self.ticks:
                line = json.dumps({"token": self._run.token, "process": self.process, "clocks": new}).encode()
                if len(line) > HEADER_BYTES_MAX or not self._channel.append(line):
                    return False
                self._appended |= new
                self.ticks, self.clocks = {}, {}
        return True

    def flush(self, secrets: "dict[str, Any] | None" = None) -> bool:
        """Sends the unconfirmed draws to the sidecar, and returns whether it has them. It blocks."""
        with self._lock:
            if (report := self._report(**secrets or {})) and "follows" not in self.ask(report):
                return False
            self._reply_bytes = 0
            if "waits" in report:
                self.waits.confirm(report["waits"])
            self.ids = dict([*self.ids.items()][-IDS_KEPT:])
            self._reported = {*self.ids.values()}
            self._run.index_ids({each.replace("-", "") for each in self.ids})
            self._appended = {}
            self.ticks, self.clocks, self.values = {}, {}, {}  # last, because ``has_news`` takes no lock
        return True

    def _report(self, **more: Any) -> "dict[str, Any]":
        with self._lock:
            members = {"clocks": self.readings(), "values": self.values, **more}
            members["waits"] = self.waits.unconfirmed() if self.waits else {}
            report = {name: dict(each) for name, each in members.items() if each}
        return report and {"process": self.process, **report}


def of(run: runs.Run) -> "Draws | None":
    """Returns a run's draws, or None within a recorded function, which is replayed whole."""
    draws: Draws | None = run.drawn
    if draws is None and not run.token.startswith("fn"):
        made = Draws(run)
        with runs.lock:
            draws = run.drawn = run.drawn or made  # another thread may have been faster
    return draws


def fetch_ids(run: runs.Run) -> None:
    """Fetches the ids and draws of earlier runs. Without them an effect diverges, which is safe. It blocks."""
    try:
        if (draws := of(run)) is not None:
            draws.fetch()
        answer = variables.parse(proxy.fetch("/.dhp/ids", run.token).decode())
        run.recorded, run.watched = dict(answer["ids"]), answer.get("watched", [])
    except Exception as error:
        run.recorded = run.recorded or {}
        text = f"a re-run makes new ids, because the recorded ones cannot be fetched: {type(error).__name__}"
        log_once(text) if isinstance(error, OSError) else log_failure(text, error)


def drawn_id(run: runs.Run, frame: Any, kind: str, new: str) -> str:
    """Returns the id that a generator gives to the code in a frame."""
    frame, origin, _ = askers.of_value(frame)
    draws = of(run)
    if draws is None or origin not in (askers.AGENT, askers.LIBRARY):
        return new
    if origin is askers.AGENT:
        return str(draws.own_id(frame, kind, new))
    draw = draws.of_library(frame, kind, new)
    run.remember(draws.sources, draw[1], (draw,))
    if draw[1] == new:
        run.remember(draws.unsent_ids, new, draw[0])
    return str(draw[1])


def drawn_secret(run: runs.Run, frame: Any, kind: str, draw: "Callable[[Any], tuple[Any, Any]]") -> "list[Any]":
    """Draws from a source of keys and nonces. Returns the result in a list, or [] to leave it to the source.

    Args:
        run: the current run.
        frame: the caller of the source.
        kind: the source and the size of the draw.
        draw: is given an earlier run's entropy, or None. Returns the result, and the entropy that it has used.
    """
    frame, origin, is_id = askers.of_value(frame)
    if origin is not askers.AGENT or (draws := of(run)) is None or draws.is_repeated(frame):
        return []
    key = draws.own_key(frame, kind)
    may_be_anothers = not is_id and run.rerun and len(runs.known()) > 1 and background.is_in_doubt()
    found = None if may_be_anothers else draws.earlier(key, is_secret=not is_id)
    result, entropy = draw(found and found[1])
    Draws.has_replayed_secret |= bool(found) and not is_id
    draws.note_new_bytes(None if found else result)
    if len(str(entropy)) > HEADER_BYTES_MAX:  # data, and no token
        return [result]
    if not is_id:
        draws.secrets.append(occurrences.Secret(found[0] if found else key, entropy, result, frame))
        del draws.secrets[:-REPEATS_MAX]
        runs.note_news(run.token)
    elif not found:
        draws.note(key, entropy)
    return [result]
