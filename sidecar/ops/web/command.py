"""The ``dhp-sidecar console`` command: the console for a store, with no sidecar in the process."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from http import HTTPStatus
from typing import Any

from starlette.applications import Starlette
from starlette.responses import RedirectResponse
from starlette.routing import Route

from bridge.a2a.auth.requirements import Requirement, authenticates, requirements_of, unmet_for_operators
from sidecar.base.config import Config, cluster_secret, peer_secrets
from sidecar.base.config.local_token import LocalToken
from sidecar.base.config.options import authority, is_loopback
from sidecar.base.config.store_url import redacted
from sidecar.base.errors import ConfigError, OrderRefused, StoreError, StoreUnavailable
from sidecar.base.net.hosts import only_known_hosts
from sidecar.base.net.server import bind, server
from sidecar.base.records import TaskOrder
from sidecar.base.util.background import spawn
from sidecar.ops.client import control_request, send_order
from sidecar.ops.operators import Operators
from sidecar.ops.orders import TASKS
from sidecar.ops.web.deps import PREFIX, ConsoleDeps
from sidecar.ops.web.mount import LazyConsole
from sidecar.runtime.requirements import READ_EVERY_S, REQUIRES, checks_of
from sidecar.store.backends import backend_for


def run(config: Config, port: int, order_work: Callable[[TaskOrder], Mapping[str, Any]]) -> int:
    """Serves the console until SIGINT or SIGTERM, and returns the exit status.

    Raises:
        ConfigError: the address cannot be used.
        StoreError: the store does not exist or cannot be read.
    """
    if not (is_loopback(config.host) or config.operator_token_file):
        raise ConfigError(f"the console needs a login to listen on {config.host}", "give --operator-token-file")

    config.tls.check(config.auth.mode, "")
    config = replace(config, cluster_secret=cluster_secret(config), cluster_secret_file="")

    async def order_task(order: TaskOrder) -> Mapping[str, Any]:
        return await asyncio.to_thread(forward, config, order, logged_in=operators.has_login)

    operators = Operators(config.operator_token_file, [each.decode() for each in peer_secrets(config)])
    console = LazyConsole(ConsoleDeps(config, operators, order_task, order_work))
    asyncio.run(_serve(config, port, console, operators))
    return 0


async def _serve(config: Config, port: int, console: LazyConsole, operators: Operators) -> None:
    await console.load()
    store, checks = backend_for(config.store.url).open_inspector(config.store.url), checks_of(config)
    required: dict[str, Requirement] = {}

    async def read_requirement() -> None:
        nonlocal required
        required = requirements_of(await store.value_names(REQUIRES))

    async def follow_requirement() -> None:
        while True:
            await asyncio.sleep(READ_EVERY_S)
            with suppress(StoreError):  # the last known requirement stands
                await read_requirement()

    operators.unmet, following = lambda: unmet_for_operators(required, checks), spawn(follow_requirement())
    try:
        await read_requirement()
        if unmet := operators.unmet():
            raise ConfigError(unmet, "give the console the same file")
        listener = bind(config.host, port, "the console")
        token = LocalToken.for_listener(config, listener.getsockname(), os.environ)
        operators.use_local_token(token, lambda: authenticates(required, checks))
        app = Starlette(routes=[Route("/", RedirectResponse(PREFIX)), *console.routes()])
        web = server(only_known_hosts(app, config.host_names), config.tls_of("control"))

        def stop() -> None:
            console.end_streams()
            web.should_exit = True

        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, stop)
        host, port = listener.getsockname()[:2]
        address = f"{config.tls.scheme('control')}://{authority(host, port)}{PREFIX}"
        address += operators.link_query() if sys.stdout.isatty() else ""  # others may read a log
        print(f"The console for {redacted(config.store.url)} is at {address}", flush=True)  # noqa: T201
        await web.serve([listener])
    finally:
        following.cancel()
        operators.close()
        await store.close()
        await console.close()


def forward(config: Config, order: TaskOrder, *, logged_in: bool = False) -> Mapping[str, Any]:
    """Sends an order to a running sidecar, as the commands do: only a sidecar can own a client's task.

    The sidecar's local token is used only for a visitor who has ``logged_in``.
    """
    try:
        control_request(config, "GET", "/healthz")
    except ConfigError as error:
        hint = "start a sidecar on this store, or give the console its --control-port"
        raise OrderRefused("no_sidecar", error.message, hint) from error
    status, answer = send_order(config, TASKS, order._asdict(), local=logged_in)
    if status == HTTPStatus.OK:
        return answer
    text, hint = str(answer.get("detail", status)), answer.get("hint", "")
    if answer.get("changed", False) is None:
        raise StoreUnavailable(text, hint)
    raise OrderRefused(answer.get("code", ""), text, hint)
