"""Covers ``uuid``."""

from .. import runs
from ..drawn.ids import cover_generators, harmless, is_mocked, replayed
from ..lazy import Any, Function
from ..patching import wrap


def patch(module: Any) -> None:
    """Covers the versions that are random or hold the time."""
    cover_generators(module, "uuid1", "uuid6", "uuid7", "uuid8")

    @wrap(module, "uuid4")
    def uuid4(original: Function) -> Any:
        new = original()
        if (run := runs.current()) is not None:
            with harmless:
                if not is_mocked() and (chosen := replayed(run, text := str(new))) != text:
                    return module.UUID(chosen)
        return new
