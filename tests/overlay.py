"""Packages that only some test processes need, installed once into a directory for their PYTHONPATH.

An overlay lives inside the virtual environment, under a name that includes a hash of its pins. Its packages hide
those of the same name in the environment; all other dependencies come from the environment.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent


def overlay(pins: Path) -> Path:
    """The directory with the packages of a requirements file. Skips the test if they cannot be installed."""
    found = Path(sys.prefix) / f"{pins.stem}-{sha256(pins.read_bytes()).hexdigest()[:12]}"
    if not found.exists():
        with tempfile.TemporaryDirectory(dir=sys.prefix) as made:
            pip = [sys.executable, "-m", "pip", "-q", "--disable-pip-version-check"]
            command = [*pip, "install", "--no-deps", "--target", f"{made}/lib", "-r", str(pins)]
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            if done.returncode:
                pytest.skip(f"cannot install {pins.name}: {done.stderr.strip()[-500:]}")
            with suppress(OSError):  # another test process was faster
                Path(made, "lib").rename(found)
    return found


def python_path(pins: Path) -> str:
    """PYTHONPATH for a process that uses the overlay and this repository."""
    return f"{overlay(pins)}{os.pathsep}{ROOT}"
