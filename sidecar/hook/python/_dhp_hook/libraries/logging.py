"""Covers ``logging``."""

import sys

from .. import runs
from ..lazy import Any, Function
from ..patching import wrap


def patch(module: Any) -> None:
    """Keeps the records of a restored turn out of files, which have them already."""

    @wrap(module.Handler, "filter")  # a frame around ``emit`` would mislead handlers that look for their caller
    def filter_record(original: Function, handler: Any, record: Any) -> Any:
        if (run := runs.current()) is not None and run.is_rehearsal:
            record.dhp_is_repeat = True  # a queue may pass it to another thread
        is_repeat = hasattr(record, "dhp_is_repeat") and isinstance(handler, module.StreamHandler)
        return False if is_repeat and handler.stream not in (sys.stdout, sys.stderr) else original(handler, record)
