"""Takes the run from the headers of each incoming request."""

from __future__ import annotations

from . import runs

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from .patching import Function


def run_of(headers: Any, name: str = "dhp-run", rerun: str = "dhp-rerun") -> runs.Run | None:
    run = runs.of_message(headers.get(name), headers.get(rerun))
    if run is not None and headers.get(rerun) == "1":
        run.fetch_ids()
    return run


async def run_of_async(headers: Any) -> runs.Run | None:
    run = runs.of_message(headers.get("dhp-run"), headers.get("dhp-rerun"))
    if run is not None and headers.get("dhp-rerun") == "1":
        import asyncio

        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:  # trio
            run.fetch_ids()
        else:
            from concurrent.futures import ThreadPoolExecutor

            executor = ThreadPoolExecutor(1)  # the agent's tools may occupy the default one
            fetched = loop.run_in_executor(executor, run.fetch_ids)
            executor.shutdown(wait=False)
            await fetched
    return run


def asgi_headers(scope: Any) -> dict[str, str]:
    return {
        name.decode(): value.decode("latin-1")
        for name, value in scope.get("headers") or ()
        if name in (b"dhp-run", b"dhp-rerun")
    }


async def serve_asgi(app: Function, scope: Any, *rest: Any) -> Any:
    with runs.using(await run_of_async(asgi_headers(scope))):
        return await app(scope, *rest)
