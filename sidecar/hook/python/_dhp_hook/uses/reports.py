"""Reports a use to the sidecar's gate before it happens, and remembers the answer. The hook exempts nothing.

``sidecar/recorder/proxy/admission/gate.py`` describes the requests and the answers.
"""

from __future__ import annotations

import os
import sys

from .. import proxy, runs, system, variables
from ..lazy import TYPE_CHECKING, Any
from ..patching import PACKAGES, Refused, past_wrappers
from . import own_writes

if TYPE_CHECKING:
    from collections.abc import Sequence

REMEMBERED_MAX = 4096
FILE_ACTIONS = ("wrote", "appended", "created")
_TARGET_MAX = 1000
_FUNCTIONS_MAX, _FRAMES_MAX = 6, 24
_STANDARD_LIBRARY = (os.path.dirname(os.__file__), "<frozen ")

is_strict = bool(variables.HOOK["DHP_PROXY_STRICT"])
"""An unrecorded use fails if its report gets no answer. Set under ``--attach`` or ``--unrecorded review``."""
_claims: dict[str, None] = {}


class Answers:
    """The gate's answers for one run, or for the code without a run since the last message.

    Attributes:
        known: by action, target, facts and callers. The target is "" if the answer holds for any.
        of_round: likewise, those that hold only until ``begin_round``.
        covered: the directories whose files need no report, each with a final slash.
    """

    def __init__(self) -> None:
        self.known: dict[object, dict[str, Any]] = {}
        self.of_round: dict[object, dict[str, Any]] = {}
        self.covered: tuple[str, ...] = ()


_without_run: list[Answers] = []
"""Empty while no run is at work, so that the agent's other work costs nothing."""


def on_message() -> None:
    """Has the uses without a run reported again, since they may be this message's."""
    _without_run[:] = [Answers()]


def begin_round() -> None:
    """Forgets the answers that hold for one round. Any call through the proxy may be a model's.

    It is called when the request leaves, and again when its answer begins: a use in between may be journalled
    before the call's intent. A call without a run may be any run's.
    """
    own_writes.begin_round()
    own = runs.current()
    affected = runs.known() if own is None else [own]
    for run in affected:
        run.round, run.addresses = run.round + 1, set()
    for answers in filter(None, [*_without_run, *(run.answers for run in affected)]):
        answers.of_round = {}
        answers.covered = tuple(directory for directory in answers.covered if directory != os.sep)


def current() -> Answers | None:
    """Returns the answers for the calling code, or None if its uses need no report."""
    if (run := runs.current()) is None:
        return next(iter(_without_run), None)
    answers = run.answers = run.answers or Answers()
    return answers


def report(action: str, target: str, facts: Sequence[str] = (), called_by: Sequence[str] = ()) -> dict[str, Any]:
    """Reports a use unless the gate has answered its like. Returns the answer, which is empty without a sidecar.

    Raises:
        Refused: the run must not make this use.
    """
    if (answers := current()) is None:
        return {}
    run, facts = runs.current(), (*facts, *["store"] * runs.in_store.get())
    token = run.token if run else runs.foreign_token()
    exact, general = ((action, each, facts, bool(token), *called_by) for each in (target, ""))
    of_round = answers.of_round  # if a round begins meanwhile, the answer is not kept for it
    if (answer := of_round.get(exact, answers.known.get(exact, answers.known.get(general)))) is not None:
        return answer
    called_by = callers()[0] if action == "address" else called_by  # only now: every socket's write comes here
    more = {"facts": ",".join(facts), "callers": ",".join(called_by)}
    if action in FILE_ACTIONS:
        more["real"] = system.realpath(target)[-_TARGET_MAX:]
    path = "unrecorded" if action == "address" else "local"
    try:
        answer = send(path, action, target[-_TARGET_MAX:], token, **more)
    except OSError as error:
        if run is not None and isinstance(error, Refused):
            raise
        if action == "address":  # each write to a socket would try again
            remember(answers.known, exact, {})
        return {}
    if "again" not in answer:
        remember(of_round if "round" in answer else answers.known, general if "any" in answer else exact, answer)
    if "idle" in answer:
        try:  # noqa: SIM105
            _without_run.remove(answers)
        except ValueError:  # a message has come meanwhile
            pass
    elif action in FILE_ACTIONS and "within" in answer and of_round is answers.of_round:
        answers.covered += (answer["within"] + os.sep,)
    return answer


def note_browsing() -> None:
    """Reports that a page is opened outside a recorded function."""
    if (run := runs.current()) is not None and not run.token.startswith("fn"):
        report("browses", "a page")


def send(path: str, name: str, text: str, token: str, **more: str) -> dict[str, Any]:
    """Like ``proxy.notify``, for something that a run is about to do.

    Raises:
        OSError: the proxy has not answered. It is ``Refused`` if the run must not do that.
    """
    must_answer = is_strict and path in ("local", "unrecorded")
    try:
        body = proxy.notify(path, name, text, token, **more)
    except OSError:
        if not must_answer:
            raise
        body = b""
    answer: dict[str, Any] = variables.parse(body.decode()) if body.startswith(b"{") else {"error": None}
    if must_answer and "error" in answer:
        answer = {"refused": "it cannot be journalled"}
    answer.pop("error", None)
    if "refused" in answer:
        raise Refused(f"dhp-sidecar refused the use of {text}: {answer['refused']}")
    return answer


def callers() -> tuple[list[str], bool]:
    """Returns the standard library's functions and then the packages that the calling code is in, innermost first.

    They end at the agent's own code. Also returns whether a package is among them.
    """
    frame: Any = sys._getframe(1)
    functions: list[str] = []
    packages: dict[str, None] = {}
    for _ in range(_FRAMES_MAX):
        while frame is not None and frame.f_globals.get("__package__") in PACKAGES:
            frame = frame.f_back
        if frame is None:
            break
        file, module = frame.f_code.co_filename, str(frame.f_globals.get("__name__"))
        if "-packages/" in file:
            packages[module.partition(".")[0]] = None
        elif not file.startswith(_STANDARD_LIBRARY):
            break
        elif not packages and len(functions) < _FUNCTIONS_MAX:
            functions.append(f"{module}.{frame.f_code.co_name}")
        frame = past_wrappers(frame) if module == "subprocess" else frame.f_back
    return [*functions, *packages], bool(packages)


def claim(target: str) -> None:
    """Tells the system check that an adapter covers a database, or that ``logging`` has a file open."""
    if target not in _claims:
        if not runs.IS_COMMAND and (runs.has_served() or runs.current() is not None):
            _send_claim(target)
        # Only now, or another thread would connect before the sidecar has the claim.
        remember(_claims, target, None)


def send_claims() -> None:
    """Sends all claims to a sidecar that is new to this process."""
    for handler in [each() for each in getattr(sys.modules.get("logging"), "_handlerList", ())]:
        if type(path := getattr(handler, "baseFilename", None)) is str:
            remember(_claims, system.realpath(path), None)
    for target in [*_claims]:
        _send_claim(target)


def _send_claim(target: str) -> None:
    try:  # noqa: SIM105
        proxy.notify("local", "claimed", target[-_TARGET_MAX:])
    except OSError:  # its use may then count as unrecorded
        pass


def remember(table: dict[Any, Any], key: object, value: object) -> None:
    """Adds to a table, which loses its older half when it is full."""
    table[key] = value
    for old in [*table][:-REMEMBERED_MAX] if len(table) > 2 * REMEMBERED_MAX else ():
        table.pop(old, None)
