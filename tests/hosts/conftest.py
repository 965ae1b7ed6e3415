"""Fixtures of the tests over several hosts: processes without a store in common."""

from __future__ import annotations

from tests.hosts.support.release import last_release, release
from tests.integration.conftest import sidecars_load_one_public_ca, stage

__all__ = ["last_release", "release", "sidecars_load_one_public_ca", "stage"]
