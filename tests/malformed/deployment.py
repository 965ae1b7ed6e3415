"""The processes under test: a sidecar with every binding and its agent, or three hosts for the peer port."""

from __future__ import annotations

import sys
from typing import Any

from sidecar.testing.processes import AgentProcess
from tests.hosts.support.cluster import cluster
from tests.integration.support.agents import free_port
from tests.integration.support.stage import SidecarProcess, Stage

QUIET: dict[str, Any] = {"push__allow": "127.0.0.1", "log__level": "warning"}


async def alone(stage: Stage) -> SidecarProcess:
    """A sidecar in front of ``tests.malformed.agent``."""
    sidecar = stage.sidecar(_agent(stage), grpc_port=free_port(), **QUIET)
    await stage.ready()
    return sidecar


async def among_peers(stage: Stage) -> list[SidecarProcess]:
    """The same, three times: hosts of a cluster with a secret."""
    secret = "what only the three of them know"
    hosts = cluster(stage, [_agent(stage, "--http-alone") for _ in range(3)], cluster_secret=secret, **QUIET)
    await stage.ready()
    return hosts


def _agent(stage: Stage, *more: str) -> AgentProcess:
    command = [sys.executable, "-m", "tests.malformed.agent", "--port", "{port}", *more]
    return stage.start_agent(command, rpc_path="/rpc")
