"""Drawn values: the random numbers, ids and clock readings that a re-run is given again.

The hook gives each draw a key, and reports it with the run's next call or before its next output. A report becomes
``values`` entries, which are about no call. Each has the ``run`` and the ``process`` that drew, and some of these:

- ``clocks``: readings by key, in clear.
- ``drawn``: other values by key, encrypted. With ``secret``, they come from a source of keys and nonces, and
  ``content`` identifies the call in which they occurred. ``null`` withdraws a value. The outcomes of most
  Redis reads are such values too.
- ``texts``: by key, how those secrets begin where they occurred; encrypted.
- ``left``: the libraries' draws in this call that were made for the task that it is ``after``; encrypted. They are
  for that task's rehearsal.
- ``waits``: the sleeps and timers that have begun or ended; see ``wait``. Such an entry counts as a step.
- ``misused``: the keys of replayed secrets that have occurred in another call or output than before.
- ``cleared``: the keys of replayed secrets whose outputs this run has repeated.
- ``refused``: the label of a call or an output that was not sent. With ``shared``, it held another task's secrets,
  whose ``marks`` are encrypted. With ``unchecked``, it names an unrecorded use or a withheld ciphertext.

An entry with none of them says that a process of this run has taken that process's values. A process is named
``SCOPE.START``: equal commands have one scope, and take the earlier processes' values in starting order.

Reports travel in a call's ``DHP-Fresh`` header: ``drawn``, the ``secrets`` to redact, and ``exact`` if clock
readings count in effects. The rest go to ``POST /.dhp/values`` before the agent writes a response or starts a
program. The readings before a response may also take a channel without answers.
A ciphertext's digest is a value with the key ``cipher:DIGEST``. Before a re-run gets another ciphertext
without a new nonce, its hook posts ``encrypts``. An empty answer withholds it.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from bridge.advice import is_condition
from bridge.calls.identity.keys import Call
from bridge.calls.services.apis import MODELS
from bridge.calls.stored.ledger import SECRET_REUSED, SECRET_SHARED, CallPhase
from bridge.journal import TERMINAL, Kind
from bridge.jsontext import Json, object_at
from bridge.lifecycle.queue import was_turned_away
from bridge.review import DONE
from bridge.steps.kinds.secret import Name, ShownSecrets, marks_of
from bridge.steps.kinds.wait import WaitOrder, Waits

OUTPUT: Final = "output"
"""The ``content`` of a secret that has occurred in the agent's output."""
READ_KINDS: Final = frozenset(
    {Kind.CALL, Kind.BOUND, Kind.EVENT, Kind.STEP, Kind.SUSPENDED, Kind.RESOLVED, Kind.ORPHANED, *TERMINAL}
)
"""The entries that ``DrawnValues.apply`` needs."""

_PROCESS = re.compile(r"[0-9a-f-]{0,64}\.[0-9a-f]{1,32}")
_NONCE_BITS: Final = 64
"""No cipher has a shorter key or nonce."""
_RESTORED: Final = ""
"""Stands for the process in the name of an earlier task's secret."""
_STEPS: Final = (CallPhase.INTENT, CallPhase.HELD, CallPhase.REPLAYED)


class Report(NamedTuple):
    """The draws that one process reports, each by its key.

    Attributes:
        clocks, values: those of the agent's own code, and the ids that a library has put into a question.
        secrets: the secret draws that occur in this call or output.
        reached: the clock readings of libraries that occur in this call. An effect needs them again. So does
            a prompt: it may stay in the conversation, where a later turn does not know it for a reading.
        texts: how the secrets begin where they occur.
        left: the libraries' draws of the previous turn that occur in this call.
        waits: the events of its waits, by number.
    """

    process: str
    clocks: Json
    values: Json
    secrets: Json
    reached: Json
    texts: Json
    left: Json
    waits: Json = {}  # noqa: RUF012 - never changed

    @classmethod
    def parse(cls, found: object) -> Report | None:
        """Returns the report in a JSON value, or None if there is none."""
        process = object_at(found).get("process")
        if not (isinstance(process, str) and _PROCESS.fullmatch(process)):
            return None
        return cls(process, *(object_at(found, name) for name in cls._fields[1:]))


class NewEntry(NamedTuple):
    """A ``values`` entry to append, and its members to encrypt."""

    body: Json
    private: Json


class DrawnValues:
    """The values that a task's earlier runs have drawn, and those that one run has journalled.

    Args:
        run: the run's number. A rehearsal or a fork's copy has 0: it begins at the start.
        gets_secrets: it is given secrets although it has the number 0.

    Attributes:
        entries: the bodies of the entries whose values are given again, by position.
        is_loaded: the journal has been applied.
        shown: the outputs that hold those entries' secrets.
        released: the marks of other tasks' secrets that an operator has allowed.
    """

    def __init__(self, run: int, *, gets_secrets: bool = False) -> None:
        self.run, self.is_loaded, self._gets_secrets = run, False, gets_secrets or bool(run)
        self._inherited: dict[Name, frozenset[str]] = {}
        self._no_nonces: set[Name] = set()  # by an operator's word
        self.entries: dict[int, Json] = {}
        self.shown, self.released = ShownSecrets(), set[str]()
        self._shared: list[str] = []  # the marks that await an operator
        self._unfollowed: dict[int, Json] = {}  # no step or output has come after them yet
        self._taken: set[str] = set()
        self._journalled: set[tuple[str, ...]] = set()
        self._in_place: set[Name] = set()  # the secrets that this run has sent in the same calls as before
        self._announced: set[Name] = set()  # those in its outputs, which may still be on their way
        self._misused: set[Name] = set()
        self._has_checkpoint = self._is_offset = False
        self._bound_at = 0  # the position at which the newest run began
        self._waits: dict[str, Waits] = {}  # by process
        self._wait_order = WaitOrder()

    # --- loading ----------------------------------------------------------------------------------------------

    def inherit(self, secrets: Iterable[frozenset[str]]) -> None:
        """Takes the marks of restored turns' secrets. An output that has held one must be the same again."""
        self._inherited = {(_RESTORED, str(at)): marks for at, marks in enumerate(secrets)}
        for name, marks in self._inherited.items():
            self.shown.add(name, marks)

    def apply(self, position: int, kind: Kind, body: Mapping[str, Any]) -> None:
        """Applies an entry of ``READ_KINDS``, with its ``sealed`` members opened."""
        self.shown.apply(body.get("event"))
        self._wait_order.apply(position, kind, body)
        if kind is Kind.BOUND:
            if body.get("fresh"):
                self._bound_at = position
                self._unfollowed.clear()
                self._is_offset = self._has_checkpoint and not self.run
        elif kind is Kind.ORPHANED:
            if was_turned_away(body):
                self.entries = {at: each for at, each in self.entries.items() if at < self._bound_at}
                self._taken.clear()
        elif kind is Kind.STEP:
            self._apply_step(body)
        elif kind is Kind.RESOLVED:
            self._apply_decisions(body.get("effects") or ())
        elif kind is Kind.CALL and body["phase"] == CallPhase.VALUES:
            self._apply_values(position, dict(body))
        elif kind is Kind.CALL and body["phase"] == CallPhase.RESUME:
            self._withhold({*body.get("withheld", ())}, body.get("renumbered", {}))
        elif kind is not Kind.CALL or body["phase"] in _STEPS:
            if kind is Kind.CALL and body["phase"] == CallPhase.INTENT and ("miss" in body or "outdated" in body):
                # The run has left the path on which the values after the missed call were drawn.
                nearest, run = body["miss"]["nearest"] if "miss" in body else min(body["outdated"]), body["run"]
                self.entries = {
                    at: each for at, each in self.entries.items() if at < nearest or each["run"] == run
                }
            self.entries |= self._unfollowed
            self._unfollowed.clear()

    def end_loading(self) -> None:
        """Notes that the whole journal has been applied."""
        self.is_loaded = True
        own = {(each["process"], key) for each in self.entries.values() for key in each.get("drawn", ())}
        guarded = (name for name, marks in self._inherited.items() if self.released.isdisjoint(marks))
        self.shown.keep(own | {*filter(self.shown.was_shown, guarded)})

    def _apply_decisions(self, effects: Collection[Json]) -> None:
        self._misused.update((process, key) for each in effects for process, key in each.get("secrets", ()))
        if any((each["step"], each["phase"]) == (SECRET_REUSED, DONE) for each in effects):
            self._no_nonces |= self._misused
            self._misused.clear()
        if any(each["phase"] != DONE and not is_condition({}, each) for each in effects):  # a call will be sent
            self._withdraw_misused()
        if any((each["step"], each["phase"]) == (SECRET_SHARED, DONE) for each in effects):
            self.released.update(self._shared)
        self._shared = []

    def _apply_step(self, body: Mapping[str, Any]) -> None:
        # Keys count from a run's start. So a run that resumes from a checkpoint shares them only with its like.
        self._has_checkpoint |= "state" in body
        if "state" in body and self.run:
            self.entries.clear()
            self._unfollowed.clear()
            self._is_offset = True

    def _apply_values(self, position: int, body: Json) -> None:
        process = body["process"]
        self._misused.update((process, key) for key in body.get("misused", ()))
        if "shared" in body:
            self._shared += body.get("marks", ())
        elif "refused" in body:
            if "unchecked" not in body:  # there an operator decides
                self._withdraw_misused()
        elif body["run"] == self.run:
            self._taken.add(process)
            is_sent = "secret" in body and body.get("content") != [OUTPUT]
            self._in_place.update((process, key) for key in body.get("drawn", ()) if is_sent)
            self.shown.cleared.update((process, key) for key in body.get("cleared", ()))
        elif (
            not self._is_offset
            and (self._gets_secrets or "secret" not in body)
            and body.keys() & {"clocks", "drawn", "sealed", "waits"}
        ):
            (self.entries if body.keys() & {"copied", "waits"} else self._unfollowed)[position] = body
            for key, value in body.get("drawn", {}).items() if "secret" in body else ():
                if marks := marks_of(body.get("texts", {}).get(key), value):
                    self.shown.add((process, key), marks)

    def _withhold(self, positions: Collection[int], names: Mapping[str, str]) -> None:
        """Lets a resumed run draw anew; see ``bridge.resume.plan``. A secret never gets another key."""
        self.entries = {at: body for at, body in self.entries.items() if at not in positions}
        for body in self.entries.values() if names else ():
            for member in sorted(body.keys() & {"clocks", "drawn"}):
                keys = (key for key in body[member] if key not in names or "secret" not in body)
                body[member] = {names.get(key, key): body[member][key] for key in keys}

    def _withdraw_misused(self) -> None:
        for body in self.entries.values():
            kept = body.get("drawn", {}).items()
            body["drawn"] = {key: each for key, each in kept if (body["process"], key) not in self._misused}
        for name in self._misused:
            self.shown.remove(name)
        self._misused.clear()

    # --- giving -----------------------------------------------------------------------------------------------

    def take(self, scope: str, id_keys: Iterable[str]) -> tuple[str, Json]:
        """Returns the next earlier process of a scope and its values, or "". No other asker gets them.

        Args:
            scope: that of the process which asks. It may have several names, joined by hyphens.
            id_keys: the keys of the ids in intents. Those of a child process end in ``@`` and its name.
        """
        known = {each["process"] for each in self.entries.values()} | {each.partition("@")[2] for each in id_keys}
        names = {*scope.split("-")}
        free = sorted(known - self._taken)
        alike = (each for each in free if each and names & {*each.partition(".")[0].split("-")})
        process = min(alike, key=lambda each: each.partition(".")[2], default="")
        self._taken.add(process)
        values: Json = {}
        own = sorted((at, each) for at, each in self.entries.items() if each["process"] == process)
        for _, each in own:
            values |= each.get("clocks", {}) | each.get("drawn", {})
        # A fork's copies are not in the order of their steps.
        waits = [(at, each["waits"]) for at, each in own if "waits" in each and "copied" not in each]
        self._waits[process] = Waits(self.run, self._wait_order.reordered(waits))
        return process, values

    def waits_of(self, process: str) -> Waits:
        """Returns the waits of one of this run's processes."""
        if process not in self._waits:
            self._waits[process] = Waits(self.run)
        return self._waits[process]

    def given_marks(self) -> list[frozenset[str]]:
        """Returns the marks of each secret that this run's processes have been given."""
        return [marks for (process, _), marks in self.shown.marks.items() if process and process in self._taken]

    def check_unrecorded(self, use: str) -> list[Json]:
        """Returns the entries that stop a re-run after an unrecorded use, if it may be given a nonce."""
        secrets = {
            (each["process"], key)
            for each in self.entries.values()
            for key, value in each.get("drawn", {}).items()
            if "secret" in each and _may_be_nonce(value)
        }
        entries = [self.body(process, misused=[key]) for process, key in sorted(secrets - self._no_nonces)]
        return entries and [*entries, self.body("", refused=use, unchecked=True)]

    def foreseen_review(self, use: str) -> Json | None:
        """Returns the review that ``check_unrecorded`` would ask for. Its mark names the ``secrets``."""
        if not (entries := self.check_unrecorded(use)):
            return None
        secrets = [[body["process"], *body["misused"]] for body in entries if "misused" in body]
        mark = {"step": SECRET_REUSED, "call": use, "key": "", "reason": SECRET_REUSED, "unchecked": True}
        return {"reason": SECRET_REUSED, "effects": [mark | {"secrets": secrets}]}

    def _is_in_place(self, name: Name) -> bool:
        if name in self._announced and not self.shown.was_shown(name):  # its output cannot be recognised
            return name in self._in_place or name not in self.shown.marks
        return name in self._in_place or name in self.shown.repeated or name in self.shown.cleared

    def awaits_output(self, report: Report, call: Call) -> bool:
        """Returns whether a call may have overtaken the output that puts its secrets in place."""
        return any((report.process, key) in self._announced for key in self.misused(report, call))

    def check_output(self, event: Json, label: str) -> list[Json]:
        """Returns the entries that must precede an event. If the last has ``refused``, the event is withheld."""
        before = {*self.shown.cleared}
        misused = self.shown.misused(event, self._in_place)
        entries = [self.body(process, cleared=[key]) for process, key in sorted(self.shown.cleared - before)]
        if marks := sorted(mark for each in misused for mark in self._inherited.get(each, ())):
            return [*entries, self.body("", refused=label, shared=True, marks=marks)]
        entries += [self.body(process, misused=[key]) for process, key in misused]
        return [*entries, *(self.body(process, refused=label) for process, _ in misused[:1])]

    def misused(self, report: Report, call: Call) -> list[str]:
        """Returns the replayed secrets that a call uses for other content. Each may be a key or a nonce.

        Once a secret has occurred where it did before, it is known to be the same secret, and may occur anywhere.
        """
        found = []
        for key, value in report.secrets.items():
            contents = {
                content
                for each in self.entries.values()
                if each["process"] == report.process
                and key in each.get("drawn", ())
                and each["drawn"][key] == value
                for content in each.get("content", ())
            }
            if contents and contents.isdisjoint(_content(call)) and not self._is_in_place((report.process, key)):
                found.append(key)
        return found

    def note_replayed(self, report: Report) -> None:
        """Notes that a call with misused secrets has been answered from the journal after all."""
        self._in_place.update((report.process, key) for key in report.secrets)

    # --- recording --------------------------------------------------------------------------------------------

    def body(self, process: str, **members: object) -> Json:
        """Returns the body of an entry about a process."""
        return {"phase": CallPhase.VALUES, "call": 0, "run": self.run, "process": process, **members}

    def record(
        self, report: Report, call: Call | None, previous: str = "", waits: Sequence[object] = ()
    ) -> list[NewEntry]:
        """Returns the entries for the new part of a report, whose new events of waits are ``waits``."""
        process, content = report.process, _content(call)
        misused = [] if call is None else self.misused(report, call)
        reached = report.reached if call is not None and (call.effect or call.api in MODELS) else {}
        clocks, values = self._new(report.clocks | reached, process), self._new(report.values, process)
        secrets = {key: each for key, each in report.secrets.items() if key not in misused}
        (self._announced if call is None else self._in_place).update((process, key) for key in secrets)
        entries = []
        if clocks or values or waits:
            public = {name: each for name, each in (("clocks", clocks), ("waits", waits)) if each}
            entries.append(NewEntry(self.body(process, **public), {"drawn": values} if values else {}))
        if secrets := self._new(secrets, process, *content):
            texts = {key: each for key, each in report.texts.items() if key in secrets}
            private = {"drawn": secrets, "content": content, "texts": texts}
            entries.append(NewEntry(self.body(process, secret=True), private))
        if previous and (left := self._new(report.left, process, "left")):
            entries.append(NewEntry(self.body(process, after=previous), {"left": left}))
        if misused:
            entries.append(NewEntry(self.body(process, misused=misused), {}))
        return entries

    def _new(self, values: Json, *scope: str) -> Json:
        new = {key: each for key, each in values.items() if each is None or (key, *scope) not in self._journalled}
        self._journalled.update((key, *scope) for key in new)
        return new


def _may_be_nonce(entropy: object) -> bool:
    """Bytes are journalled in hex, and the draws behind a number or a choice as pairs of a size and bits."""
    if isinstance(entropy, list):
        return any(size >= _NONCE_BITS for size, _ in entropy)
    return 4 * len(str(entropy)) >= _NONCE_BITS


def _content(call: Call | None) -> list[str]:
    return [OUTPUT] if call is None else sorted({call.key, call.masked_key})
