"""Writes the export, and says on standard error where it has secrets."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import cache

from bridge.advice import quoted
from bridge.calls.stored.ledger import CallPhase, step_of
from bridge.errors import BridgeError
from bridge.forks.secrets import StandIns
from bridge.journal import Entry, Kind, to_line
from bridge.jsontext import parse_stored
from bridge.lifecycle.erasure import is_erased
from sidecar.config import Config
from sidecar.config.keys import KeyRing
from sidecar.config.secret_files import KeyFile
from sidecar.errors import ConfigError, SecretUnreadable
from sidecar.ops.inspect import OK, CommandOutput, JournalReader, Unreadable, export, read_journal, resolve
from sidecar.ops.readonly import open_journals
from sidecar.ops.verify import verify
from sidecar.push.vault import Vault
from sidecar.records import Json
from sidecar.store.backends import postgres_backend
from sidecar.tools.export.redaction import Redaction
from sidecar.util.command_line import visible

_PLACES_MAX, _STEPS_MAX, _WIDEST = 20, 5, 300
_KEY_QUERY = "SELECT value FROM dhp.kept WHERE name = 'encryption keys'"
_DAMAGED = (BridgeError, AttributeError, TypeError, LookupError, ValueError, RecursionError)


def run(screen: CommandOutput, config: Config, prefix: str, *, redact: bool) -> int:
    """Runs ``export``.

    Raises:
        Unreadable: with ``redact``, the journal is damaged. Nothing is written then.
    """
    with open_journals(config.store.url) as reader:
        task = resolve(reader, prefix)
        entries = read_journal(reader, task)
        if is_erased(entries):
            return export(reader, screen, task)
        screen.records(to_line(task, each) for each in (() if redact else entries))
        try:
            if redact and (problems := verify(task, entries).problems):  # new hashes would hide that
                raise ValueError(problems[0])
            redaction, redacted = _redacted(reader, task, entries, _unsealer(config) if redact else None)
            if redact and (problems := verify(task, redacted).problems):
                raise ValueError(problems[0])
        except _DAMAGED as error:
            text = f"task {task} cannot be searched for secrets ({type(error).__name__})"
            if redact:
                raise Unreadable(text, f"check it with dhp-sidecar verify {task}") from None
            _warn(f"warning: {text}")
            return OK
    screen.records(to_line(task, each, redacted=True) for each in (redacted if redact else ()))
    _warn_of_key(config, redacted if redact else entries, is_redacted=redact)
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


def _redacted(
    reader: JournalReader, task: str, entries: Sequence[Entry], unseal: Callable[[str], Json] | None
) -> tuple[Redaction, list[Entry]]:
    secrets = StandIns()
    for other in reader.earlier_in_context(task):  # a prompt may have their secrets without their names
        with suppress(*_DAMAGED):
            Redaction(other, reader.entries(other), secrets, unseal).learn()
    redaction = Redaction(task, entries, secrets, unseal)
    redaction.learn()
    return redaction, redaction.entries() if secrets.kinds or unseal else []


def _warn_of_key(config: Config, entries: Iterable[Entry], *, is_redacted: bool) -> None:
    """Says if a test of these entries needs the sidecar's key, and how to give it."""
    bodies = (parse_stored(each.body) for each in entries if each.kind is Kind.CALL and each.body)
    answers = (each for each in bodies if each.get("phase") == CallPhase.ANSWER and "sealed" in each)
    hidden = (each for each in answers if {"text", "base64"}.isdisjoint(each))
    if not (steps := {step_of(each.get("call", 0)): each["sealed"] for each in hidden}):
        return
    named = ", ".join([*steps][:_STEPS_MAX]) + f" and {len(steps) - _STEPS_MAX} more" * (len(steps) > _STEPS_MAX)
    _warn(f"warning: test needs the sidecar's key for the encrypted answer of {named}, which may have a secret")
    if file := _file_with_key(config, [*steps.values()]):
        _warn(f"give test --secret-key-file {quoted(file)}, and keep that file out of the repository")
    else:
        query = f", or else the result of: {_KEY_QUERY}" if config.store.remote else ""
        _warn(f"give test a --secret-key-file with the sidecar's key, or else its cluster secret{query}")
    if not is_redacted:
        _warn("or use export --redact, which decrypts an answer if it can replace the secret in it")


def _file_with_key(config: Config, sealed: Sequence[str]) -> str:
    """Returns a key file that decrypts all these values, or ""."""
    for file in filter(None, (config.secret_key_file, "" if config.store.remote else f"{config.store_path}-key")):
        with suppress(SecretUnreadable, ConfigError):
            lines = KeyFile.read(file, "the key file", 1)
            if all(map(Vault(KeyRing(lines.keys + lines.comments)).unseal, sealed)):
                return file
    return ""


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
