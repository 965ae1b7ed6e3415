"""Reads the tables that describe third-party services. They are constants, installed with this package."""

from __future__ import annotations

import tomllib
from functools import cache
from importlib.resources import files

from bridge.jsontext import Json


@cache
def data_file(name: str) -> Json:
    """Returns the content of a TOML file in this directory."""
    return tomllib.loads(files("bridge.calls.services").joinpath(name).read_text(encoding="utf-8"))
