"""Covers the libraries that reach their files or servers from native code, which Python's events do not show."""

from __future__ import annotations

from .. import runs
from ..patching import Refused, load, wrap

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ..patching import Function


def patch(module: Any) -> None:
    """Covers a driver by its presence."""
    load("presence").note_driver(module)


def patch_grpc(module: Any) -> None:
    """Covers the calls of gRPC's clients. Many programs import gRPC and never call it."""

    def call(original: Function, *args: Any, **kwargs: Any) -> Any:
        if (run := runs.current()) is not None and not runs.in_store.get():
            try:
                load("presence").note_use(run, "gRPC")
            except Refused:
                raise
            except OSError:  # the call must work without the sidecar
                pass
        return original(*args, **kwargs)

    for name, kind in [*vars(module).items()]:
        for method in ("__call__", "with_call", "future") if name.endswith("MultiCallable") else ():
            if method in vars(kind):
                wrap(kind, method)(call)
