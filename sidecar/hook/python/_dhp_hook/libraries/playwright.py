"""Ties Playwright's browsers to the agent's functions. The sidecar sees a browser's connections, but no stack."""

from contextvars import copy_context

from .. import runs
from ..lazy import Any, Function
from ..patching import wrap
from ..uses import reports


def patch_blocking(module: Any) -> None:
    """Covers the pages of the blocking API."""

    @wrap(module.Page, "goto")
    def goto(original: Function, /, *args: Any, **kwargs: Any) -> Any:
        reports.note_browsing()
        return original(*args, **kwargs)


def patch_async(module: Any) -> None:
    """Covers the pages of the asynchronous API."""

    @wrap(module.Page, "goto")
    async def goto(original: Function, /, *args: Any, **kwargs: Any) -> Any:
        reports.note_browsing()
        return await original(*args, **kwargs)


def patch_greenlets(module: Any) -> None:
    """Makes a driver part of the recorded function that starts it. A new greenlet has an empty context."""

    @wrap(module.MainGreenlet, "__init__")
    def create(original: Function, fiber: Any, /, *args: Any, **kwargs: Any) -> None:
        original(fiber, *args, **kwargs)
        if (run := runs.current()) is not None and run.token.startswith("fn"):
            fiber.gr_context = copy_context()
