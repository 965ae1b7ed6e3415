"""Forks processes that see an overlay's packages (``tests.overlay``), which the usual fork servers do not."""

from __future__ import annotations

import atexit
import os
import sys
from functools import cache
from pathlib import Path
from unittest.mock import patch

from sidecar.testing.nursery import ForkServer
from tests.overlay import ROOT, python_path


@cache
def server_on(pins: Path, imported: tuple[str, ...]) -> ForkServer:
    """Returns a fork server that has imported these modules with the overlay on its path."""
    with patch.dict(os.environ, PYTHONPATH=python_path(pins)):
        server = ForkServer(imported, cwd=ROOT)
    atexit.register(server.close)
    with Path(os.devnull).open("ab") as nowhere:  # waits for the imports, which would stall a test's clients later
        server.popen([sys.executable, "-m", "site"], stdout=nowhere, env={}).wait()
    return server
