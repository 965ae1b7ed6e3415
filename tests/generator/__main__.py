"""Runs generated programs alone and under the sidecar, and saves each one that behaves differently.

python -m tests.generator python --minutes 60 --seed 1
python -m tests.generator node --minutes 30 --quarter-core --shrink 120
python -m tests.generator python --replay build/generator/python-1-17/program.json --shrink 300
python -m tests.generator node --in-image /srv/kills --count 25
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from tests.generator import second_tasks
from tests.generator.bench import Options, bench_in
from tests.generator.deployment import LANGUAGES
from tests.generator.keys import NO_REDIS
from tests.generator.programs import REDIS, TRAITS, VOCABULARY, generate, text_of
from tests.overlay import ROOT
from tests.published import in_image

BATCH = 50


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("language", choices=LANGUAGES)
    add("--minutes", type=float, default=1, help="start programs for this long (default: 1)")
    add("--seed", type=int, default=0)
    add("--quarter-core", action="store_true", help="let the sidecar run for 20 ms in every 80")
    add("--shrink", type=float, default=0, metavar="SECONDS", help="shrink each finding for at most this long")
    add("--first", action="store_true", help="stop at the first finding")
    add("--without", nargs="+", default=[], choices=[*VOCABULARY, *TRAITS], metavar="NAME", help="what to omit")
    add("--replay", nargs="+", metavar="PROGRAM", help="run these instead: JSON, or files with a program a line")
    add("--checkout", type=Path, help="run the sidecar of this repository's .venv")
    add("--set", action="append", default=[], metavar="NAME=VALUE", help="a variable for the sidecar")
    add("--patience", type=float, default=120, metavar="SECONDS", help="without progress, a program is stuck")
    add("--out", type=Path, default=ROOT / "build" / "generator", help="the directory for findings")
    add("--verbose", action="store_true", help="print what happens in each program")
    add("--in-image", type=Path, metavar="DIR", help="compare real kills with test --kill in an image instead")
    add("--count", type=int, default=25, help="the number of programs for --in-image (default: 25)")
    return parser.parse_args()


def say(text):
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def programs_for(given):
    if given.replay:
        for each in given.replay:
            yield from map(json.loads, [each] if each.startswith("{") else Path(each).read_text().splitlines())
        return
    if NO_REDIS:
        say(f"without {', '.join(REDIS)}: {NO_REDIS}")
        given.without += REDIS
    end = time.monotonic() + 60 * given.minutes
    batches = (generate(f"{given.seed}/{number}", BATCH, given.without) for number in itertools.count())
    yield from itertools.takewhile(lambda _: time.monotonic() < end, itertools.chain.from_iterable(batches))


def save(verdict, options, directory):
    """``history.jsonl`` has all programs that the deployment has run, in case the last does not fail by itself."""
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "program.json").write_text(text_of(verdict.program) + "\n")
    (directory / "history.jsonl").write_text(
        "".join(f"{text_of(p)}\n" for p in [*verdict.earlier, verdict.program])
    )
    (directory / "report.txt").write_text("\n".join([verdict.report(options), "", *verdict.trial.timeline, ""]))
    log = verdict.trial.deployment.process.log
    for each in [log, *log.parent.glob("journal.db"), *log.parent.glob("journal.db-wal")]:
        shutil.copy(each, directory)
    say(f"\n{directory}\n{verdict.report(options)}")


async def main(given, directory):
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    variables = tuple(tuple(each.split("=", 1)) for each in given.set)
    checkout = given.checkout and given.checkout.resolve()
    options = Options(given.language, checkout, variables, given.quarter_core, given.patience)
    totals, findings = Counter(), Counter()
    try:
        async with bench_in(directory, options) as bench:
            for program in programs_for(given):
                verdict = await bench.run(program)
                trial = verdict.trial
                totals.update(programs=1, tasks=len(trial.tasks), calls=len(trial.calls), kills=len(trial.kills))
                totals["allowed reviews"] += 0 if verdict.faults else len(trial.reviews)
                if given.verbose:
                    say("\n".join([text_of(program), *trial.timeline]))
                if verdict.faults:
                    findings[verdict.faults[0].kind] += 1
                    name = f"{given.language}-{'replay' if given.replay else given.seed}-{totals['programs']}"
                    save(verdict, options, given.out / name)
                    if given.shrink:
                        save(await bench.shrink(verdict, given.shrink), options, given.out / name / "shrunk")
                    if given.first:
                        break
    finally:
        counts = ", ".join(f"{count} {name}" for name, count in totals.items())
        say(f"\n{given.language}: {counts}; {findings.total()} findings {dict(findings) or ''}")
    return int(bool(findings))


if __name__ == "__main__":
    chosen = arguments()
    if chosen.in_image:
        killing = second_tasks.kill_for_real(chosen.language, chosen.seed, chosen.count, chosen.in_image.resolve())
        sys.exit({*in_image.compare(asyncio.run(killing)).values()} != {in_image.AGREES})
    with tempfile.TemporaryDirectory(prefix="dhp-generator-") as made:
        sys.exit(asyncio.run(main(chosen, Path(made))))
