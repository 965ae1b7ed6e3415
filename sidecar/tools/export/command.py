"""Writes the export, and says on standard error where it has secrets."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache

from bridge.errors import BridgeError
from bridge.forks.secrets import StandIns
from bridge.journal import Entry, to_line
from bridge.lifecycle.erasure import is_erased
from sidecar.config import Config
from sidecar.config.keys import KeyRing
from sidecar.errors import ConfigError, SecretUnreadable
from sidecar.ops.inspect import OK, CommandOutput, JournalReader, Unreadable, export, read_journal, resolve
from sidecar.ops.readonly import open_journals
from sidecar.ops.verify import verify
from sidecar.push.vault import Vault
from sidecar.records import Json
from sidecar.store.backends import postgres_backend
from sidecar.tools.export.for_test import marked, with_values
from sidecar.tools.export.redaction import Redaction
from sidecar.tools.regression.cases import with_earlier
from sidecar.util.command_line import visible

Journals = dict[str, Sequence[Entry]]

_PLACES_MAX, _WIDEST = 20, 300
_DAMAGED = (BridgeError, AttributeError, TypeError, LookupError, ValueError, RecursionError)


def run(screen: CommandOutput, config: Config, prefix: str, *, redact: bool, for_test: bool = False) -> int:
    """Runs ``export``.

    Raises:
        Unreadable: the journal would be rewritten, and is damaged. Nothing is written then.
    """
    is_rewritten, unseal = redact or for_test, _unsealer(config)
    with open_journals(config.store.url) as reader:
        task = resolve(reader, prefix)
        journals = {task: read_journal(reader, task)}
        if is_erased(journals[task]):
            return export(reader, screen, task)
        screen.records(to_line(task, each) for each in (() if is_rewritten else journals[task]))
        try:
            journals, background = with_earlier(reader, task) if for_test else (journals, set())
            _check(journals if is_rewritten else {})  # new hashes would hide a damage
            redaction, journals = _rewritten(reader, task, journals, unseal, redact=redact, for_test=for_test)
            for name in journals if for_test else ():
                journals[name] = marked(name, journals[name], config, is_background=name in background)
            _check(journals if is_rewritten else {})
        except _DAMAGED as error:
            text = f"task {task} cannot be searched for secrets ({type(error).__name__})"
            if is_rewritten:
                raise Unreadable(text, f"check it with dhp-sidecar verify {task}") from None
            _warn(f"warning: {text}")
            return OK
    for name, entries in journals.items() if is_rewritten else ():
        screen.records(to_line(name, each, redacted=True) for each in entries)
    for place, kinds in [*redaction.found.items()][:_PLACES_MAX]:
        _warn(f"{'replaced' if redact else 'warning: the export has'} {' and '.join(kinds)} in {place}")
    if len(redaction.found) > _PLACES_MAX:
        _warn(f"and more in {len(redaction.found) - _PLACES_MAX:,} other places")
    for each in redaction.caveats if redact else ():
        _warn(f"warning: {each}")
    if redact:
        _warn("a secret without a telling name or form is not found, so read the file before you commit it")
    elif redaction.found:
        _warn("do not commit this file; export --redact writes one without them that test accepts")
    return OK


def _check(journals: Journals) -> None:
    for task, entries in journals.items():
        if problems := verify(task, entries).problems:
            raise ValueError(problems[0])


def _rewritten(
    reader: JournalReader, task: str, journals: Journals, unseal: Callable[[str], Json], *, redact: bool,
    for_test: bool,
) -> tuple[Redaction, Journals]:  # fmt: skip
    """Returns the task's redaction, with the findings of all journals, and the journals to write."""
    if for_test and not redact:
        journals = {name: with_values(name, each, unseal) for name, each in journals.items()}
    redaction, redacted = _redacted(reader, task, journals, unseal if redact else None)
    if for_test and redact and not redaction.has_own:  # the agent may have drawn such a secret
        redacted = {name: with_values(name, each, unseal, redact=True) for name, each in redacted.items()}
    return redaction, redacted if redact else journals


def _redacted(
    reader: JournalReader, task: str, journals: Journals, unseal: Callable[[str], Json] | None
) -> tuple[Redaction, Journals]:
    secrets = StandIns()
    for other in reader.earlier_in_context(task):  # a prompt may have their secrets without their names
        with suppress(*_DAMAGED):
            Redaction(other, reader.entries(other), secrets, unseal).learn()
    redactions = {name: Redaction(name, each, secrets, unseal) for name, each in journals.items()}
    for each in redactions.values():
        each.learn()
    redacted: Journals = {name: each.entries() for name, each in redactions.items() if secrets.kinds or unseal}
    own = redactions.pop(task)
    for name, each in redactions.items():
        own.found |= {f"{place} in task {name[:8]}": kinds for place, kinds in each.found.items()}
        own.caveats |= {f"in task {name[:8]}, {caveat}": None for caveat in each.caveats}
        own.has_own |= each.has_own
    return own, redacted


def _unsealer(config: Config) -> Callable[[str], Json]:
    @cache
    def vault() -> Vault:
        if config.store.remote:
            stored = postgres_backend().stored_keys(config.store.url, create=False)
            return Vault(KeyRing.from_config(config, None, stored))
        own = config.store_path.with_name(f"{config.store_path.name}-key")
        return Vault(KeyRing.from_config(config, own if own.exists() else None))

    def unseal(sealed: str) -> Json:
        try:
            return vault().unseal(sealed)
        except (SecretUnreadable, ConfigError):
            if config.secret_key_file:
                vault()  # a file that cannot be read is an error
            return {}

    return unseal


def _warn(text: str) -> None:
    sys.stderr.write(f"dhp-sidecar: {visible(text, _WIDEST)}\n")
