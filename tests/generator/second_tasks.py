"""Records conversations of two tasks, and kills the second, for ``tests.published.in_image``."""

from __future__ import annotations

import copy
import itertools
import shutil
import tempfile
from collections import Counter
from pathlib import Path

from tests.generator.bench import Options, bench_in
from tests.generator.programs import EVENTS, REDIS, WORDS, generate, uses, walk
from tests.published import in_image

WITHOUT = (*EVENTS, *REDIS, "transaction", "later")
"""The image has no network, so no server. With ``later``, a trial with a kill has no conversation."""
WITHOUT_SERVER = {"database": "sqlite", "transport": "stdio", "lazy": False}
STEPS = [name for name, word in WORDS.items() if word.call or name in ("command", "select")]
KILL = [{"do": "kill", "whom": "agent"}]


def conversations(language, seed):
    """Yields programs that have one conversation, of two generated tasks that both have steps."""
    drawn = (each for number in itertools.count() for each in generate(f"{seed}/{language}/{number}", 20, WITHOUT))
    tasks = (program["conversations"][-1]["tasks"][-1] for program in drawn)
    tasks = (each for each in tasks if uses(each, *STEPS))
    for pair in zip(tasks, tasks, strict=False):
        for word in walk([*pair]):
            word.update({name: value for name, value in WITHOUT_SERVER.items() if name in word})
        yield {"store": "sqlite", "conversations": [{"copies": 1, "tasks": [*pair]}]}


def with_one_kill(program):
    """Yields a name and a program for each kill that the test's sample has: the last step, and the last pause."""
    for names in (STEPS, ["ask", "mcp_refund"]):
        second = (killed := copy.deepcopy(program))["conversations"][0]["tasks"][1]
        if words := [each for each in walk(second) if each["do"] in names]:
            words[-1]["during"] = KILL
            yield f"during {words[-1]['do']}", killed
        else:
            second[0]["before"] = KILL
            yield "before the second task", killed


def costs(verdict):
    """Returns what a kill has cost, also where the docs allow that."""
    trial = verdict.trial
    assert trial.kills, trial.timeline
    calls = Counter(call.at for call in trial.calls if trial.words[call.at]["do"] != "poll")
    return [
        *map(str, verdict.faults),
        *(f"a review ({each['reason']})" for each in trial.reviews),
        *(f"{trial.words[at]['do']} was repeated" for at, count in calls.items() if count > 1),
        *("forgotten" for task in trial.tasks.values() for key in task.metadata if key.endswith("/forgotten")),
    ]


async def kill_for_real(language, seed, count, parent):
    """Returns a directory for each program. Those of an earlier call are kept."""
    directories = [parent / f"{language}-{seed}-{number}" for number in range(1, count + 1)]
    if not (new := [*filter(in_image.is_new, directories)]):
        return directories
    root = Path(tempfile.mkdtemp(prefix="bench-", dir=parent))
    async with bench_in(root, Options(language), has_redis=False) as bench:
        empty_shop = (root / "shop.db").read_bytes()
        for directory, program in zip(directories, conversations(language, seed), strict=False):
            if directory not in new:
                continue
            clean = await bench.run(program)
            assert not clean.faults, clean.report(bench.options)
            recording = clean.trial.deployment.recording(clean.trial.conversations[0][1].id)
            _copy_agent(Path(recording.cwd).parent, directory / "image")
            (directory / "image" / "shop.db").write_bytes(empty_shop)
            faults, kills = [], [*with_one_kill(program)]
            for name, killed in kills:
                faults += [f"{name}: {each}" for each in costs(await bench.run(killed))]
            recorded = recording._replace(root=str(root))._asdict()
            in_image.save(
                directory, {"kills": len(kills), "faults": faults, "recording": recorded, "program": program}
            )
    return directories


def _copy_agent(deployment, image):
    for name in ("agent", "gates"):
        shutil.copytree(deployment / name, image / deployment.name / name, symlinks=True)
