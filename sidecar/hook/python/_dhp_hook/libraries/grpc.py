"""Covers gRPC's servers."""

from __future__ import annotations

from .. import runs
from ..patching import wrap
from ..work.servers import before_output, run_of, run_of_async

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ..patching import Function


def _reporting(handler: Any) -> Any:
    """Returns a handler that reports the current run's draws before each response."""
    if not (runs.has_served() and hasattr(handler, "_replace") and handler.response_serializer):
        return handler
    run = runs.current()

    def serialize(response: Any) -> Any:
        before_output(run, data := handler.response_serializer(response))
        return data

    return handler._replace(response_serializer=serialize)


def patch(module: Any) -> None:
    """Adds an interceptor to gRPC's servers. A handler runs in the context of its interceptors."""

    class Interceptor(module.ServerInterceptor):  # type: ignore[misc]
        def intercept_service(self, continuation: Function, details: Any) -> Any:
            runs.enter(run_of(dict(details.invocation_metadata or ())))
            return _reporting(continuation(details))

    class AsyncInterceptor(module.aio.ServerInterceptor):  # type: ignore[misc]
        async def intercept_service(self, continuation: Function, details: Any) -> Any:
            runs.enter(await run_of_async(dict(details.invocation_metadata or ())))
            return _reporting(await continuation(details))

    def intercept(owner: Any, interceptor: object) -> None:
        @wrap(owner, "server")
        def server(original: Function, *args: Any, **kwargs: Any) -> Any:
            if len(args) > 2:
                return original(*args[:2], [interceptor, *(args[2] or ())], *args[3:], **kwargs)
            kwargs["interceptors"] = [interceptor, *(kwargs.get("interceptors") or ())]
            return original(*args, **kwargs)

    intercept(module.aio, AsyncInterceptor())
    # Before 1.56, a blocking server ran its interceptors in the thread that accepts all calls.
    if tuple(map(int, module.__version__.split(".")[:2])) >= (1, 56):
        intercept(module, Interceptor())
