"""The Python environments of this suite."""

import sys
from pathlib import Path

from tests import runtimes
from tests.frameworks.environments import python_of

PINS = Path(__file__).parent / "pins"
PROGRAMS = Path(__file__).parent / "programs"
VERSIONS = (*runtimes.PYTHON_VERSIONS, "own")


def with_libraries(version="own"):
    """Returns a Python that has HTTP clients and mocking libraries."""
    return python_of("python_libraries", PINS, sys.executable if version == "own" else runtimes.python(version))
