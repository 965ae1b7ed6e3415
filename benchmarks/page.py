"""Renders one run as a Markdown page: budgets, comparisons, all figures, charts and notes on method.

Every number comes from the run that is passed in, and every figure group belongs to exactly one page.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import orjson

from benchmarks.budgets import BUDGETS, RATIOS
from benchmarks.figures import DIRECT, NGINX, Figures, Group
from benchmarks.machine import busy, tree
from benchmarks.notes import NOTES
from benchmarks.plots import bars, number
from benchmarks.workers import OURS, THEIRS

Json = dict[str, Any]
PICTURED = (
    "stream", "streams", "send.c1.p50", "send.c16.rate", "send.canned.c16.rate", "get.c1.p50", "get.c16.rate",
    "takeover.resumed", "takeover.event", "open.memory", "waiting.cpu", "writers.longest",
    "hosts.resumed", "hosts.event", "crowd.resumed", "majority.stream", "majority.p50", "recoverers.decided",
    "link.resumed", "wan.commit", "wan.resumed", "wan.event",
    "idle_hosts.cpu", "idle_hosts.frames", "strain.takeovers",
    "worker.new.checkpoint.100.rate", "worker.long.checkpoint.100.rate", "several.100.rate", "several.100.p99",
)  # fmt: skip
ONE_HOST, HOSTS, WORKERS = "one host", "several hosts", "workers"
TOPICS = {
    **dict.fromkeys(("hosts", "crowd", "majority", "recoverers", "idle_hosts", "strain", "link", "wan"), HOSTS),
    **dict.fromkeys(("worker", "several", "supervised"), WORKERS),
}
"""The page of a figure group, by the first part of the group's name. All other groups belong to ``ONE_HOST``."""


def topic_of(group: str) -> str:
    return TOPICS.get(group.partition(".")[0], ONE_HOST)


def only(figures: Figures, topic: str) -> Figures:
    """Return the figures that belong on the page for ``topic``."""
    own = Figures()
    own.groups = {name: group for name, group in figures.groups.items() if topic_of(name) == topic}
    return own


def write(figures: Figures, run: Json, page: Path, pictures: Path) -> None:
    """Write the page. Its charts and the run's samples (``run.json``) go into ``pictures``."""
    pictures.mkdir(parents=True, exist_ok=True)
    (pictures / "run.json").write_bytes(orjson.dumps(run, option=orjson.OPT_INDENT_2))
    shown = []
    for name in PICTURED:
        group = figures.groups.get(name)
        if group is not None and group.ways:
            picture = pictures / f"{name.replace('.', '-')}.svg"
            picture.write_text(bars(group.title, group.unit, group.ways), encoding="utf-8")
            shown.append(f"![{group.title}]({picture.relative_to(page.parent)})")
    title = ", ".join(dict.fromkeys(map(topic_of, figures.groups)))
    text = [*_opening(title, run), *_budgets(figures), *_ratios(figures), *_compared(figures, run)]
    text += [*_figures(figures), *_pictures(shown), *_notes(figures, run)]
    page.write_text("\n".join(text), encoding="utf-8")


def _opening(title: str, run: Json) -> list[str]:
    machine = run["machine"]
    versions = ", ".join(f"{name} {number_}" for name, number_ in machine["versions"].items())
    begun, ended = machine["load_average"], run["load_average_after"]
    load = f"load average {begun:.1f} on {machine['cores']} cores"
    state = (
        f"**The machine was busy** when the run began ({load}), so the verdicts are provisional.\n"
        "Load lowers rates and raises latencies. It also worsens ratios, because a sidecar adds processes that "
        "wait for a core."
        if busy(begun, machine["cores"])
        else f"The machine was idle when the run began ({load})."
    )
    return [
        f"# Benchmarks: {title}",
        "",
        f"Measured with `{run['command']}` ({run['mode']} mode, seed {run['seed']}, {run['seconds']:.0f} s) on",
        f"{machine['at']}, commit {tree(machine)}.",
        *_in_one_run(run),
        "",
        f"{machine['cores']} cores ({machine['cpu']}), Linux {machine['kernel']}, Python {machine['python']},",
        f"SQLite {machine['sqlite']}, {versions}, nginx {machine['nginx'] or 'not installed'}.",
        f"A durable append of 300 bytes (write and fdatasync) costs {machine['fsync_ms']:.2f} ms here.",
        "All measured processes share these cores. [Method](#method) explains the terms in the tables.",
        "",
        state,
        f"The load average at the end was {ended:.1f}, including the run's own load.",
        "",
    ]


def _budgets(figures: Figures) -> list[str]:
    lines = ["## Budgets", "", "| quantity | budget | measured | verdict |", "|---|---|---|---|"]
    for budget in BUDGETS:
        value = budget.value(figures)
        if value is not None:
            verdict = "holds" if budget.holds(value) else "**missed**"
            lines.append(f"| {budget.text} | {budget.bound} | {number(value)}{budget.unit} | {verdict} |")
    return [*lines, ""]


def _ratios(figures: Figures) -> list[str]:
    rows = []
    for name, way in RATIOS:
        group = figures.groups.get(name)
        if group is None or DIRECT not in group.ways:
            continue
        cells = [_median(figures, name, each) for each in (DIRECT, NGINX, way)]
        ratios = [_ratio(figures.ratio(name, way, to)) for to in (DIRECT, NGINX)]
        rows.append("| " + " | ".join([f"{group.title}, {group.unit}", *cells, *ratios]) + " |")
    head = ["| | direct | nginx | sidecar | sidecar ÷ direct | sidecar ÷ nginx |", "|---|---|---|---|---|---|"]
    return ["## Compared with the direct agent", "", *head, *rows, ""] if rows else []


def _compared(figures: Figures, run: Json) -> list[str]:
    """Compare this library's workers with dhp-protocol's. A ratio above 1 favours this library."""
    rows = []
    for name, group in figures.groups.items():
        ratio = figures.ratio(name, OURS, THEIRS)
        if ratio:
            better = ratio if group.more_is_better else 1 / ratio
            cells = [_median(figures, name, each) for each in (OURS, THEIRS)]
            rows.append(f"| {group.title}, {group.unit} | {' | '.join(cells)} | {better:.2f} |")
    if not rows:
        return []
    head = [f"| | this | {THEIRS} {run['machine']['versions'][THEIRS]} | times better |", "|---|---|---|---|"]
    return [f"## Compared with {THEIRS}", "", *head, *rows, ""]


def _figures(figures: Figures) -> list[str]:
    lines = ["## Every figure", "", "The spread runs from the smallest sample to the largest.", ""]
    lines += ["| quantity | variant | median | spread | samples |", "|---|---|---|---|---|"]
    for group in figures.groups.values():
        lines += _rows(group, figures)
    return [*lines, ""]


def _rows(group: Group, figures: Figures) -> list[str]:
    name = next(key for key, each in figures.groups.items() if each is group)
    return [
        f"| {group.title}, {group.unit} | {way} | {_median(figures, name, way)} "
        f"| {number(min(samples))} to {number(max(samples))} | {len(samples)} |"
        for way, samples in group.ways.items()
    ]


def _pictures(shown: list[str]) -> list[str]:
    return ["## Charts", "", "Bars are medians; dots are samples.", "", *shown, ""] if shown else []


def _in_one_run(run: Json) -> list[str]:
    """List each part's commit if they differ, as they can in a resumed run."""
    parts: dict[str, list[str]] = {}
    for name, commit in run["commits"].items():
        parts.setdefault(commit, []).append(name)
    if len(parts) == 1:
        return ["All figures on this page come from that run."]
    each = [f"- {commit}: {', '.join(names)}" for commit, names in parts.items()]
    return ["The parts of the run were measured on the same machine, at these commits:", "", *each, ""]


def _notes(figures: Figures, run: Json) -> list[str]:
    loads = ", ".join(f"{name} {load:.1f}" for name, load in run["load_averages"].items())
    told = [note for group, note in NOTES if group in figures.groups]
    generator = figures.median("ceiling", "this generator")
    if generator is not None:
        wrk = figures.median("ceiling", "wrk")
        beside = f" (wrk: {number(wrk)})" if wrk else ""
        told.insert(0, f"The load generator alone reaches {number(generator)} requests/s{beside}.")
    lines = [f"- {note}" for note in [*told, f"Load averages before each part: {loads}."]]
    return ["## Method", "", *lines, ""]


def _median(figures: Figures, name: str, way: str) -> str:
    value = figures.median(name, way)
    return "" if value is None else number(value)


def _ratio(value: float | None) -> str:
    return "" if value is None else f"{value:.2f}"
