"""Leads the shells of programs without the hook to the stand-in, through ``SHELL``, ``BASH_ENV`` and ``PATH``."""

from __future__ import annotations

import os
import shlex
import shutil
import socket
import sys
from collections.abc import Mapping
from pathlib import Path

from sidecar import hook
from sidecar.errors import ConfigError
from sidecar.hook.commands.channel import SOCKET
from sidecar.proxy.processes import PART
from sidecar.util import host
from sidecar.util.files import opened
from sidecar.util.users import User

DIRECTORY = "DHP_COMMANDS"
"""Tells a hook to start programs through the stand-in. The processes of a command lack it."""
_USERS, _PASSED = "DHP_USERS_SHELL", "DHP_SHELL_PASSED"

_BASH_ENV = """\
if [ -n "${{BASH_EXECUTION_STRING-}}" ] && [ "${{{passed}-}}" != "$$" ]; then
    dhp_words=()
    if [ -r /proc/$$/cmdline ]; then
        while IFS= read -r -d '' dhp_word; do dhp_words+=("$dhp_word"); done < /proc/$$/cmdline
    elif shopt -q login_shell; then
        dhp_words=("$BASH" -lc "$BASH_EXECUTION_STRING" "$0" "$@")
    else
        dhp_words=("$BASH" -c "$BASH_EXECUTION_STRING" "$0" "$@")
    fi
    exec {stand_in} "$BASH" "${{dhp_words[@]}}"
fi
if [ -n "${{{users}_BASH_ENV-}}" ] && [ -r "${users}_BASH_ENV" ]; then . "${users}_BASH_ENV"; fi
"""


def interpreter(user: User) -> str:
    """Returns the Python with which a user runs the stand-in and the relay. They need only its standard library.

    Raises:
        ConfigError: the user cannot read the hook, or run any Python that is new enough.
    """
    if not user.is_other:
        return sys.executable
    if not user.can(hook.STAND_IN, os.R_OK):
        raise ConfigError(
            f"--user {user.name} cannot read {hook.STAND_IN}", "install the sidecar where every user can"
        )
    check = "import sys, ctypes, json; sys.exit(sys.version_info < (3, 11))"
    for each in (sys.executable, *(str(Path(each, "python3")) for each in os.get_exec_path() if each[:1] == "/")):
        if user.can_run([each, "-I", "-S", "-c", check]):
            return each
    text = f"--user {user.name} can run neither {sys.executable} nor a python3 of 3.11 or newer on the PATH"
    raise ConfigError(text, "install Python where every user can run it")


class Shells:
    """The files in a private directory that stand for the shells.

    Args:
        directory: is created.
        env: the user's variables.
        user: the agent's. It can use the files, but not change them.
        python: runs the stand-in.

    Attributes:
        listener: the socket to which stand-ins connect. Only that user can reach it.

    Raises:
        ConfigError: the files cannot be written.
    """

    def __init__(self, directory: Path, env: Mapping[str, str], user: User, python: str) -> None:
        self.directory, self._bin = directory, directory / "bin"
        found = {name: shutil.which(name, path=env.get("PATH")) for name in ("sh", "bash", "zsh")}
        self._real = {name: path for name, path in found.items() if path}
        stand_in = shlex.join([python, "-I", "-S", str(hook.STAND_IN), str(directory), "{}"])
        try:
            directory.mkdir(mode=0o700)
            self._bin.mkdir()
            (directory / "bash_env").write_text(_BASH_ENV.format(passed=_PASSED, users=_USERS, stand_in=stand_in))
            for name, path in self._real.items():
                script = f'#!/bin/sh\nexec {stand_in} {shlex.quote(path)} {shlex.quote(path)} "$@"\n'
                (self._bin / name).write_text(script.replace("\nexec", f"\n{_PASSED}=$$ exec"))
                (self._bin / name).chmod(0o700)
            with opened(directory, os.O_RDONLY | os.O_DIRECTORY) as descriptor:
                address = f"{host.socket_directory(directory, descriptor)}/{SOCKET}"
                self.listener = socket.create_server(address, family=socket.AF_UNIX, backlog=socket.SOMAXCONN)
            if user.is_other:
                (directory / "parts").mkdir(mode=0o700)
                (directory / SOCKET).chmod(0o600)
                user.give(directory / "parts")
                user.give(directory / SOCKET)
                for each in (*self._bin.iterdir(), self._bin, directory / "bash_env", directory):
                    each.chmod(0o755)
        except OSError as error:
            hint = "set --record-directory to a directory that this user can write"
            raise ConfigError(f"the files that record commands cannot be written: {error}", hint) from error

    def intercepting(self, env: Mapping[str, str], *, by_path: bool = False) -> dict[str, str]:
        """Returns the variables that lead a program's shells here."""
        plain = {name: value for name, value in {**env, **self.plain(env)}.items() if value is not None}
        found, shell = {"BASH_ENV": str(self.directory / "bash_env")}, Path(plain.get("SHELL", ""))
        can_run = os.access(self._bin / "sh", os.X_OK)  # the file system may forbid it
        if can_run and shell.name in self._real and shell.resolve() == Path(self._real[shell.name]).resolve():
            found["SHELL"] = str(self._bin / shell.name)
        found |= {f"{_USERS}_{name}": plain[name] for name in found if name in plain}
        return found | ({"PATH": f"{self._bin}:{plain['PATH']}"} if by_path and "PATH" in plain else {})

    def plain(self, env: Mapping[str, str]) -> dict[str, str | None]:
        """Returns the changes that give a command its own variables back. None removes one."""
        found = dict[str, str | None].fromkeys([DIRECTORY, PART, _PASSED])
        for name in ("SHELL", "BASH_ENV"):
            found[f"{_USERS}_{name}"] = None
            if env.get(name, "").startswith(str(self.directory)):
                found[name] = env.get(f"{_USERS}_{name}")
        if str(self._bin) in (paths := env.get("PATH", "").split(":")):
            found["PATH"] = ":".join(each for each in paths if each != str(self._bin))
        return found

    @staticmethod
    def passed(pid: int, env: Mapping[str, str]) -> dict[str, str]:
        """Returns the variable with which a shell that is no command does not come here again."""
        return {_PASSED: str(pid)} if "BASH_ENV" in env else {}
