"""Runs one command in a session of its own, and reports its output, its uses of the world and its end.

It passes the agent's signals on, and stays until the command's last process has ended.
"""

from __future__ import annotations

import _signal as signal  # type: ignore[import-not-found]
import _thread
import os
import select
import time
from _queue import SimpleQueue

from . import observer
from .channel import Channel, has_written, read
from .processes import EXIT_CANNOT_RUN, HAS_PROC, Command, are_alive, close_all_but, hide_shell
from .streams import Streams

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, NoReturn

STRAGGLERS_S = 0.05
"""The time for processes that end just after their command, such as git's maintenance."""


class Pipes:
    """The runner's ends of the pipes to the other processes.

    Attributes:
        own, group: the signals that the stand-in has got, and those that its witness has. Each ends at a SIGKILL.
        probes: the pipe to the witness.
        status: the pipe to the stand-in. A final space says that the runner stays for other processes.
        woken: the runner's own signals.
    """

    def __init__(self, own: int, group: int, probes: int, status: int, woken: int) -> None:
        self.own, self.group, self.probes, self.status, self.woken = own, group, probes, status, woken


class Runner:
    """Runs one command, and stays until its last process has ended.

    Args:
        order: the members of the sidecar's frame ``g``.
        taken: input that has been read already.
    """

    def __init__(
        self, channel: Channel, command: Command, order: dict[str, Any], pipes: Pipes, taken: bytes
    ) -> None:
        self._channel, self._command, self._order, self._pipes = channel, command, order, pipes
        self._streams = Streams(taken, self._is_abandoned, is_muted=order["is_muted"])
        self._observer = observer.Observer(order["places"], order["proxy_port"], order["agent"][0], self._ask)
        self._replies: SimpleQueue[bool] = SimpleQueue()
        self._committed: SimpleQueue[None] = SimpleQueue()
        self._watched = [pipes.own, pipes.group, pipes.woken]
        self._to_group: list[int] = []  # signals that the group has got, and the stand-in has yet to report
        self._pid, self._room = 0, 0 if order["is_muted"] else order["bytes_max"] + 1
        self._status: int | None = None
        self._is_reported = self._is_late = False
        self._is_traced = bool(order.get("traced_calls")) and observer.is_supported()
        self._gate = os.pipe()  # the command waits there for the sidecar, and for its tracer

    def run(self, mask: set[int]) -> NoReturn:
        """Runs the command with a signal mask, and ends this process after the command's last one."""
        try:
            os.setsid()
            observer.adopt_orphans()
            _thread.start_new_thread(self._receive, ())
            self._start(mask)
            while self._reap() and self._status is None:
                self._wait(None)
            self._report()
            while self._reap() and not self._order["is_muted"]:
                self._wait(None if HAS_PROC else STRAGGLERS_S)
            self._streams.drain()
        finally:
            os._exit(0)

    def _is_abandoned(self) -> bool:
        is_signalled = not os.path.exists(self._order.get("marker") or "/")  # the agent has ended its parent
        return not (is_signalled or are_alive(self._order["agent"]))

    # --- the start --------------------------------------------------------------------------------------------

    def _start(self, mask: set[int]) -> None:
        started: SimpleQueue[int] = SimpleQueue()
        _thread.start_new_thread(self._fork, (mask, started))  # only that thread gets the observer's filter
        self._pid, pipes = started.get(), self._pipes
        for descriptor in {*self._streams.inner.values()}:
            os.close(descriptor)
        wakeup = signal.set_wakeup_fd(-1)
        signal.set_wakeup_fd(wakeup, warn_on_full_buffer=False)
        kept = (self._channel.fileno(), *vars(pipes).values(), wakeup, self._observer.listener)
        close_all_but(*kept, *self._streams.descriptors, self._gate[1])
        self._streams.start(self._on_output, lambda is_open: self._channel.send("t", is_open=is_open))
        self._observer.start(may_nest=bool(self._order["variables"].get("DHP_HOOK_CHILD")))
        if self._is_traced:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # each system call would send one
            _thread.start_new_thread(self._trace, (wakeup,))
        signal.pthread_sigmask(signal.SIG_SETMASK, {*mask} - {signal.SIGCHLD})

    def _trace(self, wakeup: int) -> None:
        def on_end(pid: int, status: int) -> None:
            if pid == self._pid:
                self._status = os.waitstatus_to_exitcode(status)
            has_written(wakeup, b"\0")

        try:
            from .tracer import Tracer

            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
            Tracer(self._observer, self._order["traced_calls"], self._ask, on_end).run(self._pid, self._gate[1])
        except Exception as error:  # noqa: BLE001 - the command would wait for ever
            self._end(f"dhp-sidecar cannot trace the command: {error!r}")

    def _fork(self, mask: set[int], started: SimpleQueue[int]) -> None:
        try:
            is_observed = self._order["observes"] and (
                self._observer.join(self._order["agent"][-1])
                if self._order.get("marker")
                else self._observer.install()
            )
            self._channel.send("u", use="started", pid=os.getpid(), is_observed=is_observed or self._is_traced)
            in_session, entered = os.pipe()
            if not (pid := os.fork()):
                self._execute(mask, entered)
            os.close(entered)
            self._replies.get()
            if not self._is_traced:
                has_written(self._gate[1], b"!")
            read(in_session)  # from now on a signal can be sent to its group
            started.put(pid)
        except OSError as error:
            self._end(f"dhp-sidecar cannot start the command: {error}")

    def _execute(self, mask: set[int], entered: int) -> NoReturn:
        try:
            os.setsid()
            for number, descriptor in self._streams.inner.items():
                os.dup2(descriptor, number)
            if self._streams.terminal is not None:
                import fcntl
                import termios

                fcntl.ioctl(self._streams.terminal, termios.TIOCSCTTY, 0)
            for number in signal.valid_signals():
                if callable(signal.getsignal(number)):
                    signal.signal(number, signal.SIG_DFL)
            os.close(entered)
            os.close(self._gate[1])
            if not read(self._gate[0]):  # the runner has died
                os._exit(EXIT_CANNOT_RUN)
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            self._command.execute(self._order["variables"])
        finally:
            os._exit(EXIT_CANNOT_RUN)

    # --- the sidecar ------------------------------------------------------------------------------------------

    def _receive(self) -> None:
        while True:
            kind, members, _ = self._channel.receive()
            if kind == "y":
                self._replies.put(members.get("again", False))
            elif kind == "d":
                self._committed.put(None)
                if self._order["is_muted"]:  # the stand-in reads on
                    return
            else:
                self._end(members.get("message", "dhp-sidecar has gone away, so the command was stopped"))

    def _ask(self, use: str, **members: object) -> bool:
        """Returns once the command may go on, and whether to ask again next time. Or the sidecar ends it."""
        self._channel.send("u", use=use, **members)
        return self._replies.get()

    def _end(self, message: str) -> NoReturn:
        if self._pid:
            self._signal(signal.SIGKILL, to_group=True)
        has_written(2, f"{message}\n".encode())
        has_written(self._pipes.status, b"%d" % EXIT_CANNOT_RUN)
        os._exit(0)

    def _on_output(self, descriptor: int, data: bytes) -> None:
        if self._is_reported and not self._is_late:
            self._is_late = True
            self._channel.send("l")
        elif not self._is_reported and self._room > 0:
            self._room -= len(data)
            self._channel.send("o", data, descriptor=descriptor)

    def _report(self) -> None:
        """Reports the command's end, and gives the agent its status once that is committed."""
        deadline = time.monotonic() + STRAGGLERS_S
        while (is_running := self._reap()) and (left_s := deadline - time.monotonic()) > 0:
            self._wait(left_s)
        self._streams.drain()
        hide_shell("".join(self._command.arguments[-1:]), self._pid)
        self._is_reported = True
        self._channel.send(
            "r",
            status=self._status or 0,
            is_running=is_running,
            input=self._streams.input,
            has_killed=signal.SIGKILL in self._observer.signals,
            **self._observer.writes(),
        )
        self._committed.get()
        has_written(self._pipes.status, b"%d%b" % (self._status or 0, b" " * is_running))

    # --- processes and signals --------------------------------------------------------------------------------

    def _reap(self) -> bool:
        """Returns whether one of the command's processes is left."""
        try:
            if self._is_traced:  # the tracer takes each status
                os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
                return True
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                pid, status = ended
                if pid == self._pid:
                    self._status = os.waitstatus_to_exitcode(status)
        except ChildProcessError:
            if self._is_traced:
                return self._status is None
            return not HAS_PROC and self._signal(0, to_group=True)
        return True

    def _wait(self, limit_s: float | None) -> None:
        pipes = self._pipes
        ready = select.select(self._watched, [], [], limit_s)[0]
        if pipes.woken in ready:
            read(pipes.woken)
        if pipes.own in ready:
            number = self._next_signal(pipes.own)
            self._probe_witness()
            if number in self._to_group:
                self._to_group.remove(number)
            elif self._status is None:
                self._forward(number, to_group=False)
        elif pipes.group in ready:
            self._take_from_witness()

    def _next_signal(self, pipe: int) -> int:
        if found := read(pipe, 1):
            return found[0]
        self._watched.remove(pipe)
        return int(signal.SIGKILL)

    def _probe_witness(self) -> None:
        """Passes on the signals that the stand-in's whole group has been sent so far."""
        has_written(self._pipes.probes, b"?")  # a dead witness ends its pipe instead
        while self._pipes.group in self._watched and self._take_from_witness():
            pass

    def _take_from_witness(self) -> int:
        if number := self._next_signal(self._pipes.group):
            self._to_group.append(number)
            self._forward(number, to_group=True)
        return number

    def _forward(self, number: int, *, to_group: bool) -> None:
        if number == signal.SIGWINCH and self._streams.terminal is not None:
            self._streams.copy_window_size()
        elif not self._is_abandoned():
            if number != signal.SIGWINCH and self._status is None:
                self._channel.send("n")
            self._signal(number, to_group=to_group)

    def _signal(self, number: int, *, to_group: bool) -> bool:
        try:
            os.kill(-self._pid if to_group else self._pid, number)
        except OSError:
            return False
        return True
