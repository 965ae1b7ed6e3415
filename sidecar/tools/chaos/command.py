"""The ``dhp-sidecar chaos`` command: turns its options into a plan for each round."""

from __future__ import annotations

import argparse
import asyncio
from collections.abc import Sequence
from pathlib import Path

from sidecar.base.errors import ConfigError
from sidecar.base.util.command_line import print_line
from sidecar.tools.chaos import clocks, network, report, rounds
from sidecar.tools.chaos.arguments import KILL_EVERY_S, SECONDS
from sidecar.tools.chaos.plan import Plan
from sidecar.tools.chaos.rounds import Json
from sidecar.tools.chaos.run import storm
from sidecar.tools.chaos.topology import PAIR, PEERS, POSTGRES, SHARED, Topology


def carry_out(args: argparse.Namespace, arguments: Sequence[str], *, colour: bool) -> int:
    """Runs the requested storms and returns the exit status.

    Args:
        args: the parsed options that ``arguments.add`` defines.
        arguments: the raw arguments, without the command's name.
        colour: whether the report may use colour.

    Raises:
        ConfigError: the options conflict.
    """
    topology = topology_of(args)
    networked = args.net and _enter_namespaces(args, arguments)
    if args.schedule:
        for seed in rounds.seeds(args):
            _print_schedule(plan_of(args, topology, seed, networked=networked))
        return 0

    def one_round(seed: int, directory: Path) -> Json:
        plan = plan_of(args, topology, seed, networked=networked)
        print_line(f"seed {seed}: {plan.seconds:.0f} s, {len(plan.faults())} faults planned; {directory}")
        result = asyncio.run(storm(plan, directory, verbose=True))
        print_line(report.text(result, colour=colour))
        return result

    return rounds.run(args, one_round, "dhp-chaos", "logs, stores and history.jsonl")


def topology_of(args: argparse.Namespace) -> Topology:
    """Returns the topology that the options select.

    Raises:
        ConfigError: the options conflict.
    """
    if args.shared and args.net:
        raise ConfigError("--shared cannot be combined with --net", "a shared store is on a single host")
    if args.shared and args.host_kills:
        raise ConfigError("--shared cannot be combined with --host-kills", "a shared store is on a single host")
    if args.as_pair and args.gateways:
        raise ConfigError("--pair has no gateways", "clients connect directly to both hosts of the pair")
    if args.postgres and args.net:
        raise ConfigError("--postgres cannot be combined with --net", "the database listens on loopback only")
    if args.as_pair:
        return Topology(PAIR, 2, 0)
    if args.postgres:
        return Topology(POSTGRES, 2, args.gateways or 1)
    return Topology(SHARED if args.shared else PEERS, 2 if args.shared else args.hosts or 3, args.gateways or 1)


def plan_of(args: argparse.Namespace, topology: Topology, seed: int, *, networked: bool) -> Plan:
    """Returns the plan for one round."""
    seconds = args.seconds or 60 * (args.minutes or 0)
    seconds = seconds or max(SECONDS, KILL_EVERY_S * args.host_kills)
    return Plan(
        seed, seconds, args.clients, topology, declared=not args.undeclared, networked=networked,
        host_kills=args.host_kills, clocks=clocks.library(), recorded=not args.records_nothing,
        max_running=args.max_running, starved=args.starved,
    )  # fmt: skip


def _enter_namespaces(args: argparse.Namespace, arguments: Sequence[str]) -> bool:
    """Enters private namespaces by re-executing the command. Returns False if that is not permitted."""
    if args.entered:
        network.prepare_namespaces()
    elif obstacle := network.namespace_obstacle():
        print_line(
            "network namespaces are unavailable, so hosts run as processes on loopback, without network faults: "
            f"{obstacle}"
        )
        return False
    else:
        network.enter("sidecar.cli", ["chaos", *arguments, "--entered"])
    return True


def _print_schedule(plan: Plan) -> None:
    print_line(f"seed {plan.seed}: {len(plan.faults())} faults in {plan.seconds:.0f} s")
    for fault in plan.faults():
        by = f" by {fault.by:+.0f} s" if fault.by else ""
        print_line(f"{fault.at:8.3f}  {fault.kind:<45} {fault.hold}{by}")
