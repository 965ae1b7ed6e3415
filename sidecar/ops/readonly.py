"""Dispatch of the read-only commands. The store is opened only if the command needs it."""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import BinaryIO

from sidecar.base.config import Config, paths
from sidecar.base.errors import ConfigError
from sidecar.ops import inspect
from sidecar.ops.calls import calls
from sidecar.ops.evidence import evidence, replay
from sidecar.ops.files import write_files
from sidecar.ops.inspect import CommandOutput, JournalReader, list_undelivered
from sidecar.ops.listing import warn_if_partial
from sidecar.ops.reviews import CONTROL_OPTIONS, command_arguments
from sidecar.ops.summary import show_summary
from sidecar.ops.verify import export_lines
from sidecar.store.backends import backend_for


@contextmanager
def open_journals(url: str | Path) -> Iterator[JournalReader]:
    """Opens a store read-only for the duration of the block. It is never created or locked.

    Raises:
        StoreError: the store does not exist or cannot be read.
    """
    with asyncio.Runner() as runner:
        reads = backend_for(url).open_inspector(url)
        try:
            yield JournalReader(reads, runner)
        finally:
            runner.run(reads.close())


_ABOUT_ONE = {"evidence": evidence, "replay": replay}


def read(screen: CommandOutput, config: Config, args: argparse.Namespace) -> int:
    """Runs a read-only command and returns its exit status."""
    if args.command == "verify" and args.file:
        if args.task:
            raise ConfigError("verify takes a TASK or --file, not both")
        with nullcontext(sys.stdin.buffer) if args.file == "-" else _open_file(args.file) as file:
            try:
                lines = export_lines(file)
            except OSError as error:
                raise ConfigError(f"{args.file} cannot be read: {error.strerror}") from None
        return inspect.verify_export(screen, lines)
    with open_journals(config.store.url) as reader:
        if args.command in _ABOUT_ONE:
            return _ABOUT_ONE[args.command](reader, screen, args.task)
        if args.command == "tasks":
            warn_if_partial(reader)
        if args.command == "tasks" and args.untold:
            return list_undelivered(reader, screen)
        if args.command == "tasks":
            before = int((time.time() - config.front.idle_limit_s) * 1000) if args.idle else None
            return inspect.tasks(reader, screen, limit=args.limit, state=args.state, idle_before=before)
        if args.command == "calls":
            return calls(reader, screen, args.task, args.step)
        if args.command == "show" and screen.is_for_a_person and not args.all:
            options = command_arguments(config, vars(args), reader.value(CONTROL_OPTIONS))
            return show_summary(reader, screen, args.task, options)
        if args.command == "show":
            return inspect.show(reader, screen, args.task, everything=args.all)
        if args.command == "files":
            return write_files(reader, screen, args.task, Path(args.into), args.step)
        return inspect.verify_store(reader, screen, args.task or "")


def _open_file(file: str) -> BinaryIO:
    try:
        return Path(paths.argument(file)).open("rb")
    except OSError as error:
        raise ConfigError(f"{file} cannot be read: {error.strerror}") from error
