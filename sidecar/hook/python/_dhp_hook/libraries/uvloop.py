"""Covers uvloop."""

import sys

from ..drawn import timers
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..patching import like, replace, wrap
from ..programs.processes import PIPE, harmless, options_of
from ..variables import HOOK
from ..work.background import patch_loop

if TYPE_CHECKING:
    from ..programs import coding_agents, commands
else:
    coding_agents = Lazy("programs.coding_agents")
    commands = Lazy("programs.commands")


def patch_loop_class(module: Any) -> None:
    """Covers the tasks and timers of uvloop."""
    patch_loop(module.Loop)


def patch_timers(module: Any) -> None:
    """Covers the clock and the timers of uvloop. Its ``call_at`` calls ``call_later``."""
    kind, now = module.Loop, module.Loop.time
    replace(kind, "time", like(now, lambda self: timers.reading(now(self), sys._getframe(), is_loops=True)))

    @wrap(kind, "call_at")
    def call_at(original: Function, loop: Any, when: Any, callback: Any, *args: Any, **kwargs: Any) -> Any:
        return original(loop, timers.on_real_clock(when, sys._getframe()), callback, *args, **kwargs)

    @wrap(kind, "call_later")
    def call_later(original: Function, loop: Any, delay: Any, callback: Any, *args: Any, **kwargs: Any) -> Any:
        callback, started = timers.timer(loop, delay, callback, args, kwargs, sys._getframe())
        return started(original(loop, delay, callback, *args, **kwargs))


def patch_subprocess(module: Any) -> None:
    """Covers uvloop, which starts processes without ``subprocess``."""

    async def start(original: Function, /, *args: Any, **kwargs: Any) -> Any:
        kwargs = options_of(original, args[2:], kwargs, serves=kwargs.get("stdin", PIPE) == PIPE)
        with harmless:
            is_shell = original.__name__.endswith("shell")
            words = ["/bin/sh", "-c", *args[2:]] if is_shell else args[2:]
            is_valid = bool(kwargs.get("shell", is_shell)) == is_shell and not (is_shell and args[3:])
            if (
                is_valid
                and not any(map(kwargs.get, ("executable", "preexec_fn", "pass_fds")))
                and (line := commands.through_stand_in(words[0], words, kwargs.get("env"), kwargs.get("cwd")))
            ):
                original, args = execute, (*args[:2], *line)
                kwargs.pop("shell", None)
        return await original(*args, **kwargs)

    execute = module.Loop.subprocess_exec
    wrap(module.Loop, "subprocess_exec")(start)
    wrap(module.Loop, "subprocess_shell")(start)


def patch_signals(module: Any) -> None:
    """Covers asyncio's ``Process`` on uvloop, which signals its children and waits for them in native code."""
    if not HOOK["DHP_COMMANDS"]:
        return
    processes, native = sys.modules["asyncio.subprocess"], module.loop.UVProcessTransport

    def send(original: Function, process: Any, /, *args: Any, **kwargs: Any) -> Any:
        with harmless:
            if type(process._transport) is native and process.returncode is None and args != (0,):
                coding_agents.before_signal(process.pid)
        return original(process, *args, **kwargs)

    for name in ("send_signal", "terminate", "kill"):
        wrap(processes.Process, name)(send)

    @wrap(processes.SubprocessStreamProtocol, "process_exited")
    def exited(original: Function, protocol: Any, /) -> Any:
        with harmless:
            if type(transport := protocol._transport) is native:
                coding_agents.after_wait(transport.get_pid(), transport.get_returncode())
        return original(protocol)
