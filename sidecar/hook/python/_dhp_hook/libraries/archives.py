"""Covers the modification times that ``zipfile`` and ``tarfile`` copy into an archive.

A re-run writes its files again, so they are newer. openpyxl packs such a file for each sheet.
"""

import sys

from .. import runs
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..patching import Harmless, like, replace, wrap

if TYPE_CHECKING:
    from ..drawn import draws, keys
else:
    draws = Lazy("drawn.draws")
    keys = Lazy("drawn.keys")

_harmless = Harmless("the time of a file in an archive cannot be replayed")


def _replayed(name: str, time: Any) -> Any:
    """Returns the time that an earlier run has given the member of this name, or else the new one."""
    with _harmless:
        if (run := runs.current()) and (drawn := draws.of(run)) and not drawn.is_repeated(sys._getframe()):
            if found := drawn.earlier(key := drawn.counted(f"mtime:{keys.digest([name, type(time)])}")):
                return type(time)(found[1])
            drawn.note(key, time, is_clock=True)
    return time


def patch_zipfile(module: Any) -> None:
    """Covers ``zipfile``."""
    original = module.ZipInfo.from_file.__func__

    def from_file(kind: type, /, *args: Any, **kwargs: Any) -> Any:
        member = original(kind, *args, **kwargs)
        member.date_time = _replayed(member.filename, member.date_time)
        return member

    replace(module.ZipInfo, "from_file", classmethod(like(original, from_file)))


def patch_tarfile(module: Any) -> None:
    """Covers ``tarfile``."""

    @wrap(module.TarFile, "gettarinfo")
    def describe(original: Function, /, *args: Any, **kwargs: Any) -> Any:
        if (member := original(*args, **kwargs)) is not None:
            member.mtime = _replayed(member.name, member.mtime)
        return member
