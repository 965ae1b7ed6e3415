"""Leads the shells of programs without the hook to the stand-in, through ``SHELL``, ``BASH_ENV`` and ``PATH``."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from sidecar import hook
from sidecar.base.errors import ConfigError
from sidecar.base.system.processes import read_proc
from sidecar.base.util.users import User
from sidecar.hook.commands.channel import SOCKET
from sidecar.host.agent_side.processes import CODING_AGENT, FRESH

DIRECTORY = "DHP_COMMANDS"
"""Tells a hook to start programs through the stand-in. A command that a model has ordered lacks it."""
CHILD = "DHP_HOOK_CHILD"
"""In any other command, it names a file. Programs go to the stand-in only once that file is there."""
_USERS, _PASSED = "DHP_USERS_SHELL", "DHP_SHELL_PASSED"
_RAISED = "DHP_SHELL_RAISED"
"""Says that the sidecar has added 1 to ``SHLVL``."""
_NEED_PRIVILEGES = ("sudo", "doas", "newuidmap")

_BASH_ENV = """\
if [ -n "${{BASH_EXECUTION_STRING-}}" ] && [ "${{{passed}-}}" != "$$" ] && [ -e "${{{child}-/}}" ]; then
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
if [ -n "${{{raised}-}}" ] && [ "$SHLVL" = 2 ] && [ -n "${{BASH_EXECUTION_STRING-}}" ] && [ -S /dev/stdin ]; then
    if [ -r ~/.bashrc ]; then . ~/.bashrc; fi
elif [ -n "${{{users}_BASH_ENV-}}" ] && [ -r "${users}_BASH_ENV" ]; then . "${users}_BASH_ENV"; fi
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


def privileged_program() -> str:
    """Returns a program that would not work in an observed command, or "". It needs Linux."""
    is_free = os.geteuid() == 0 or b"NoNewPrivs:\t1" in read_proc("self", "status")
    return "" if is_free else next(filter(shutil.which, _NEED_PRIVILEGES), "")


def set_intercepting(file: str, *, is_on: bool) -> None:
    """Creates or removes the file that ``CHILD`` names."""
    if is_on:
        Path(file).touch()
    else:
        Path(file).unlink(missing_ok=True)


def _raised(env: Mapping[str, str | None]) -> dict[str, str]:
    """A first-level bash whose input is a socket, as under Node, reads ``~/.bashrc`` and not ``BASH_ENV``."""
    return {"SHLVL": "1", _RAISED: "1"} if env.get("SHLVL") in (None, "", "0") else {}


class Shells(NamedTuple):
    """The files that stand for the shells. The directory above them decides who can reach them.

    Attributes:
        directory: holds them.
        real: the paths of the real shells, by name.
    """

    directory: str
    real: Mapping[str, str]

    @classmethod
    def install(cls, directory: Path, listener: Path, env: Mapping[str, str], python: str) -> Shells:
        """Writes the files, unless they are there.

        Args:
            directory: is created.
            listener: the sidecar's socket for stand-ins.
            env: the user's variables.
            python: runs the stand-in.

        Raises:
            ConfigError: the files cannot be written.
        """
        found = {name: shutil.which(name, path=env.get("PATH")) for name in ("sh", "bash", "zsh")}
        shells = cls(str(directory), {name: path for name, path in found.items() if path})
        try:
            if not directory.exists():
                shells._write(listener, python)
        except OSError as error:
            hint = "set --record-directory, or an attached agent's XDG_RUNTIME_DIR, to a writable directory"
            raise ConfigError(f"the files that record commands cannot be written: {error}", hint) from error
        return shells

    def _write(self, listener: Path, python: str) -> None:
        directory = Path(self.directory)
        stand_in = shlex.join([python, "-I", "-S", str(hook.STAND_IN), self.directory, "{}"])
        modes = {directory: 0o755, self._bin: 0o755, self.coding_agents: 0o777, directory / "children": 0o777}
        for each, mode in modes.items():
            each.mkdir()
            each.chmod(mode)
        (directory / SOCKET).symlink_to(listener)
        (directory / "bash_env").write_text(
            _BASH_ENV.format(passed=_PASSED, child=CHILD, users=_USERS, raised=_RAISED, stand_in=stand_in)
        )
        (directory / "bash_env").chmod(0o644)
        for name, path in self.real.items():
            script, quoted = self._bin / name, shlex.quote(path)
            script.write_text(f'#!/bin/sh\n{_PASSED}=$$ exec {stand_in} {quoted} {quoted} "$@"\n')
            script.chmod(0o755)
            if not os.access(script, os.X_OK):  # Docker mounts a tmpfs with noexec
                script.rename(f"{script}.script")
                script.symlink_to(hook.SCRIPT_RUNNER)

    @property
    def coding_agents(self) -> Path:
        """The directory in which the hook finds the coding agents that are watched."""
        return Path(self.directory, "parts")

    @property
    def _bin(self) -> Path:
        return Path(self.directory, "bin")

    def intercepting(self, env: Mapping[str, str], *, is_coding_agent: bool = False) -> dict[str, str]:
        """Returns the variables that lead a program's shells here. It reads the agent's files."""
        plain = {name: value for name, value in {**env, **self.plain(env)}.items() if value is not None}
        found, shell = {"BASH_ENV": f"{self.directory}/bash_env"}, Path(plain.get("SHELL", ""))
        can_run = os.access(self._bin / "sh", os.X_OK)  # the file system may forbid it
        if can_run and shell.name in self.real and shell.resolve() == Path(self.real[shell.name]).resolve():
            found["SHELL"] = str(self._bin / shell.name)
        found |= {f"{_USERS}_{name}": plain[name] for name in found if name in plain}
        if is_coding_agent:
            found |= _raised(plain) | ({"PATH": f"{self._bin}:{plain['PATH']}"} if "PATH" in plain else {})
        return found

    def plain(self, env: Mapping[str, str]) -> dict[str, str | None]:
        """Returns the changes that give a command its own variables back. None removes one."""
        found = dict[str, str | None].fromkeys([DIRECTORY, CODING_AGENT, FRESH, CHILD, _PASSED])
        for name in ("SHELL", "BASH_ENV"):
            found[f"{_USERS}_{name}"] = None
            if env.get(name, "").startswith(self.directory):
                found[name] = env.get(f"{_USERS}_{name}")
        if _RAISED in env and (level := env.get("SHLVL", "")).isdecimal():
            found |= {_RAISED: None, "SHLVL": str(int(level) - 1) if int(level) > 1 else None}
        if str(self._bin) in (paths := env.get("PATH", "").split(":")):
            found["PATH"] = ":".join(each for each in paths if each != str(self._bin))
        return found

    def dormant(self, env: Mapping[str, str]) -> dict[str, str | None]:
        """Like ``plain``, for a command that may yet call a model. A build could store ``SHELL`` or ``PATH``."""
        found = self.plain(env)
        found[f"{_USERS}_BASH_ENV"] = found.get("BASH_ENV", env.get("BASH_ENV"))
        found[CHILD] = f"{self.directory}/children/{os.urandom(8).hex()}"
        found |= _raised({**env, **found})
        return found | {DIRECTORY: self.directory, "BASH_ENV": f"{self.directory}/bash_env"}

    @staticmethod
    def passed(pid: int, env: Mapping[str, str]) -> dict[str, str]:
        """Returns the variable with which a shell that is no command does not come here again."""
        return {_PASSED: str(pid)} if "BASH_ENV" in env else {}
