"""The options and ``--help`` text of ``dhp-sidecar chaos``, kept separate so that help needs no heavy imports."""

from __future__ import annotations

import argparse
from functools import partial
from typing import Any

from sidecar.base.util.command_line import duration, positive, whole
from sidecar.tools.chaos import rounds

ABOUT = """\
Runs a chaos test. Agents, sidecars and whole hosts are killed, stopped, drained or given a full disk on a seeded
schedule, while stock A2A clients stream, wait, answer and cancel. Then everything is restarted and every task must
finish. A checker that shares no code with the sidecar examines all that the clients saw and the hosts stored.

Everything runs on this machine, in its own processes and on its own ports: your agents and stores are not touched.
The command uses its own scripted agents, so their output can be checked word for word. Some of them call a
fake model and a fake bank through the recording proxy, and must pay once however often they are run.
Others begin child tasks, each of which must run once and be canceled with its parent."""

EXAMPLES = """\
the checker looks for
  lost      an accepted task that did not end, is missing from a list or lacks a part of its text
  repeated  a part, a message, a payment or a terminal event that appears twice
  forked    two hosts, two gateways or two streams that disagree about one task
  and also for client errors that no current fault explains, and for resource leaks

examples:
  dhp-sidecar chaos                                    a minute on three hosts and a gateway, with a random seed
  dhp-sidecar chaos --seed 7 --minutes 5               the same seed gives the same schedule of faults
  dhp-sidecar chaos --rounds 10 --seed 1               ten storms, seeds 1 to 10; stops at the first failure
  dhp-sidecar chaos --hosts 5 --net                    hosts in network namespaces, with network faults as well
  dhp-sidecar chaos --host-kills 300 --seed 1          until 300 hosts were killed, agent and sidecar together
  dhp-sidecar chaos --shared --gateways 2              two sidecars and two gateways on one store
  dhp-sidecar chaos --postgres                         on Postgres, which also crashes and fails over

exit codes: 0 all guarantees held, 1 one was violated (logs, stores and history are kept, and their directory is
printed), 2 usage error"""

SECONDS = 60.0
KILL_EVERY_S = 4.0


def add(commands: argparse._SubParsersAction[Any]) -> None:
    """Adds the ``chaos`` subcommand."""
    text = "kill agents, sidecars and hosts under load, and check what clients saw"
    parser = commands.add_parser("chaos", help=text, description=ABOUT, epilog=EXAMPLES)
    rounds.add_options(parser)
    long = parser.add_mutually_exclusive_group()
    long.add_argument(
        "--seconds", type=duration, metavar="T", help="duration of one storm in seconds (default: 60)"
    )
    long.add_argument(
        "--minutes", type=partial(duration, unit="m"), metavar="M", help="duration of one storm in minutes"
    )
    where = parser.add_mutually_exclusive_group()
    where.add_argument(
        "--hosts", type=int, choices=(3, 5), help="number of hosts, each with its own store (default: 3)"
    )
    where.add_argument("--pair", dest="as_pair", action="store_true", help="use a pair of hosts and no gateway")
    where.add_argument("--shared", action="store_true", help="use two agents and sidecars that share one store")
    where.add_argument(
        "--postgres", action="store_true",
        help="use two agents and sidecars on a temporary Postgres server with a standby (needs its binaries)",
    )  # fmt: skip
    parser.add_argument(
        "--gateways", type=int, choices=(1, 2), help="number of gateways that clients connect to (default: 1)"
    )
    parser.add_argument(
        "--clients", type=positive, default=20, metavar="N", help="number of clients (default: 20)"
    )
    parser.add_argument(
        "--host-kills", type=positive, default=0, metavar="N",
        help=f"also kill this many whole hosts; without a duration, the storm lasts {KILL_EVERY_S:.0f} s per kill",
    )  # fmt: skip
    parser.add_argument(
        "--net", action="store_true",
        help="run hosts in network namespaces and inject network faults; falls back to loopback if that is not "
        "permitted",
    )  # fmt: skip
    parser.add_argument(
        "--max-running", type=whole, default=4, metavar="N",
        help="turns that each agent may run at once, so that further tasks queue; 0 for no limit (default: 4)",
    )  # fmt: skip
    parser.add_argument("--starved", action="store_true", help="let one host run only a quarter of the time")
    parser.add_argument("--undeclared", action="store_true", help="use agents that do not declare durability")
    parser.add_argument(
        "--unrecorded",
        dest="records_nothing",  # the sidecar has an option of this name
        action="store_true",
        help="leave out the recording proxy, the tasks that call through it, and attached agents",
    )
    parser.add_argument("--schedule", action="store_true", help="print the schedule of faults and stop")
    parser.add_argument("--entered", action="store_true", help=argparse.SUPPRESS)
