"""Covers ``multiprocessing``."""

import os
import sys

from .. import runs, variables
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..patching import wrap
from ..programs import processes
from ..programs.processes import description_of, harmless
from ..work import background
from ..work.background import bound

if TYPE_CHECKING:
    from ..uses import changes
else:
    changes = Lazy("uses.changes")


def patch_process(module: Any) -> None:
    """Covers ``multiprocessing.Process``, with any start method."""

    @wrap(module.BaseProcess, "start")
    def start(original: Function, process: Any) -> None:
        if (run := runs.current()) is not None:
            run.has_other_processes = True
            with harmless:
                process._dhp_run = description_of(run, getattr(process, "_args", ()), waits=False)
        with runs.using(None):
            original(process)

    @wrap(module.BaseProcess, "_bootstrap")
    def bootstrap(original: Function, process: Any, *args: Any, **kwargs: Any) -> Any:
        if hasattr(process, "_dhp_run"):
            with harmless:
                runs.enter_process(process._dhp_run)
                if not runs.IS_COMMAND:
                    changes.watch()
        return original(process, *args, **kwargs)


def patch_connection(module: Any) -> None:
    """Ends a child's work for its first run when it receives anything."""

    def receive(original: Function, *args: Any, **kwargs: Any) -> Any:
        if runs.current() in runs.inherited and sys.modules["multiprocessing"].parent_process() is not None:
            runs.enter_process("")
        return original(*args, **kwargs)

    wrap(module._ConnectionBase, "recv")(receive)
    wrap(module._ConnectionBase, "recv_bytes")(receive)


def patch_pool(module: Any) -> None:
    """A job works for the run that submitted it. The pool's workers belong to no run."""

    @wrap(module.Pool, "__init__")
    def create(original: Function, *args: Any, **kwargs: Any) -> None:
        with runs.using(None):
            original(*args, **kwargs)

    def submit(original: Function, pool: Any, func: Function, *args: Any, **kwargs: Any) -> Any:
        in_thread = isinstance(pool, module.ThreadPool)
        job = bound(func, background.start_of_call(func, args)) if in_thread else processes.portable(func, ())
        with runs.using(None):
            return original(pool, job, *args, **kwargs)

    for name in ("apply_async", "_map_async", "imap", "imap_unordered"):
        wrap(module.Pool, name)(submit)


def patch_spawn(module: Any) -> None:
    """Gives the sidecar's hash seed to the processes that it starts, such as a server's workers."""
    putenv, unsetenv = getattr(os.putenv, "_original", os.putenv), getattr(os.unsetenv, "_original", os.unsetenv)

    def spawn(original: Function, *args: Any, **kwargs: Any) -> Any:
        added = {} if "PYTHONHASHSEED" in variables.inherited() else variables.hash_seed
        for name, value in added.items():
            putenv(name, value)
        try:
            return original(*args, **kwargs)
        finally:
            for name in added:
                unsetenv(name)

    if variables.hash_seed:
        wrap(module, "spawnv_passfds")(spawn)
