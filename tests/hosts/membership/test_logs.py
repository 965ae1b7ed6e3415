"""Cluster logs report each fault once, with the peer and the remedy, and report its end."""

from __future__ import annotations

import json

from tests.integration.support.stage import SidecarProcess


def alarms(sidecar: SidecarProcess) -> list[str]:
    """Messages above INFO."""
    lines = (json.loads(line) for line in sidecar.lines() if line.startswith("{"))
    return [each["message"] for each in lines if each["level"] not in ("debug", "info")]


def address(sidecar: SidecarProcess, options: str = "DHP_SIDECAR_PEER_PORT") -> str:
    """Its peer port."""
    return f"http://127.0.0.1:{sidecar._env[options]}"
