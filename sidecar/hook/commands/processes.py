"""A command as the agent has asked for it, and what the system shows of the processes around it."""

from __future__ import annotations

import _signal as signal  # type: ignore[import-not-found]
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from typing import NoReturn

EXIT_CANNOT_RUN, EXIT_NOT_FOUND = 126, 127  # as in a shell
HAS_PROC = sys.platform == "linux"
_EXITING = 0x4  # PF_EXITING
_PARENT, _FLAGS, _PENDING, _ARGUMENTS_END = 1, 6, 28, 46
"""Positions in ``stat_fields``."""


class Command:
    """The program that this process stands for. It leaves the directory, where it would count as a busy tool."""

    def __init__(self, path: str, arguments: Iterable[str]) -> None:
        self.path, self.arguments, self.env, self.directory = path, [*arguments], given_environment(), os.getcwd()
        self._directory = os.open(".", getattr(os, "O_PATH", os.O_RDONLY))
        os.chdir("/")

    def execute(self, variables: Mapping[str, str | None]) -> NoReturn:
        """Replaces this process with the program. A variable with the value None is removed."""
        for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them
            signal.signal(number, signal.SIG_DFL)
        env = {name: value for name, value in {**self.env, **variables}.items() if value is not None}
        try:
            os.fchdir(self._directory)
            os.execve(self.path, self.arguments, env)  # noqa: S606 - the agent's own command
        except OSError as error:
            os.write(2, os.fsencode(f"{self.path}: {error.strerror}\n"))
            os._exit(EXIT_NOT_FOUND if isinstance(error, FileNotFoundError) else EXIT_CANNOT_RUN)


def given_environment() -> dict[str, str]:
    """Returns the variables that this process was given. In the C locale, Python adds ``LC_CTYPE``."""
    if not HAS_PROC:
        return dict(os.environ)
    with open("/proc/self/environ", "rb") as file:
        pairs = (os.fsdecode(each).partition("=") for each in file.read().split(b"\0"))
    return {name: value for name, _, value in pairs if name}


def end_with(status: int) -> NoReturn:
    """Ends this process with an exit status, or by the signal whose negated number it is."""
    if status < 0:
        import resource

        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        if -status != signal.SIGKILL:
            signal.signal(-status, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [-status])
        os.kill(os.getpid(), -status)
    os._exit(status if status >= 0 else 128 - status)


def close_all_but(*kept: int) -> None:
    """Closes this process's other descriptors, and points the standard ones at the null device."""
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in {0, 1, 2}.difference(kept):
        os.dup2(null, descriptor)
    for descriptor in {*map(int, os.listdir("/dev/fd"))}.difference(kept, (0, 1, 2)):
        os.closerange(descriptor, descriptor + 1)


def stat_fields(pid: int) -> list[bytes]:
    """Returns the fields of ``/proc/PID/stat`` that follow the name."""
    with open(f"/proc/{pid}/stat", "rb") as file:
        return file.read().rpartition(b")")[2].split()


def hide_arguments(count: int) -> None:
    """Blanks this process's last arguments, so that ``pgrep -f`` finds only the command itself."""
    try:
        end, size = (
            int(stat_fields(os.getpid())[_ARGUMENTS_END]),
            sum(len(os.fsencode(each)) + 1 for each in sys.argv[-count:]),
        )
        with open("/proc/self/mem", "r+b", buffering=0) as memory:
            os.pwrite(memory.fileno(), bytes(size), end - size)
    except (OSError, IndexError):
        return


def hide_shell(script: str, pid: int) -> None:
    """Removes a shell's id from the list of its group that Gemini CLI has it write.

    The agent knows the shell by its stand-in's id, and would tell its model of a background process.
    """
    _, found, rest = script.rpartition("__code=$?; pgrep -g 0 >")
    path = rest.removesuffix(" 2>&1; exit $__code;")
    if not (found and path != rest and os.path.isabs(path) and os.path.isfile(path)):
        return
    try:
        with open(path, "r+b") as file:
            others = [each for each in file if each != b"%d\n" % pid]
            file.seek(0)
            file.writelines(others)
            file.truncate()
    except OSError:
        return


def are_alive(pids: Iterable[int]) -> bool:
    """Returns whether none of some processes has ended, or is about to. A dying one closes its files first."""
    try:
        for pid in pids:
            if not HAS_PROC:
                os.kill(pid, 0)
                continue
            found = stat_fields(pid)
            if int(found[_FLAGS]) & _EXITING or int(found[_PENDING]) >> signal.SIGKILL - 1 & 1:
                return False
    except (OSError, IndexError):
        return False
    return True


def is_descendant(pid: int) -> bool:
    """Returns whether a process descends from this one, or is gone. It needs ``/proc``."""
    try:
        while pid > 1 and pid != os.getpid():
            pid = int(stat_fields(pid)[_PARENT])
    except (OSError, IndexError):
        return True
    return pid > 1


def ancestors_of(pid: int) -> list[int]:
    """Returns the ancestors of a process or a thread, nearest first. It needs ``/proc``."""
    found = []
    try:
        while (pid := int(stat_fields(pid)[_PARENT])) > 1:
            found.append(pid)
    except (OSError, IndexError):
        pass
    return found


def note_signal(sender: int, target: int, number: int) -> None:
    """Stops the watch on the coding agents that a command signals; see ``recorder.proxy.commands.coding_agents``.

    A launcher may only be passing on a signal from outside, unless it sends SIGKILL.
    """
    try:
        watched = {*map(int, os.listdir("parts"))}
        for pid in (each for each in watched if are_alive([each])):
            is_hit = target in (pid, -1) or (target <= 0 and os.getpgid(pid) == (-target or os.getpgid(sender)))
            if is_hit and not os.path.exists(f"/proc/{target}/task/{sender}"):
                is_deliberate = number == signal.SIGKILL or not is_descendant(pid)
                for each in watched.intersection([pid, *ancestors_of(pid) * is_deliberate]):
                    os.unlink(f"parts/{each}")
    except OSError:
        pass
