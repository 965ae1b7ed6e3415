"""Fixtures of the tests over several hosts: processes without a store in common."""

from __future__ import annotations

from tests.hosts.support.release import release_0_6
from tests.integration.conftest import sidecars_load_one_public_ca, stage

__all__ = [
    "release_0_6",
    "sidecars_load_one_public_ca",
    "stage",
]
