"""Tells whether a list that is read from one store has all of a deployment's tasks."""

from __future__ import annotations

import sys
from contextlib import suppress

from bridge.consensus.placement import MEMBERS, VOTERS_PER_HANDOFF, member_list
from bridge.errors import BridgeError
from bridge.jsontext import parse
from sidecar.base.errors import ConfigError
from sidecar.ops.inspect import JournalReader
from sidecar.ops.reviews import CONTROL_OPTIONS


def is_partial(reader: JournalReader) -> bool:
    """Returns whether other hosts may store tasks that this store lacks.

    Raises:
        ConfigError: the store is a non-voter's, whose lists are always empty.
    """
    with suppress(BridgeError, AttributeError):
        noted = parse(reader.value(CONTROL_OPTIONS) or "{}")
        if noted.get("joins"):
            raise ConfigError(
                "this store has no tasks to list: its sidecar joins a cluster, and keeps no journals",
                "open this sidecar's console, or run the command at the cluster's peers",
            )
        if noted.get("pair"):
            return True
    try:
        return len(member_list(reader.entries(MEMBERS), sys.maxsize).members) > VOTERS_PER_HANDOFF
    except BridgeError:
        return True


def warn_if_partial(reader: JournalReader) -> None:
    """Says on standard error if the store ``is_partial``."""
    if is_partial(reader):
        sys.stderr.write(
            "dhp-sidecar: this list may lack tasks that only other hosts store; "
            "run the command there too, or open a sidecar's console\n"
        )
