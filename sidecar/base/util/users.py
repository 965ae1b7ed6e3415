"""The user that the agent runs as (``--user``), and work that the sidecar does with that user's rights.

Linux keeps the ids that file access is checked against for each thread. So one thread can follow the agent's paths
and links as the agent would, while the others keep the sidecar's rights.
"""

from __future__ import annotations

import builtins
import ctypes
import grp
import os
import platform
import pwd
import re
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from sidecar.base.errors import ConfigError

Result = TypeVar("Result")

_CAPABILITIES = {"CHOWN": 0, "DAC_OVERRIDE": 1, "FOWNER": 3, "KILL": 5, "SETGID": 6, "SETUID": 7, "SYS_PTRACE": 19}
_SYS_SETGROUPS = {"x86_64": 116, "aarch64": 159, "riscv64": 159}.get(platform.machine())
"""The C library's function would change every thread."""
_OF_SESSION = re.compile(r"XDG_(\w+_HOME|RUNTIME_DIR)|MAIL")
_ID_MAX = 2**32 - 2
_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_LIBC = ctypes.CDLL(None)
_thread = threading.local()


class User(NamedTuple):
    """An account. Without a ``uid`` it is the sidecar's own, and no method changes any right."""

    uid: int | None = None
    gid: int = -1
    groups: tuple[int, ...] = ()
    name: str = ""
    home: str = ""

    @property
    def is_other(self) -> bool:
        """Whether this user differs from the sidecar's user."""
        return self.uid is not None

    @property
    def process_options(self) -> dict[str, Any]:
        """The arguments with which ``subprocess`` starts a program as this user."""
        return {"user": self.uid, "group": self.gid, "extra_groups": [*self.groups]} if self.is_other else {}

    def environment(self, env: Mapping[str, str]) -> dict[str, str]:
        """Returns variables with this user's name and home, and without the directories of the sidecar's user."""
        if not self.is_other:
            return {**env}
        kept = {name: value for name, value in env.items() if not _OF_SESSION.fullmatch(name)}
        return kept | {"HOME": self.home, "USER": self.name, "LOGNAME": self.name}

    def acting(self) -> AbstractContextManager[None]:
        """Gives this thread the user's access to files. The block must not await."""
        return _file_rights(self) if self.is_other else nullcontext()

    def suspended(self) -> AbstractContextManager[None]:
        """Gives this thread the sidecar's own access back, within ``acting``."""
        return _file_rights(SIDECAR) if self.is_other else nullcontext()

    def call(self, work: Callable[..., Result], /, *arguments: Any) -> Result:
        """Calls a function with the user's access to files."""
        with self.acting():
            return work(*arguments)

    def can(self, path: Path | str, mode: int) -> bool:
        """Returns whether the user has an ``os.access`` mode on a path."""
        with self.acting():
            return os.access(path, mode, effective_ids=True)

    def can_run(self, command: Sequence[str]) -> bool:
        """Returns whether a command succeeds as this user."""
        with suppress(OSError):
            return not subprocess.run(command, capture_output=True, check=False, **self.process_options).returncode  # noqa: S603
        return False

    def give(self, path: Path) -> None:
        """Makes the user the owner of something that the sidecar has made in a directory of its own."""
        if self.uid is not None:
            os.lchown(path, self.uid, self.gid)

    def make_directory(self, path: Path) -> None:
        """Creates the missing parts of an absolute path without links, and gives them to the user."""
        if self.uid is None:
            path.mkdir(parents=True, exist_ok=True)
            return
        with self.suspended():
            above = os.open("/", _DIRECTORY)
            try:
                for name in path.parts[1:]:
                    is_new = False
                    with suppress(FileExistsError):
                        os.mkdir(name, dir_fd=above)
                        is_new = True
                    outer, above = above, os.open(name, _DIRECTORY, dir_fd=above)
                    os.close(outer)
                    if is_new and not os.listdir(above):  # noqa: PTH208 - a full one was renamed to here
                        os.fchown(above, self.uid, self.gid)
            finally:
                os.close(above)

    @contextmanager
    def inside(self, directory: Path, *, create: Callable[[], None] | None = None) -> Iterator[Path]:
        """Acts as the user in a directory below a private one of the sidecar. Provides the path that leads there.

        Args:
            directory: becomes the user's property. A missing directory is provided as it is.
            create: called before a missing directory is created instead.
        """
        descriptor = None
        with self.suspended():
            if create is not None and not directory.exists():
                create()
                directory.mkdir(mode=0o700, parents=True)
            if self.is_other and directory.exists():
                self.give(directory)
                descriptor = os.open(directory, _DIRECTORY)
        try:
            with self.acting():
                yield directory if descriptor is None else Path(f"/proc/self/fd/{descriptor}")
        finally:
            if descriptor is not None:
                os.close(descriptor)


SIDECAR = User()


@contextmanager
def _file_rights(user: User) -> Iterator[None]:
    before: User = getattr(_thread, "user", SIDECAR)
    try:
        _switch(user)
        yield
    finally:
        _switch(before)


def _switch(user: User) -> None:
    if user == getattr(_thread, "user", SIDECAR):
        return
    _import_with_own_rights()
    _thread.user, own = user, _own()
    uid, gid, groups = (user if user.is_other else own)[:3]
    has_failed = _LIBC.syscall(_SYS_SETGROUPS, len(groups), (ctypes.c_uint32 * len(groups))(*groups))
    for change, number in ((_LIBC.setfsgid, gid), (_LIBC.setfsuid, uid)):
        change(ctypes.c_uint32(number or 0))
        has_failed |= change(-1) & 0xFFFF_FFFF != number  # it reports no error, only the current id
    if has_failed:
        raise PermissionError(1, f"cannot take the rights of user {uid}")


@cache
def _import_with_own_rights() -> None:
    """Python imports some modules at their first use, such as a codec. They may be in root's home directory."""
    builtins.__import__ = _file_rights(SIDECAR)(builtins.__import__)


@cache
def _own() -> User:
    return User(os.geteuid(), os.getegid(), tuple(os.getgroups()))


@cache
def find_user(text: str) -> User:
    """Returns the account for ``NAME|UID[:GROUP|GID]``. With a group, it has no others.

    Raises:
        ConfigError: it is unknown, or this process cannot run programs as it.
    """
    if not text:
        return SIDECAR
    user = _account(text)
    if (user.uid, user.gid) == _own()[:2]:
        return SIDECAR
    if user.uid in (0, os.geteuid()):
        raise ConfigError(f"--user {text} would have the sidecar's rights", "name an unprivileged user")
    if sys.platform != "linux" or _SYS_SETGROUPS is None:
        raise ConfigError(
            "--user needs Linux on x86-64, ARM64 or RISC-V", "start the agent yourself; give --agent"
        )
    if os.geteuid():
        raise ConfigError(f"only root can run the agent as --user {text}", "start the sidecar as root")
    if missing := missing_capabilities():
        hint = f"in a container, add them: --cap-add {' --cap-add '.join(missing)}"
        raise ConfigError(f"--user needs capabilities that the sidecar lacks: {', '.join(missing)}", hint)
    try:
        user.call(int)
    except PermissionError:
        raise ConfigError(f"--user {text} does not exist in this user namespace", "name another user") from None
    return user


def missing_capabilities() -> list[str]:
    """Returns the capabilities that this process lacks for working with another user. It needs Linux."""
    held = int(Path("/proc/self/status").read_text().partition("CapEff:")[2].split()[0], 16)
    return [name for name, bit in _CAPABILITIES.items() if not held >> bit & 1]


def _account(text: str) -> User:
    name, has_group, group = text.partition(":")
    try:
        entry = pwd.getpwuid(_id(name)) if name.isdecimal() else pwd.getpwnam(name)
        groups = os.getgrouplist(entry.pw_name, entry.pw_gid)
        user = User(entry.pw_uid, entry.pw_gid, tuple(groups), entry.pw_name, entry.pw_dir or "/")
    except KeyError:
        if not name.isdecimal():
            raise ConfigError(f"--user {text}: there is no user {name!r}", "give NAME or UID[:GID]") from None
        user = User(int(name), int(name), (int(name),), name, "/")
    if not has_group:
        return user
    try:
        gid = _id(group) if group.isdecimal() else grp.getgrnam(group).gr_gid
    except KeyError:
        raise ConfigError(f"--user {text}: there is no group {group!r}", "give NAME or UID[:GID]") from None
    return user._replace(gid=gid, groups=(gid,))


def _id(digits: str) -> int:
    if len(digits) > len(str(_ID_MAX)) or int(digits) > _ID_MAX:
        raise ConfigError(f"--user: {digits} is not an id", f"give a number up to {_ID_MAX}")
    return int(digits)
