"""``dhp-sidecar exec``: starts an agent with the variables that send its calls through the recording proxy."""

from __future__ import annotations

import http.client
import json
import os
import signal
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from typing import NamedTuple

from sidecar import hook
from sidecar.config.recording import RecordOptions
from sidecar.errors import ConfigError
from sidecar.proxy.routes import Routes
from sidecar.proxy.startup.credentials import ProxyCredentials
from sidecar.proxy.startup.environment import (
    proxy_of_hook,
    proxy_variables,
    route_variables,
    unrecorded_hosts,
)
from sidecar.proxy.startup.jvm_options import jvm_variables
from sidecar.system.lineage import LAUNCH, marked_as_agent

SIDECAR_WITHIN_S = 30.0
EXIT_CANNOT_RUN, EXIT_NOT_FOUND = 126, 127  # as in a shell


class _ActiveOptions(NamedTuple):
    """The recording options. A running sidecar reports its routes' URLs only masked and as fingerprints."""

    record: RecordOptions
    fingerprints: Mapping[str, str] | None = None


def launch(record: RecordOptions, command: Sequence[str], env: Mapping[str, str]) -> int:
    """Replaces this process with ``command``, so that signals and the exit status need no forwarding.

    Returns:
        The exit status, if the command cannot be started.

    Raises:
        ConfigError: there is no command, or the recording options are unknown.
    """
    if not command:
        raise ConfigError("exec needs a command", "for example: dhp-sidecar exec -- python agent.py")
    changed = dict(env) if record.disabled else exec_environment(*_active_options(record), env, command[0])
    changed.setdefault(LAUNCH, "exec")
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and the command would inherit that
        signal.signal(number, signal.SIG_DFL)
    try:
        with marked_as_agent(os.geteuid()):
            os.execvpe(command[0], list(command), changed)  # noqa: S606 - the operator's own command
    except (OSError, ValueError) as error:
        sys.stderr.write(f"dhp-sidecar: cannot run {command[0]!r}: {getattr(error, 'strerror', error)}\n")
        return EXIT_CANNOT_RUN if isinstance(error, PermissionError) else EXIT_NOT_FOUND


def exec_environment(
    record: RecordOptions, fingerprints: Mapping[str, str] | None, env: Mapping[str, str], program: str = ""
) -> dict[str, str]:
    """Returns the whole environment of the command.

    Raises:
        ConfigError: the files of the CA cannot be used.
    """
    credentials = ProxyCredentials(record, env)
    routes = Routes(record.upstreams(), record.recorded_hosts(), record.port, unrecorded_hosts(record, env, 0))
    return {
        **env,
        **route_variables(record, env, fingerprints),
        **(proxy_variables(routes, credentials.grant, env) if record.hosts else {}),
        **(jvm_variables(credentials.grant, env, program) if record.hosts else {}),
        # For a Node that is started without the hook. ``run --`` leaves it out, because Node 22 warns of it.
        **({"NODE_USE_ENV_PROXY": "1"} if record.hosts else {}),
        **hook.environment(env),
        **hook.hash_seed(env, credentials.secret.encode()),
        **proxy_of_hook(record, routes, credentials.grant),
    }


def _active_options(local: RecordOptions) -> _ActiveOptions:
    """Returns the running sidecar's options, or else the local ones. Without either, it waits for the sidecar."""
    if not local.port:
        raise ConfigError("exec cannot find a proxy on port 0", "give --record-port the port in the sidecar's log")
    wanted = local.upstreams().keys(), set(local.recorded_hosts())
    deadline = time.monotonic() + SIDECAR_WITHIN_S
    running = _fetch_options(local)
    if running is None and not any(wanted):
        sys.stderr.write(f"dhp-sidecar: waiting for a sidecar that records on port {local.port}\n")
        while (running := _fetch_options(local)) is None:
            if time.monotonic() > deadline:
                raise ConfigError(
                    f"no sidecar records on port {local.port}",
                    "start it with --record NAME=URL, or give exec the same --record options or --config file"
                    "; if it has --attach, give exec that too",
                )
            time.sleep(0.1)
    record = running.record if running else local
    if not (wanted[0] <= record.upstreams().keys() and wanted[1] <= set(record.recorded_hosts())):
        raise ConfigError(
            f"the sidecar on port {local.port} does not record every route and host that exec was given",
            "give both the same options, or give --record-port the port of this agent's sidecar",
        )
    return running or _ActiveOptions(local)


def _fetch_options(local: RecordOptions) -> _ActiveOptions | None:
    connection = http.client.HTTPConnection("127.0.0.1", local.port, timeout=2)
    with closing(connection), suppress(OSError, http.client.HTTPException, ValueError, LookupError, TypeError):
        connection.request("GET", "/")
        found = json.load(connection.getresponse())["record"]
        directory = local.directory or found["directory"]  # another container may mount it elsewhere
        routes, hosts, excepted = found["routes"], found["hosts"], found.get("except_hosts", "")
        record = replace(local, directory=directory, routes=routes, hosts=hosts, except_hosts=excepted)
        record = replace(record, functions=found.get("functions", ""))
        return _ActiveOptions(record, found.get("fingerprints"))
    return None
