"""``@recorded``: makes the calls of a Python function recorded calls.

The hook that the sidecar has loaded into this process does the work (``_dhp_hook.functions``). So this module
needs only the standard library, and its release need not be the sidecar's.
"""

from __future__ import annotations

import functools
import os
import sys
from collections.abc import Callable, Iterable
from importlib import import_module
from typing import Any, TypeVar, cast, overload

Function = TypeVar("Function", bound=Callable[..., Any])


@overload
def recorded(function: Function, /) -> Function: ...
@overload
def recorded(*, repeatable: bool = False, ignore: str | Iterable[str] = ()) -> Callable[[Function], Function]: ...
def recorded(function: Any = None, /, *, repeatable: bool = False, ignore: str | Iterable[str] = ()) -> Any:
    """Records a function's calls, so that a re-run gets their results or exceptions without calling it again.

    Put it directly above the ``def``, below a framework's ``@tool``. Without a sidecar it only calls the function.

    Args:
        function: a function or a coroutine function.
        repeatable: a call that a kill has interrupted is made again. Otherwise its task goes to review.
        ignore: the parameters and closure variables that do not tell two calls apart, such as a connection.

    Raises:
        TypeError: it is not a function, is a generator, or lacks a parameter in ``ignore``.
    """
    names = (ignore,) if isinstance(ignore, str) else tuple(ignore)
    decorate = functools.partial(_decorated, repeatable=repeatable, ignore=names)
    return decorate if function is None else decorate(function)


def _decorated(function: Function, *, repeatable: bool, ignore: tuple[str, ...]) -> Function:
    import inspect  # noqa: PLC0415 - slow to import

    if not (inspect.isfunction(function) or inspect.ismethod(function)):
        raise TypeError(f"@recorded needs a function, not a {type(function).__name__}; put it below @tool")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"@recorded cannot record the generator {function.__qualname__}; return a list")
    captured = getattr(getattr(inspect.unwrap(function), "__code__", None), "co_freevars", ())
    if unknown := sorted({*ignore} - {*inspect.signature(function).parameters, *captured, "self"}):
        raise TypeError(f"@recorded cannot ignore {unknown[0]}: {function.__qualname__} has no such parameter")

    def through_sidecar() -> Any:
        if not os.environ.get("DHP_PROXY"):
            return None
        if "_dhp_hook" not in sys.modules:
            raise RuntimeError(
                f"dhp-sidecar cannot record {function.__qualname__}, because its hook is not loaded; "
                "start Python without -I, -E and -S"
            )
        return import_module("_dhp_hook.functions").Recorded(function, repeatable=repeatable, ignore=ignore)

    def call(*args: Any, **kwargs: Any) -> Any:
        hook = through_sidecar()
        return function(*args, **kwargs) if hook is None else hook.call(args, kwargs)

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        hook = through_sidecar()
        return await (function(*args, **kwargs) if hook is None else hook.call_async(args, kwargs))

    wrapper = call_async if inspect.iscoroutinefunction(function) else call
    return cast("Function", functools.wraps(function)(wrapper))
