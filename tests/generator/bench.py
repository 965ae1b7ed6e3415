"""Runs programs alone and under the sidecar, and shrinks failures. A deployment is kept while programs pass."""

from __future__ import annotations

import asyncio
import itertools
import sys
import time
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import aiohttp

from sidecar.testing.postgres import PostgresServer
from tests.generator import oracle
from tests.generator.deployment import SLICE_S, Deployment
from tests.generator.programs import simpler, store_of, text_of, traits_of, walk
from tests.generator.services import POSTGRES, serving
from tests.generator.trial import Trial

PROGRAMS_PER_DEPLOYMENT = 100


class Options(NamedTuple):
    """How programs are run.

    Attributes:
        checkout: the repository whose ``.venv`` runs the sidecar, if it is not this one.
        variables: options of the sidecar.
        quarter_core: the sidecar runs for a quarter of the time.
        patience_s: a program is stuck after this long without any progress.
    """

    language: str
    checkout: Path | None = None
    variables: tuple = ()
    quarter_core: bool = False
    patience_s: float = 120


class Verdict(NamedTuple):
    """``earlier`` has the programs that the deployment had run before this one."""

    program: dict
    faults: list
    trial: Trial
    earlier: list

    def report(self, options):
        words = [f"--checkout {options.checkout}"] if options.checkout else []
        words += [f"--set {name}={value}" for name, value in options.variables]
        words += ["--quarter-core"] if options.quarter_core else []
        command = ["python -m tests.generator", options.language, *words, f"--replay '{text_of(self.program)}'"]
        return "\n".join([*(str(each)[:1000] for each in self.faults[:5]), " ".join(command)])


class Bench:
    def __init__(self, directory, options, services, web, stack):
        self.options = options
        self._directory, self._services, self._web, self._stack = directory, services, web, stack
        self._deployments, self._numbers, self._store = {}, itertools.count(), None

    async def _deployment(self, name, traits):
        """Returns the deployment ``alone``, ``sqlite`` or ``postgres``. Only the last with traits is kept."""
        for key, each in [*self._deployments.items()]:
            if key[0] == name and (len(each.history) >= PROGRAMS_PER_DEPLOYMENT or key[1] not in ((), traits)):
                self._deployments.pop(key).close()
        if (key := (name, traits)) not in self._deployments:
            checkout, store = self.options.checkout, None
            python = checkout / ".venv" / "bin" / "python" if checkout else sys.executable
            if name == "postgres":
                store = self._store = self._store or self._stack.enter_context(PostgresServer(POSTGRES))
            self._deployments[key] = Deployment(
                self._directory / f"{name}{next(self._numbers)}", self.options.language,
                {**self._services.settings, "traits": traits},
                () if name == "alone" else (python, "-m", "sidecar.cli"), self.options.variables, store,
            )  # fmt: skip
        await self._deployments[key].ready(self._web)
        return self._deployments[key]

    def _discard(self, name, traits):
        self._deployments.pop((name, traits)).close()
        if name == "postgres":  # a program may have been stopped during an outage
            self._store.restart()

    def close(self):
        for each in self._deployments.values():
            each.close()

    async def _play(self, program, name):
        deployment = await self._deployment(name, traits_of(program))
        deployment.history.append(program)
        trial = Trial(program, deployment, self._services, self._web, self.options.patience_s)
        if name == "alone" or not self.options.quarter_core:
            return await trial.play()
        trial.happened.add("quota")
        throttle = asyncio.create_task(deployment.throttle("sidecar", 4 * SLICE_S))
        try:
            return await trial.play()
        finally:
            throttle.cancel()

    async def run(self, program):
        name = store_of(program)
        alone, trial = await asyncio.gather(self._play(program, "alone"), self._play(program, name))
        oracle.check_control(alone)
        if faults := oracle.judge(trial, alone):
            self._discard(name, traits_of(program))
        return Verdict(program, faults, trial, trial.deployment.history[:-1])

    async def shrink(self, verdict, seconds):
        """Returns the verdict of the smallest program found that has the same kind of fault on a new deployment.

        Hypothesis's own shrinker needs hundreds of runs, and gives up on a failure that depends on a race.
        """
        kind, end, tried = verdict.faults[0].kind, time.monotonic() + seconds, set()

        async def failure_of(program):
            found = await self.run(program)
            if found.faults and found.earlier:
                found = await self.run(program)
            return found if any(each.kind == kind for each in found.faults) else None

        while time.monotonic() < end:
            untried = [each for each in simpler(verdict.program) if text_of(each) not in tried]
            if not untried:
                break
            program = min(untried, key=lambda each: len([*walk(each)]))
            tried.add(text_of(program))
            verdict = await failure_of(program) or verdict
        return verdict


@asynccontextmanager
async def bench_in(directory, options, *, has_redis=True):
    async with AsyncExitStack() as stack:
        services = await stack.enter_async_context(serving(directory, has_redis=has_redis))
        # A server may close an idle connection just as it is used again.
        connector = aiohttp.TCPConnector(force_close=True, limit=0)
        session = aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout(), read_bufsize=2**22)
        bench = Bench(directory, options, services, await stack.enter_async_context(session), stack)
        try:
            yield bench
        finally:
            bench.close()
