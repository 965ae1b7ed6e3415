"""The statistics of a storm and their text report: tasks, errors by kind, takeovers and the longest gaps."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any

from sidecar.tools.chaos.checks import checker
from sidecar.tools.chaos.checks.checker import effects_count_once, final_task
from sidecar.tools.chaos.history import RELEASED, Record
from sidecar.tools.chaos.rounds import Json, verdict

_CLAIMED = re.compile(r"claimed under fence \d+ \((\w+)\)")


def figures(lines: Sequence[Json], directory: Path) -> Json:
    """Returns the statistics of a history and of the sidecars' logs."""
    record = Record(list(lines))
    states = Counter(
        f"{script.kind} {final.state}" if (final := final_task(record, task)) else f"{script.kind} ?"
        for task, script in record.scripts.items()
    )
    gaps = sorted(
        (round(b[0] - a[0], 3), op.task, round(a[0], 1))
        for op in record.stream_ops
        for a, b in pairwise(op.frames)
        if "INPUT_REQUIRED" not in str(a[2])
    )
    longest: dict[str, float] = {}
    for gap, task, _ in gaps:
        if task in record.scripts:
            kind = record.scripts[task].kind
            longest[kind] = max(gap, longest.get(kind, 0.0))
    silences = [
        (op.end["silence"], op.gate, round(op.ended_at, 1))
        for op in record.ops
        if "silence" in op.end and not record.was_faulty(op.gate, op.started_at, op.ended_at)
    ]
    claims = Counter(
        found.group(1)
        for log in directory.glob("*.log")
        for found in map(_CLAIMED.search, log.read_text("utf-8", "replace").splitlines())
        if found
    )
    dequeued = claims.pop("dequeued", 0)
    model_calls = sum(map(len, record.asked.values()))
    listed = checker.listed_states(record)
    nonces = {child.nonce for script in record.scripts.values() for child in script.descendants()}
    return {
        "tasks": len(record.scripts),
        "children": dict(Counter(state for nonce in sorted(nonces) for state in listed.get(nonce, ()))),
        "payments": len(record.paid),
        "model_calls": model_calls,
        "model_calls_repeated": model_calls - len(record.asked),
        "echoes": sum(op.first and "kind=echo" in op.note["text"] and not op.error for op in record.ops),
        "states": dict(sorted(states.items())),
        "operations": dict(Counter(op.method for op in record.ops)),
        "events": sum(len(op.frames) for op in record.ops),
        "errors": dict(Counter(checker.kind(record, op) for op in record.ops if op.error)),
        "takeovers": dict(claims),
        "dequeued": dequeued,
        "reviews": sum(any(reason != RELEASED for _, reason in holds) for holds in record.held.values()),
        "longest_gaps_s": gaps[-3:],
        "longest_gap_by_kind_s": longest,
        "gap_p99_s": gaps[int(len(gaps) * 0.99)][0] if gaps else 0.0,
        "longest_silences_s": sorted(silences)[-3:],
    }  # fmt: skip


def text(report: Json, *, colour: bool = False) -> str:
    """Formats a storm's result as a text report."""
    plan, faults = report["plan"], report["faults"]
    where = {
        "peers": "{} hosts and {} gateway(s)", "pair": "a pair", "shared": "one store, {1} gateway(s)",
        "postgres": "Postgres, {1} gateway(s)",
    }  # fmt: skip
    place = where[plan["topology"]["kind"]].format(plan["topology"]["size"], plan["topology"]["gateways"])
    place += ", in network namespaces" if plan["networked"] else ""
    place += ", the first host starved" if plan["starved"] else ""
    kinds = _format_counts(_by_action(faults))
    silences = _longest(report["longest_silences_s"])
    lost, repeated, forked = (len(report["harms"][each]) for each in ("lost", "repeated", "forked"))
    keys = f"{'NOT ' if effects_count_once.__name__ in report['broken'] else ''}each under one key"
    turns, kills = (_format_counts(report["attached"][each]) or "none" for each in ("turns", "kills"))
    rows = [
        f"storm: seed {plan['seed']}, {plan['seconds']:.0f} s, {plan['clients']} clients, {place}",
        f"  harm        lost {lost}, repeated {repeated}, forked {forked} of {report['tasks']} tasks",
        f"  tasks       {report['tasks']}, echoes {report['echoes']}: {_format_counts(report['states'])}",
        f"  children    {_format_counts(report['children']) or 'none'}",
        f"  queue       {report['dequeued']} taken from it; slots: {plan['max_running'] or 'no limit'}",
        f"  effects     {report['payments']} payments, {keys}",
        f"  recorded    {report['model_calls']} model calls, {report['model_calls_repeated']} of them repeats",
        f"  operations  {_format_counts(report['operations'])}; {report['events']} events",
        f"  faults      {sum(faults.values())} ({report['faults_skipped']} had no target): {kinds}",
        f"  host kills  {host_kills(faults)}: agent and sidecar together, by SIGKILL",
        f"  attached    {len(report['attached']['turns'])} agent(s); turns finished: {turns}; kills: {kills}",
        f"  clocks      {_clocks(plan)}",
        f"  frames      {_format_counts(report['frames']) or 'over loopback, whose network does not fail'}",
        f"  takeovers   {sum(report['takeovers'].values())}: {_format_counts(report['takeovers'])}",
        f"  reviews     {report['reviews']} tasks, whose agent died before their Task was read",
        f"  errors      {_format_counts(report['errors']) or 'none'}",
        f"  gaps        longest between events {_longest(report['longest_gaps_s'])}, p99 {report['gap_p99_s']} s",
        f"  silence     longest without a byte from a healthy gateway {silences}",
        *_growth(report["growth"]),
    ]
    for name, problems in report["broken"].items():
        rows += [f"  BROKEN {name}: {len(problems)}", *(f"    {each[:700]}" for each in problems[:8])]
    rows += [f"  HARM {damage}: {task}" for damage, tasks in report["harms"].items() for task in tasks[:20]]
    rows += [f"  WRONG {each[:1000]}" for each in report["wrong"][:50]]
    return "\n".join([*rows, verdict(report, colour=colour)])


def host_kills(faults: Json) -> int:
    """Returns how many times a host's agent and sidecar were killed together."""
    count = 0
    for kind, times in faults.items():
        action, *targets = kind.split()
        agents = {each.removeprefix("agent-") for each in targets if each.startswith("agent-")}
        sidecars = {each.removeprefix("sidecar-") for each in targets if each.startswith("sidecar-")}
        count += times * len(agents & sidecars) * (action == "kill")
    return count


def _growth(growth: Json) -> list[str]:
    rows = []
    if growth["wal_bytes_max"]:
        rows.append(f"  log         bytes by quarters {growth['wal_bytes']}, most {growth['wal_bytes_max']}")
    if growth["bytes_a_task"]:
        first, last = growth["bytes_a_task"]
        rows.append(f"  disk        bytes per task, all hosts: {first} in the first third, {last} in the last")
    for name, two in growth["thirds"].items():
        (kb, then_kb), (files, then_files) = two["memory_kb"], two["files"]
        rows.append(f"  {name:<12}first third to last: {kb} to {then_kb} KiB, {files} to {then_files} files")
    for name, samples in growth["lives"].items():
        rows.append(
            f"  {name:<20}{samples['seconds']} s: {samples['memory_kb']} KiB, {samples['files']} files, "
            f"{samples['threads']} threads"
        )
    return rows


def _clocks(plan: Json) -> str:
    if not plan["clocks"]:
        return "left alone: libfaketime is not installed" if plan["topology"]["kind"] != "shared" else "left alone"
    return "wall clocks of hosts jumped up to an hour, both ways"


def _by_action(faults: Json) -> Json:
    """Counts faults by action and process type, regardless of the host."""
    found: Counter[str] = Counter()
    for kind, times in faults.items():
        action, *targets = kind.split()
        roles = Counter(each.partition("-")[0] for each in targets)
        label = " ".join(f"{n} {sort}s" if n > 1 else sort for sort, n in roles.items())
        found[f"{action} {label}".strip()] += times
    return dict(found.most_common())


def _format_counts(counts: Json) -> str:
    return ", ".join(f"{name} {number}" for name, number in counts.items())


def _longest(found: Sequence[Sequence[Any]]) -> str:
    return ", ".join(f"{each[0]} s ({str(each[1])[:8]} at {each[2]})" for each in reversed(found)) or "none"
