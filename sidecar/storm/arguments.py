"""The options and ``--help`` text of ``dhp-sidecar chaos``, kept separate so that help needs no heavy imports."""

from __future__ import annotations

import argparse
from typing import Any

from sidecar.console import directory, duration, file, positive, whole

ABOUT = """\
Tries to break it: agents, sidecars and whole hosts are killed, stopped, filled up and drained, as a seed has it,
while stock A2A clients stream, wait, answer and cancel. Then everything is started again and has to come to its
end, and a judge that shares no code with the sidecar goes through all that clients saw and hosts have kept.

Everything runs here, in processes of its own on ports of its own: your agents and stores are not touched. The
agents are the command's own and say what can be judged word for word."""

EXAMPLES = """\
what is asked for
  lost      a task that was accepted and did not end, is missing from a list or lacks a part of its text
  repeated  a part, a message or an end that is there twice
  forked    two hosts, two gateways or two streams that say different things of one task
  and that no client sees an error that is not foreseen at that moment, and that nothing grows

examples:
  dhp-sidecar chaos                                    a minute on three hosts and a gateway, seed by chance
  dhp-sidecar chaos --seed 7 --minutes 5               the same seed is the same schedule of faults
  dhp-sidecar chaos --rounds 10 --seed 1               ten storms, seeds 1 to 10; ends at the first bad one
  dhp-sidecar chaos --hosts 5 --net                    hosts in network namespaces, whose network fails as well
  dhp-sidecar chaos --host-kills 300 --seed 1          until 300 hosts were killed, agent and sidecar at one moment
  dhp-sidecar chaos --shared --gateways 2              two sidecars and two gateways on one store

exit codes: 0 every promise was kept, 1 one was broken (logs, stores and history are kept, and where is said),
2 usage"""

SECONDS = 60.0
KILL_EVERY_S = 4.0


def add(commands: argparse._SubParsersAction[Any]) -> None:
    """Adds the ``chaos`` subcommand."""
    parser = commands.add_parser(
        "chaos", help="kill agents, sidecars and hosts under load, and judge what clients saw", description=ABOUT,
        epilog=EXAMPLES, allow_abbrev=False, formatter_class=argparse.RawDescriptionHelpFormatter,
    )  # fmt: skip
    _what(parser)
    _how(parser)


def _what(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seed", type=whole, metavar="S", help="of the first round (default: by chance)")
    parser.add_argument("--rounds", type=positive, default=1, metavar="N", help="storms, one after another (1)")
    long = parser.add_mutually_exclusive_group()
    long.add_argument("--seconds", type=duration, metavar="T", help="how long one blows (default: 60)")
    long.add_argument("--minutes", type=duration, metavar="M", help="the same in minutes")
    where = parser.add_mutually_exclusive_group()
    where.add_argument("--hosts", type=int, choices=(3, 5), help="hosts with a store each (default: 3)")
    where.add_argument(
        "--pair", dest="as_pair", action="store_true", help="two hosts that are a pair, and no gateway"
    )
    where.add_argument("--shared", action="store_true", help="two agents and sidecars on one store instead")
    parser.add_argument("--gateways", type=int, choices=(1, 2), help="where clients are (default: 1)")
    parser.add_argument("--clients", type=positive, default=20, metavar="N", help="how many (default: 20)")
    parser.add_argument(
        "--host-kills", type=positive, default=0, metavar="N",
        help=f"so many hosts killed besides; without a time, {KILL_EVERY_S:.0f} s for each",
    )  # fmt: skip
    parser.add_argument(
        "--net", action="store_true",
        help="hosts in network namespaces, with a network that fails; over loopback where that is not permitted",
    )  # fmt: skip
    parser.add_argument("--undeclared", action="store_true", help="agents that do not declare durability")


def _how(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--schedule", action="store_true", help="print the schedule of faults and stop")
    parser.add_argument("--json", type=file, metavar="FILE", help="write everything that is reported there")
    parser.add_argument("--keep", action="store_true", help="keep the directory in any case")
    parser.add_argument(
        "--directory", type=directory, metavar="DIR", help="where to make it (default: among temporary files)"
    )
    parser.add_argument("--entered", action="store_true", help=argparse.SUPPRESS)
