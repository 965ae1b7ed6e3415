"""Fixtures of the tests with real processes."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import certifi
import pytest

from sidecar.testing.processes import Running
from tests.integration.support import commands
from tests.integration.support.front_clients import BINDINGS, ClientOf, clients_over
from tests.integration.support.processes import Process
from tests.integration.support.sharing import (
    deployments,
    pytest_collection_modifyitems,
    pytest_runtest_teardown,
    shared,
)
from tests.integration.support.stage import Stage, staged

__all__ = ["deployments", "pytest_collection_modifyitems", "pytest_runtest_teardown", "shared"]


@pytest.fixture(autouse=True, scope="session")
def sidecars_load_one_public_ca(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Spares each sidecar the parsing of the system's CAs, unless its test names a file."""
    first, end, _ = certifi.contents().partition("-----END CERTIFICATE-----\n")
    (file := tmp_path_factory.mktemp("trust") / "ca.pem").write_text(first + end, "ascii")
    start, system = Process.popen, os.environ.get("SSL_CERT_FILE")

    def popen(command: list[str], *, env: dict[str, str], **options: Any) -> Running:
        if command[2:] == ["sidecar.cli", "run"] and env.get("SSL_CERT_FILE") == system:
            env = env | {"SSL_CERT_FILE": str(file)}
        return start(command, env=env, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Process, "popen", staticmethod(popen))
        yield


@pytest.fixture
async def stage(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[Stage]:
    """Processes that share a store, and die with the test (see ``tests.integration.support.stage``)."""
    async with staged(tmp_path) as stage:
        if os.environ.get("DHP_TEST_STORE") == "postgres":  # on demand: the same tests on the other store
            stage.store_url = request.getfixturevalue("postgres_url")
        if os.environ.get("DHP_TEST_ENCRYPTED"):  # likewise
            encrypt_every_store(request.getfixturevalue("key_file"), request.getfixturevalue("monkeypatch"))
        yield stage


def encrypt_every_store(key_file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    options = {"DHP_SIDECAR_ENCRYPT_CONTENT": "true", "DHP_SIDECAR_SECRET_KEY_FILE": str(key_file)}
    usual = Process.environment.fget
    monkeypatch.setattr(Process, "environment", property(lambda process: options | usual(process)))
    monkeypatch.setattr(commands, "_environment", partial(commands._environment, **options))
    monkeypatch.setenv("DHP_SIDECAR_SECRET_KEY_FILE", str(key_file))


@pytest.fixture(params=BINDINGS)
def client_of(request: pytest.FixtureRequest) -> ClientOf:
    """Makes stock clients of a front, for each binding."""
    return clients_over(request.param)
