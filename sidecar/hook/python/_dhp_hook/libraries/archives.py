"""Covers what ``zipfile``, ``tarfile`` and ``gzip`` copy into an archive from the file system.

A re-run writes its files again, so they are newer, and temporary ones have other names.
"""

import os
import sys

from .. import runs
from ..lazy import TYPE_CHECKING, Any, Function, Lazy
from ..patching import Harmless, like, replace, wrap

if TYPE_CHECKING:
    from ..drawn import draws, keys
else:
    draws = Lazy("drawn.draws")
    keys = Lazy("drawn.keys")

_harmless = Harmless("the time or the name of a file in an archive cannot be replayed")


def _replayed(name: str, new: Any) -> Any:
    """Returns the value that an earlier run has stored for the member of this name, or else the new one."""
    with _harmless:
        if (run := runs.current()) and (drawn := draws.of(run)) and not drawn.is_repeated(sys._getframe()):
            if found := drawn.earlier(key := drawn.counted(f"member:{keys.digest([name, type(new)])}")):
                return type(new)(found[1])
            drawn.note(key, new, is_clock=True)
    return new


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


def patch_gzip(module: Any) -> None:
    """Covers ``gzip``, whose header has the name of its file."""

    @wrap(module.GzipFile, "_write_gzip_header")
    def write(original: Function, file: Any, /, *args: Any, **kwargs: Any) -> Any:
        import re

        name = file.name
        if found := isinstance(name, str) and re.match(r"tmp\w{8}(?=\.|$)", base := os.path.basename(name)):
            file.name = _replayed("", found[0]) + base[found.end() :]
        try:
            return original(file, *args, **kwargs)
        finally:
            file.name = name
