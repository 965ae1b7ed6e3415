"""Settings and fixtures for all tests.

An example of Hypothesis may take as long as it takes. On a busy machine any of them can take a quarter of a
second; how long something takes is measured where it matters (``tests/alone``, ``benchmarks``).
"""

from __future__ import annotations

import asyncio
import functools
import gc
import logging
import os
import secrets
import socket
import tempfile
from asyncio.selector_events import BaseSelectorEventLoop
from collections import Counter
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import httpx
import pytest
from hypothesis import HealthCheck, settings
from hypothesis.configuration import set_hypothesis_home_dir

from sidecar.base.config import content_keys
from sidecar.base.errors import ConfigError
from sidecar.base.util.host import disable_grpc_fork_handlers
from sidecar.testing.postgres import PostgresServer, find_binaries, query

# The SDK's built-in tracing warns on import that it is deprecated, and warnings are errors here.
os.environ["OTEL_INSTRUMENTATION_A2A_SDK_ENABLED"] = "false"
disable_grpc_fork_handlers()  # some tests fork, in a worker that other tests have used for gRPC

# The checkout is some agents' working directory, where the system check may charge a new file to their tasks.
set_hypothesis_home_dir(Path(tempfile.gettempdir(), f"dhp-hypothesis-{os.getuid()}"))
settings.register_profile("patient", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("patient")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Adds the marks by which ``suites.py`` leaves tests of a quick suite to a slower one."""
    cases: Counter[str] = Counter()
    for item in items:
        if item.get_closest_marker("sampled") and not item.get_closest_marker("matrix"):
            test = item.nodeid.partition("[")[0]
            cases[test] += 1
            if cases[test] % 2 == 0:
                item.add_marker("matrix")
        is_random = hasattr(getattr(item, "obj", None), "hypothesis")
        if item.nodeid.startswith("tests/unit/bridge/") and is_random:
            item.add_marker("random")
        parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
        uses = [*getattr(item, "fixturenames", ()), *(each for each in parameters if isinstance(each, str))]
        needs_postgres = any(each.startswith("postgres") for each in uses) or "postgres" in item.nodeid
        if item.nodeid.startswith("tests/contract/store/") and not needs_postgres:
            item.add_marker("sqlite")


@functools.cache
def places_of(session: pytest.Session) -> dict[pytest.Item, int]:
    return {item: place for place, item in enumerate(session.items)}


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> None:
    """Ends a module's fixtures before one of its earlier tests, which a worker has stolen from another.

    So a test meets only what the tests above it have left in shared processes, as in a run without workers.
    """
    places = places_of(item.session)
    if nextitem and nextitem.path == item.path and places[nextitem] < places[item]:
        item.session._setupstate.teardown_exact(item.session)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keeps the garbage collector away from modules and collected tests, which live as long as the process."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


@pytest.fixture(autouse=True, scope="session")
def certificates_are_loaded_once() -> Iterator[None]:
    """Lets httpx clients with default TLS settings share a context. Each would spend 30 ms on the system's CAs."""
    create = httpx.create_ssl_context

    @functools.cache
    def default(trust_env: bool, *_variables: str | None) -> Any:
        return create(trust_env=trust_env)

    def shared(verify: Any = True, cert: Any = None, trust_env: bool = True) -> Any:
        if verify is not True or cert:
            return create(verify, cert, trust_env)
        return default(trust_env, *map(os.environ.get, ("SSL_CERT_FILE", "SSL_CERT_DIR")))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("httpx._transports.default.create_ssl_context", shared)
        yield


@pytest.fixture(autouse=True)
def log_level_is_restored() -> Iterator[None]:
    """Undoes the silencing by a command that a test runs in its own process."""
    yield
    if (logger := logging.getLogger("sidecar")).level:
        logger.setLevel(logging.NOTSET)


@pytest.fixture(autouse=True, scope="session")
def latecomers_are_turned_away() -> Iterator[None]:
    """Close a connection whose server has closed between accepting it and making its transport.

    asyncio drops that socket open, out of every server's reach, and the warning fails whichever test runs when the
    garbage is collected. Sidecars run on uvloop; the servers that tests run in their own process do not.
    """
    name = "_accept_connection2"
    go_on = getattr(BaseSelectorEventLoop, name)

    async def accepted(loop: Any, factory: Any, connection: socket.socket, *more: Any, **named: Any) -> None:
        if any(isinstance(each, asyncio.Server) and not each.is_serving() for each in more):
            connection.close()
        else:
            await go_on(loop, factory, connection, *more, **named)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(BaseSelectorEventLoop, name, accepted)
        yield


@pytest.fixture(scope="session")
def postgres_binaries():
    """Skips a test that starts Postgres servers if none is installed."""
    try:
        find_binaries()
    except ConfigError as error:
        pytest.skip(str(error))


@pytest.fixture(scope="session")
def postgres_admin_url(request):
    """The URL of a role that may create databases: DHP_TEST_POSTGRES_URL, or a server that the tests start."""
    if given := os.environ.get("DHP_TEST_POSTGRES_URL"):
        yield given
        return
    request.getfixturevalue("postgres_binaries")
    with PostgresServer({"fsync": "off", "max_connections": "200"}) as server:
        yield server.url()


@pytest.fixture
def postgres_url(postgres_admin_url):
    """The URL of a new, empty database."""
    name = f"dhp_test_{secrets.token_hex(6)}"
    query(postgres_admin_url, f"CREATE DATABASE {name}")
    yield urlsplit(postgres_admin_url)._replace(path=f"/{name}").geturl()
    query(postgres_admin_url, f"DROP DATABASE {name} WITH (FORCE)")


@pytest.fixture
def postgres_server(postgres_binaries):
    """A server of the test's own, which it may crash, replicate or put behind PgBouncer."""
    with PostgresServer() as server:
        yield server


@pytest.fixture
def agent_loop(request, monkeypatch):
    """Names the event loop of the hook's test agents; see ``matrix.both_loops``."""
    monkeypatch.setenv("AGENT_LOOP", name := getattr(request, "param", "asyncio"))
    return name


@pytest.fixture
def key_file(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A file with a key, with which this process opens encrypted stores."""
    (file := tmp_path_factory.mktemp("key") / "key").write_text(
        "the-first-key-which-has-more-than-32-characters\n"
    )
    content_keys.use_file(str(file))
    yield file
    content_keys.use_file("")
