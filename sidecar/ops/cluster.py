"""The ``dhp-sidecar cluster`` commands, which show and change a cluster through a sidecar's control port.

A report is one sidecar's view: the members and which of them it reaches, the live sessions and the owners of
tasks. The commands never open a store.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Iterable, Sequence
from http import HTTPStatus

from sidecar.base.config import Config
from sidecar.base.config.options import with_scheme
from sidecar.base.errors import ConfigError
from sidecar.base.records import Json
from sidecar.base.util.command_line import BOLD, DIM, GREEN, RED, YELLOW, counted, visible
from sidecar.ops.client import WHERE, control_request, report_failed_order, send_order
from sidecar.ops.inspect import OK, PROBLEMS_FOUND, CommandOutput
from sidecar.ops.orders import CLUSTER, MEMBERS

_ID_SHOWN = 8
_WIDEST = 200
POLL_S = 1.0

Row = Sequence[str]


def run(screen: CommandOutput, config: Config, args: argparse.Namespace) -> int:
    """Runs one of the commands and returns its exit status."""
    if args.action == "show":
        return show(screen, fetch(config), everything=args.all)
    return change(screen, config, "plan" if args.action == "force" and not args.yes else args.action, args.what)


def fetch(config: Config) -> Json:
    """Returns the cluster report of the sidecar at the control port.

    Raises:
        ConfigError: no sidecar answers, or it has no peers.
    """
    where, status, report = control_request(config, "GET", CLUSTER)
    if "detail" in report:
        raise ConfigError(f"{where} answers with {status}: {report['detail']}", report.get("hint") or WHERE)
    if status != HTTPStatus.OK or "members" not in report:
        raise ConfigError(f"the server at {where} is not a control port of this release ({status})", WHERE)
    return report


def wait_for_other_voters(config: Config) -> None:
    """Returns when the sidecar at the control port can stop without costing any task its majority.

    Raises:
        ConfigError: no sidecar has peers there. A sidecar that is only slow to answer is asked again.
    """
    import httpx  # noqa: PLC0415 - commands that only read a store import this module too

    shown: list[str] = []
    while True:
        try:
            awaited = awaited_voters(fetch(config))
        except ConfigError as error:
            if not isinstance(error.__context__, httpx.TimeoutException):
                raise
            continue
        if not awaited:
            return
        if awaited != shown:
            sys.stderr.write(f"waiting for the voters {visible(', '.join(awaited), _WIDEST)}\n")
        shown = awaited
        time.sleep(POLL_S)


def awaited_voters(report: Json) -> list[str]:
    """Returns the voters that must be back before the reporting one stops.

    Voters that are stopping together go in the reverse order of their names. None waits if no other voter stays
    up, because the whole cluster is then being stopped.
    """
    voters = [each for each in report["members"] if each["member"]]
    others = [each for each in voters if not each["itself"]]
    draining = {each["name"] for each in report["sessions"] if each["lives"] and each["draining"]}
    if len(others) == len(voters) or not any(each["reached"] and each["name"] not in draining for each in others):
        return []
    return [
        each["name"] or each["address"] or each["voter"][:_ID_SHOWN]
        for each in others
        if not each["reached"] or (each["name"] in draining and each["name"] > report["sidecar"])
    ]


def change(screen: CommandOutput, config: Config, action: str, target: str) -> int:
    """Orders a change of the member list's current version, and prints the result.

    Args:
        screen: the output streams.
        config: selects the sidecar to contact.
        action: ``add``, ``remove``, ``force``, or ``plan``, which only prints what ``force`` would lose.
        target: the member, or the lost members, comma separated.

    Returns:
        ``OK`` if the list was changed; ``PROBLEMS_FOUND`` if it was not or the outcome is unknown.

    Raises:
        ConfigError: no sidecar answers, or it has no peers.
    """
    seen = fetch(config)
    target = with_scheme(target.strip(), config.tls.scheme("peer")) if action == "add" else target
    order = {"action": action, "what": target, "cluster": seen["cluster"], "list": seen["list"]}
    status, response = send_order(config, MEMBERS, order)
    if screen.json:
        screen.object(response)
    elif status != HTTPStatus.OK:
        report_failed_order(screen, status, response)
    else:
        for line in _forced_change_notes(response) if action in ("force", "plan") else ():
            screen.line(visible(line, 10 * _WIDEST))
        if action == "plan":
            screen.line(screen.paint("NOTHING WAS DONE", YELLOW) + "  add --yes to apply it")
        else:
            _done(screen, response)
    return OK if action != "plan" and status == HTTPStatus.OK else PROBLEMS_FOUND


def _forced_change_notes(report: Json) -> Iterable[str]:
    yield f"declared lost, and permanently excluded: {', '.join(report['lost'])}"
    yield f"left: {', '.join(report['left'])}"
    yield (
        f"given up: data that only the lost members had; of the {report['tasks']:,} tasks here "
        f"{report['unsure']:,} "
        "may lack their last entries"
        + (", and tasks stored only on the lost members are gone" if report["scattered"] else "")
    )
    yield "if a lost member is still running, stop it first: its work from now on is lost and may be done twice"


def _done(screen: CommandOutput, report: Json) -> None:
    now = ", ".join(each[:_ID_SHOWN] for each in report["members"])
    screen.line(f"done: version {report['list']} of the member list names {now}")
    if not report["settled"]:
        screen.line("some members may not have the new list yet: dhp-sidecar cluster show lists them")


def show(screen: CommandOutput, report: Json, *, everything: bool = False) -> int:
    """Prints a cluster report.

    With ``everything``, it includes the sessions that have ended or were replaced.

    Returns:
        ``OK`` if the cluster is formed and all members are reachable, else ``PROBLEMS_FOUND``.
    """
    if screen.json:
        screen.object(report)
        return OK if report["well"] else PROBLEMS_FOUND
    known = f"member list version {report['list']}" if report["list"] else "a pair of hosts"
    formed = known if report["list"] or report["formed"] else "not formed"
    name = f"cluster {report['cluster'][:_ID_SHOWN]}" if report["cluster"] else "cluster"
    screen.line(f"{screen.paint(name, BOLD)}  {formed}, as {report['sidecar']} sees it at {report['at']}")
    screen.line()
    members = [_member(each, formed=bool(report["list"] or report["formed"])) for each in report["members"]]
    _table(screen, ("MEMBER", "VOTER", "LIST", "ADDRESS", "REACHED"), members)
    shown = [each for each in report["sessions"] if each["lives"] or not each["over"] or everything]
    screen.line()
    _table(screen, ("SIDECAR", "SESSION", "HEARD", "STATE", "ROLE", "GROUP", "URL"), map(_session, shown))
    omitted = len(report["sessions"]) - len(shown)
    if omitted:
        screen.line(screen.paint(f"{counted(omitted, 'ended session')} hidden: use --all", DIM))
    screen.line()
    if report["owners"]:
        _table(screen, ("OWNER", "SESSION", "AT WORK", "WAITING"), map(_owner, report["owners"]))
    else:
        screen.line("ask a voter to see task owners" if report.get("joined") else "no task is open")
    if report.get("gossip"):
        screen.line()
        screen.line(f"gossip  {_describe_gossip(report['gossip'])}")
    screen.line()
    for each in report.get("forced", ()):
        gone = ", ".join(voter[:_ID_SHOWN] for voter in each["lost"])
        screen.line(f"version {each['list']} was forced by {visible(each['by'])}: {gone} were declared lost")
    for problem in report["wrong"]:
        screen.line(f"{screen.paint('WRONG', RED)}  {visible(problem, 10 * _WIDEST)}")
    if report["well"]:
        screen.line(screen.paint("ok", GREEN) + "  formed, and all members are reached")
    return OK if report["well"] else PROBLEMS_FOUND


def _describe_gossip(gossip: Json) -> str:
    members = gossip["members"]
    alive = sum(each["state"] == "alive" for each in members)
    others = [
        f"{visible(each['name'])} {each['state']}"
        + (f" (accused by {visible(', '.join(each['accused_by']))})" if each["accused_by"] else "")
        for each in members
        if each["state"] != "alive"
    ]
    owners = f"{gossip['owners']} tasks with a known owner"
    return "; ".join([f"{alive} of {len(members)} alive", *others, owners])


def _member(each: Json, *, formed: bool) -> tuple[Row, str]:
    address = "(this sidecar)" if each["itself"] else each["address"] or "-"
    reached = "yes" if each["reached"] else f"no: {each['why']}"
    non_member = formed and each["voter"] and not each["member"]
    version = "-" if each["list"] is None else str(each["list"])
    row = (
        each["name"] or "?", each["voter"][:_ID_SHOWN] or "?", version, address,
        f"{reached}, but is not a member" if non_member else reached,
    )  # fmt: skip
    return row, RED if non_member or not each["reached"] else ""


def _session(each: Json) -> tuple[Row, str]:
    if each["over"]:
        state, colour = ("replaced" if each["over"] == "newer_boot" else str(each["over"])), DIM
    elif not each["lives"]:
        state, colour = "silent", RED
    elif each["draining"]:
        state, colour = "draining", YELLOW
    else:
        state, colour = ("ready", "") if each["ready"] else ("no agent", YELLOW)
    last_seen = f"{each['age_ms'] / 1000:.1f} s"
    row = (
        each["name"],
        each["session"][:_ID_SHOWN],
        last_seen,
        state,
        each["role"],
        each["group"] or "-",
        each["url"],
    )
    return row, colour


def _owner(each: Json) -> tuple[Row, str]:
    name = each["name"] or ("unknown" if each["session"] else "nobody")
    gone = "" if each["lives"] or not each["session"] else " (gone)"
    row = (name + gone, each["session"][:_ID_SHOWN] or "-", f"{each['at_work']:,}", f"{each['waiting']:,}")
    return row, YELLOW if each["at_work"] and not each["lives"] else ""


def _table(screen: CommandOutput, heads: Row, rows: Iterable[tuple[Row, str]]) -> None:
    """Prints a table with fitted columns. Cells are escaped, so that names cannot inject terminal codes."""
    screen.table([(heads, BOLD), *(([visible(cell, _WIDEST) for cell in row], colour) for row, colour in rows)])
