"""Prepares an agent's start: writes its CA bundles and shell wrappers, and computes its variables.

It reads the agent's own files, so the keeper of an attached agent runs it.
"""

from __future__ import annotations

import sys
import urllib.request
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from sidecar import hook
from sidecar.base.config.recording import RecordOptions
from sidecar.host.agent_side.shells import DIRECTORY, Shells, privileged_program
from sidecar.recorder.proxy.routes import Routes
from sidecar.recorder.proxy.startup import environment
from sidecar.recorder.proxy.startup.environment import Grant
from sidecar.recorder.proxy.startup.jvm_options import jvm_variables

COMMANDS_SOCKET = "commands.sock"


class Place(NamedTuple):
    """Where an agent runs. The paths are those that it sees.

    Attributes:
        files: the directory for the files that are made for it.
        shared: the directory with the sidecar's sockets.
        python: runs the stand-in and the relay.
        program: the first word of its command.
    """

    files: Path
    shared: Path
    python: str
    program: str


class Terms(NamedTuple):
    """What the sidecar records, and how it is reached."""

    record: RecordOptions
    routes: Routes
    grant: Grant
    has_commands: bool
    offline: bool


class Setup(NamedTuple):
    """The result of ``prepare``.

    Attributes:
        env: the agent's whole environment.
        shells: None if commands are not recorded.
        privileged: a program that would not work in an observed command, or "".
        proxies: the user's own, by scheme.
        ca_files: see ``environment.trusted_files``.
        default_cas: see ``environment.default_cas``.
    """

    env: dict[str, str]
    shells: Shells | None
    privileged: str
    proxies: dict[str, str]
    ca_files: Sequence[str]
    default_cas: dict[str, str]


def prepare(terms: Terms, place: Place, env: Mapping[str, str]) -> Setup:
    """Returns the setup for an agent with the user's variables. It leaves a running agent's files as they are.

    Raises:
        ConfigError: a file cannot be read or written.
    """
    routes, grant, shells = terms.routes, terms.grant, None
    named = environment.route_variables(terms.record, env, prefix=routes.prefix)
    others = {name: url for name, url in environment.provider_variables(routes, env).items() if name not in named}
    if terms.has_commands:
        shells = Shells.install(place.files / "commands", place.shared / COMMANDS_SOCKET, env, place.python)
        others |= shells.intercepting(env)
    whole = {
        **env,
        **({DIRECTORY: shells.directory} if shells else {}),
        **named,
        **environment.restorable(others, env),
        **environment.proxy_variables(routes, grant, env, offline=terms.offline),
        **hook.environment(env, place.python),
        **jvm_variables(grant, env, place.program),
        **environment.proxy_of_hook(terms.record, routes, grant),
        **({"DHP_PROXY_OFFLINE": "1"} if terms.offline else {}),
    }
    privileged = privileged_program() if sys.platform == "linux" else ""
    return Setup(
        whole,
        shells,
        privileged,
        urllib.request.getproxies(),
        environment.trusted_files(env),
        environment.default_cas(env),
    )
