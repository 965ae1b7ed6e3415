"""Reads the network settings of a running program without the hook."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from sidecar.base.system.processes import Process, ProcessError, moved_variables, variables_of
from sidecar.base.util.users import SIDECAR, User
from sidecar.hook.commands.processes import HAS_PROC
from sidecar.host.agent_side.files import CERTIFICATE

GIT_WITHIN_S = 30
_GIT_VARIABLES = ("GIT_CONFIG", "GIT_DIR", "GIT_COMMON_DIR", "HOME", "XDG_CONFIG_HOME")


class NetworkSettings(NamedTuple):
    """The settings of a program that its requests do not show.

    Attributes:
        env: its variables, or none if they cannot be read.
        awaits_challenge: it sends the proxy's password only after a 407.
        ca_file, ca_directory: the CAs of git's two settings, as PEM, or None where it has no such setting.
        is_pinned: git accepts only one key of the server.
    """

    env: Mapping[str, str]
    awaits_challenge: bool = False
    ca_file: str | None = None
    ca_directory: str | None = None
    is_pinned: bool = False


def network_settings(pid: int, url: str) -> NetworkSettings | None:
    """Returns a process's settings for a server, or None if it has ended."""
    try:
        process = Process(pid)
        if "DHP_PROXY" not in (env := variables_of(process)) and HAS_PROC:
            env = moved_variables(pid)
        found = NetworkSettings(env, _awaits_challenge(process))
        return _with_git_config(found, process, url) if process.name().startswith("git-") else found
    except ProcessError:
        return None


def _awaits_challenge(process: Process) -> bool:
    for thread in process.threads() if HAS_PROC else ():
        with suppress(ProcessError):
            if Process(thread.id).name().startswith(".NET"):  # its program may have any name
                return True
    return process.name() in ("dotnet", "pwsh") or "--proxy-anyauth" in process.cmdline()


def _with_git_config(found: NetworkSettings, process: Process, url: str) -> NetworkSettings:
    """Asks git, because a setting may come from ``-c``, the repository or an include, and be for one URL."""
    env, directory, uid, gid = found.env, process.cwd(), process.uids().real, process.gids().real
    user = SIDECAR if uid == os.geteuid() else User(uid, gid, (gid,))
    url = next((each for each in reversed(process.cmdline()) if each.startswith("https://")), url)
    passed = {name: value for name, value in env.items() if name.startswith(_GIT_VARIABLES) or name == "PATH"}
    try:
        listed = subprocess.run(  # noqa: S603 - with the rights of the process that is asked about
            ["git", "-C", directory, "config", "--null", "--get-urlmatch", "http", url],  # noqa: S607
            env=passed, capture_output=True, check=False, timeout=GIT_WITHIN_S, **user.process_options,
        ).stdout  # fmt: skip
    except (OSError, subprocess.SubprocessError):
        return found._replace(is_pinned=True)  # so that git verifies the server itself
    config = dict(each.partition("\n")[::2] for each in os.fsdecode(listed).split("\0"))

    def cas_at(name: str | None) -> str | None:
        if not name:
            return None
        path = Path(env.get("HOME", ""), name[2:]) if name.startswith("~/") else Path(directory, name)
        return user.call(_certificates, path)

    return found._replace(
        ca_file=cas_at(env.get("GIT_SSL_CAINFO") or config.get("http.sslcainfo")),
        ca_directory=cas_at(config.get("http.sslcapath")),
        is_pinned=bool(config.get("http.pinnedpubkey")),
    )


def _certificates(path: Path) -> str:
    """Returns the certificates in a file or a directory, without any key beside them."""
    found: list[bytes] = []
    with suppress(OSError):
        for each in sorted(path.iterdir()) if path.is_dir() else [path]:
            with suppress(OSError):
                found += CERTIFICATE.findall(each.read_bytes()) if each.is_file() else []
    return b"\n".join(dict.fromkeys(found)).decode("ascii", "ignore")
