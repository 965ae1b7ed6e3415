"""Measures how much the hook slows an agent's start, from the command to the first answer for its card.

    python -m benchmarks.hook [--rounds N] [FRAMEWORK ...]

The agents are those of tests/frameworks. Starts with and without the hook take turns, so both see the same changes
in the machine's speed. The exit status is 1 if the budget is missed.
"""

from __future__ import annotations

import argparse
import http.client
import subprocess
import sys
import tempfile
import time
from contextlib import closing, suppress
from operator import truediv
from pathlib import Path
from statistics import median

from sidecar import hook
from sidecar.testing.processes import CARD_PATH, free_port
from tests.frameworks.catalog import LAUNCHED, Framework
from tests.frameworks.launched import command_of, variables_of

RATIO_MAX = 1.05
DEFAULT = ("node", "pydantic_ai", "openai_agents")


def serves(port: int, path: str) -> bool:
    with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection, suppress(OSError):
        connection.request("GET", path)
        return connection.getresponse().status == 200
    return False


def start_s(framework: Framework, *, hooked: bool) -> float:
    """Starts the agent, and returns the seconds until it serves its card. It makes no call meanwhile."""
    with tempfile.TemporaryDirectory() as name:
        port, directory, unused = free_port(), Path(name), f"127.0.0.1:{free_port()}"
        command, env = command_of(framework, port, directory), variables_of(f"http://{unused}", directory)
        if hooked:
            env |= {**hook.environment(env), "DHP_PROXY": f"http://agent:secret@{unused}"}
        began, quiet = time.perf_counter(), subprocess.DEVNULL
        with subprocess.Popen(command, env=env, cwd=directory, stdout=quiet, stderr=quiet) as agent:
            try:
                while not serves(port, framework.base_path + CARD_PATH):
                    if agent.poll() is not None:
                        sys.exit(f"{framework.name} ended with status {agent.returncode} before it served")
                    time.sleep(0.002)
                return time.perf_counter() - began
            finally:
                agent.kill()


def measure(framework: Framework, rounds: int) -> bool:
    start_s(framework, hooked=True)  # compiles the modules, and fills the page cache
    times: dict[bool, list[float]] = {False: [], True: []}
    for number in range(rounds):
        for hooked in (False, True) if number % 2 else (True, False):
            times[hooked].append(start_s(framework, hooked=hooked))
    ratio = median(map(truediv, times[True], times[False]))
    print(
        f"{framework.name}: {median(times[False]):.3f} s alone, {median(times[True]):.3f} s with the hook, "
        f"ratio {ratio:.3f} (budget {RATIO_MAX})"
    )
    return ratio <= RATIO_MAX


def main() -> int:
    known = {each.name: each for each in LAUNCHED}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="FRAMEWORK", help=f"default: {', '.join(DEFAULT)}")
    parser.add_argument("--rounds", type=int, default=10, help="starts of each kind (default: 10)")
    given = parser.parse_args()
    if given.rounds < 1 or not known.keys() >= set(given.names):
        parser.error(f"it needs at least one round, and frameworks among {', '.join(known)}")
    missed = [name for name in given.names or DEFAULT if not measure(known[name], given.rounds)]
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
