"""Dispatch of the read-only commands. The store is opened only if the command needs it."""

from __future__ import annotations

import argparse
import sys
import time
from pathlib import Path
from typing import BinaryIO

from sidecar.config import Config
from sidecar.errors import ConfigError
from sidecar.ops import inspect
from sidecar.ops.evidence import evidence, replay
from sidecar.ops.inspect import Screen
from sidecar.ops.shelf import open_shelf
from sidecar.ops.untold import untold

_ABOUT_ONE = {"export": inspect.export, "evidence": evidence, "replay": replay}


def read(screen: Screen, config: Config, given: argparse.Namespace) -> int:
    """Runs a read-only command and returns its exit status."""
    if given.command == "verify" and given.file:
        if given.task:
            raise ConfigError("verify takes a TASK or --file, not both")
        if given.file == "-":
            return inspect.verify_export(screen, sys.stdin.buffer)
        with _opened(given.file) as lines:
            return inspect.verify_export(screen, lines)
    with open_shelf(config.store.url) as shelf:
        if given.command in _ABOUT_ONE:
            return _ABOUT_ONE[given.command](shelf, screen, given.task)
        if given.command == "tasks" and given.untold:
            return untold(shelf, screen)
        if given.command == "tasks":
            before = int((time.time() - config.front.idle_limit_s) * 1000) if given.idle else None
            return inspect.tasks(shelf, screen, limit=given.limit, state=given.state, idle_before=before)
        if given.command == "show":
            return inspect.show(shelf, screen, given.task, everything=given.all)
        return inspect.verify_store(shelf, screen, given.task or "")


def _opened(file: str) -> BinaryIO:
    try:
        return Path(file).open("rb")
    except OSError as error:
        raise ConfigError(f"{file} cannot be read: {error.strerror}") from error
