"""The check runner: runs several checks at once, each on its own store, and returns a verdict for each.

For a directory or a file, the checks run in a temporary directory on the same disk, which is removed afterwards.
In a Postgres database they share a temporary schema.
With a custom ``Voter``, the test handoffs stay in that store, all ended or released.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from pathlib import Path
from typing import Final, Literal, NamedTuple

from sidecar.base.config.paths import argument
from sidecar.base.config.store_url import is_postgres, redacted
from sidecar.base.errors import ConfigError
from sidecar.store.backends import postgres_backend
from sidecar.tools.conform.adapter import is_factory, opened
from sidecar.tools.conform.catalog import KINDS
from sidecar.tools.conform.fixture import Broken, Fixture, NotApplicable, Subject

DEFAULT_ADAPTER: Final = "sidecar.tools.conform.adapter"
AT_ONCE: Final = 4
"""The number of concurrent checks. They mostly wait for leases to expire and processes to die."""

Result = Literal["passed", "failed", "not here"]


class Verdict(NamedTuple):
    """The outcome of one check.

    Attributes:
        number: the key in ``KINDS``.
        result: whether the check passed.
        reason: why it failed or could not run; "" if it passed.
    """

    number: str
    result: Result
    reason: str
    seconds: float


def run_checks(where: str, numbers: Sequence[str], library: str = DEFAULT_ADAPTER) -> Iterator[Verdict]:
    """Runs checks and yields their verdicts in the order of ``numbers``, each as soon as it is ready.

    Args:
        where: see ``sidecar.tools.conform.adapter.opened``; "" means the system's temporary directory.
        numbers: keys of ``KINDS``.
        library: the name of the module under test.

    Raises:
        ConfigError: the location does not exist or is not writable.
        StoreError: the store cannot be opened.
    """
    with _temporary_directory(where) as place, _shared_store(where) as shared, ThreadPoolExecutor(AT_ONCE) as pool:

        def judge(number: str) -> Verdict:
            own = shared or str(place / number)
            return _run_check(
                number, Subject(library, own, place / f"{number}-elsewhere", f"{place.name}-{number}")
            )

        yield from pool.map(judge, numbers)


def _run_check(number: str, subject: Subject) -> Verdict:
    start = time.monotonic()
    result: Result = "passed"
    explanation = ""
    try:
        with closing(Fixture(subject)) as fixture:
            KINDS[number].check(fixture)
    except Broken as broken:
        result, explanation = "failed", str(broken)
    except NotApplicable as reason:
        result, explanation = "not here", str(reason)
    except Exception as error:  # noqa: BLE001 - an unexpected exception fails the check
        result, explanation = "failed", f"{type(error).__name__}: {error}"
    return Verdict(number, result, " ".join(explanation.split()), time.monotonic() - start)


def _shared_store(where: str) -> AbstractContextManager[str]:
    """Provides the store that all checks share, or "" if each gets a directory of its own."""
    if is_postgres(where):
        return postgres_backend().temporary(where)
    return nullcontext(where if is_factory(where) else "")


@contextmanager
def _temporary_directory(where: str) -> Iterator[Path]:
    """Provides a temporary directory on the same disk as the store."""
    parent_dir = _sibling_directory(where) if where and not is_postgres(where) else None
    try:
        place = tempfile.TemporaryDirectory(prefix="conform-", dir=parent_dir, ignore_cleanup_errors=True)
    except OSError as error:
        raise ConfigError(f"cannot write to {parent_dir}: {error.strerror}") from None
    with place as name:
        if parent_dir:
            opened(f"{name}/probe").close()  # a full disk is a setup error, not a failed check
        yield Path(name)


def _sibling_directory(where: str) -> Path | None:
    if is_factory(where):
        opened(where).close()  # a store that cannot be opened is a setup error, not a failed check
        return None
    path = argument(where.removeprefix("sqlite:///"))
    if "://" in path or "\0" in path:
        message = f"{redacted(where)!r} is not a workers' store"
        raise ConfigError(message, "give a directory, sqlite:///FILE, postgresql://…, or module:factory")
    if Path(path).is_file():
        from sidecar.store.sqlite.database import check_format  # noqa: PLC0415 - SQLAlchemy: not for --help

        check_format(Path(path))  # rejects another program's file
    parent_dir = Path(path) if Path(path).is_dir() else Path(path).parent
    if not parent_dir.is_dir():
        raise ConfigError(f"{parent_dir} is not a directory", "create it first; its contents will not be changed")
    return parent_dir
