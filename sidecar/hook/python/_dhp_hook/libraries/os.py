"""Covers ``os``."""

import os
import posix
import sys

from .. import runs
from ..lazy import TYPE_CHECKING, Any, Function, Lazy, Mapping
from ..patching import Harmless, StandIn, without_own_frames, wrap
from ..variables import HOOK, WATCHED, at_start, native, putenv_values

if TYPE_CHECKING:
    from ..drawn import draws
    from ..programs import children, coding_agents, processes
else:
    children = Lazy("programs.children")
    coding_agents = Lazy("programs.coding_agents")
    draws = Lazy("drawn.draws")
    processes = Lazy("programs.processes")

SECRET_BYTES_MAX = 1024


def patch_urandom(module: Any) -> None:
    """Covers ``os.urandom``."""
    original, harmless = module.urandom, Harmless("a random value cannot be replayed")

    def urandom(*args: Any, **kwargs: Any) -> Any:
        try:
            new = original(*args, **kwargs)
        except BaseException as error:
            without_own_frames(error)
            raise

        def draw(earlier: "str | None") -> "tuple[bytes, str]":
            return (bytes.fromhex(earlier), earlier) if earlier else (new, new.hex())

        if (run := runs.current()) is not None and 0 < len(new) <= SECRET_BYTES_MAX:
            with harmless:
                for result in draws.drawn_secret(run, sys._getframe().f_back, f"urandom{len(new)}", draw):
                    return result
                if run.rerun and (drawn := draws.of(run)) is not None:
                    drawn.note_new_bytes(new)
        return new

    if original is runs.ORIGINALS[0]:
        module.urandom = vars(posix)["urandom"] = StandIn(original, urandom)  # pickle looks for it in ``posix``


def patch(module: Any) -> None:
    """Covers the functions of ``os`` that change the environment or start a program."""
    putenv, unsetenv = module.putenv, module.unsetenv

    def changed(name: Any, value: Any) -> None:
        name = os.fsdecode(name)
        putenv_values[name] = None if value is None else os.fsdecode(value)
        if name in at_start or (at_start and name in WATCHED):
            with Harmless("programs without the hook may not be protected"):
                own = {each: putenv_values.get(each, os.environ.get(each)) for each in (*at_start, *WATCHED)}
                env: Mapping[str, str] = {each: text for each, text in own.items() if text is not None}
                native.clear()
                if own["DHP_PROXY"] == HOOK["DHP_PROXY"]:
                    native.update(children.network_variables(env))
                for each, text in (own | native).items():
                    unsetenv(each) if text is None else putenv(each, text)

    @wrap(module, "putenv")
    def put(original: Function, name: Any, value: Any, /) -> None:
        original(name, value)
        changed(name, value)

    @wrap(module, "unsetenv")
    def unset(original: Function, name: Any, /) -> None:
        original(name)
        changed(name, None)

    def patch_start(name: str) -> None:
        @wrap(module, name)
        def start(original: Function, *args: Any, **kwargs: Any) -> Any:
            with Harmless("a child process may not be protected"):
                original, args = getattr(processes, f"prepare_{name}")(original, *args, **kwargs)
            return original(*args, **kwargs)

    for each in ("execv", "execve", "posix_spawn", "posix_spawnp", "system"):
        if hasattr(module, each):
            patch_start(each)
    module.register_at_fork(after_in_child=runs.after_fork)


def patch_signals(module: Any) -> None:
    """Covers the functions of ``os`` that signal a child or wait for it."""
    if not HOOK["DHP_COMMANDS"]:
        return

    def send(original: Function, *args: Any, **kwargs: Any) -> Any:
        if (runs.IS_COMMAND or runs.has_served()) and len(args) == 2 and isinstance(args[0], int) and args[1]:
            with harmless:
                coding_agents.before_signal(args[0] if original.__name__ == "kill" else -args[0])
        return original(*args, **kwargs)

    harmless = Harmless("a killed child process may fail its task")
    wrap(module, "kill")(send)
    wrap(module, "killpg")(send)

    @wrap(module, "waitpid")
    def wait(original: Function, *args: Any, **kwargs: Any) -> Any:
        pid, status = result = original(*args, **kwargs)
        if status and (runs.IS_COMMAND or runs.has_served()) and (os.WIFEXITED(status) or os.WIFSIGNALED(status)):
            with harmless:
                coding_agents.after_wait(pid, os.waitstatus_to_exitcode(status))
        return result
