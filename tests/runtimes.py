"""Installs the versions of Node, Bun, Python, Java and Go that agents are tested on, from conda-forge.

Each is installed once, into the cache of ``tests/frameworks/environments.py``.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.frameworks.environments import cached, install

NODE_MAJORS = (20, 22, 24)
PYTHON_VERSIONS = ("3.9", "3.15")


def node(major: int) -> Path:
    """Returns the newest Node of a major version. Skips the test if it cannot be installed."""
    return _environment("nodejs", str(major)) / "bin" / "node"


def bun() -> Path:
    """Returns the newest Bun. Skips the test if it cannot be installed."""
    return _environment("bun", "1") / "bin" / "bun"


def python(version: str) -> Path:
    """Returns the newest Python of a version such as ``3.9``. Skips the test if it cannot be installed."""
    return _environment("python", version) / "bin" / "python"


def jdk(major: int) -> Path:
    """Returns the directory with a JDK's programs. Skips the test if it cannot be installed."""
    return _environment("openjdk", str(major)) / "bin"


def go() -> Path:
    """Returns the newest Go. Skips the test if it cannot be installed."""
    return _environment("go-nocgo", "1") / "bin" / "go"


def pgvector() -> Path:
    """Returns the programs of a Postgres server that has pgvector. Skips the test if it cannot be installed."""
    return _environment("postgresql", "18", "pgvector") / "bin"


def _environment(package: str, version: str, *more: str) -> Path:
    def create(target: Path) -> None:
        if not shutil.which("micromamba"):
            pytest.skip(f"installing {package} {version} needs micromamba")
        install(
            "micromamba", "create", "-q", "-y", "-p", target, "--override-channels", "-c", "conda-forge", *wanted
        )

    wanted = [f"{package}={version}", *more]
    return cached(f"{package}{version}", " ".join(wanted).encode(), create)
