"""Covers ``uuid``."""

from __future__ import annotations

import os

from .. import runs
from ..ids import replayed, urandom
from ..patching import Harmless, wrap

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ..patching import Function


def patch(module: Any) -> None:
    """Covers ``uuid.uuid4``."""

    @wrap(module, "uuid4")
    def uuid4(original: Function) -> Any:
        new = original()
        if (run := runs.current()) is not None:
            # A test may have seeded or replaced the source of randomness, and then expects its own ids.
            with Harmless("an id cannot be replayed"):
                if os.urandom is urandom and (chosen := replayed(run, text := str(new))) != text:
                    return module.UUID(chosen)
        return new
