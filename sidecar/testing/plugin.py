"""The pytest plugin ``dhp_sidecar``, which provides one fixture.

It adds no options, markers or hooks and imports only pytest, so installing the package cannot break or slow down
an unrelated test suite.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from sidecar.testing.stage import Stage

# Give the assertions in these modules pytest's detailed failure messages.
pytest.register_assert_rewrite(*(f"sidecar.testing.{each}" for each in ("processes", "recording", "stage")))


@pytest.fixture
def dhp_stage(tmp_path: Path) -> Iterator[Stage]:
    """Provides a ``sidecar.testing.Stage``: agents and sidecars on one store. Enter it with ``async with``.

    Every process started on it is killed when the test ends, whatever the outcome.
    """
    from sidecar.testing.stage import Stage  # noqa: PLC0415 - only for tests that use the fixture

    directory = tmp_path / "dhp-stage"
    directory.mkdir()
    stage = Stage(directory)
    try:
        yield stage
    finally:
        stage.end()
