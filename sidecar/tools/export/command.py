"""Writes the export, or refuses one with secrets. Standard error says where they are."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import cache

from bridge.advice import quoted
from bridge.calls.stored.ledger import CallPhase, step_of
from bridge.entries import DispatchedBody, parse_entry
from bridge.errors import BridgeError
from bridge.forks.secrets import StandIns
from bridge.journal import Entry, Kind
from bridge.lifecycle.erasure import is_erased
from bridge.lifecycle.public_ids import public_in, short_id
from sidecar import hook
from sidecar.base.config import Config
from sidecar.base.config.keys import KeyRing, names_ring
from sidecar.base.config.secret_files import KeyFile
from sidecar.base.errors import ConfigError, ExportHasSecrets, SecretUnreadable
from sidecar.base.records import Json
from sidecar.base.util.command_line import visible
from sidecar.ops.inspect import (
    OK,
    CommandOutput,
    JournalReader,
    Unreadable,
    export,
    lines_of,
    read_journal,
    resolve,
)
from sidecar.ops.readonly import open_journals
from sidecar.ops.verify import verify
from sidecar.relay.push.vault import Vault
from sidecar.store.backends import postgres_backend
from sidecar.tools.export.for_test import HIDES_REPLY, marked, with_values
from sidecar.tools.export.redaction import Redaction
from sidecar.tools.regression.cases import card_path, mcp_lists, with_earlier

Journals = dict[str, Sequence[Entry]]

_PLACES_MAX, _STEPS_MAX, _WIDEST = 20, 5, 300
_KEY_QUERY = "SELECT value FROM dhp.kept WHERE name = 'encryption keys'"
_DAMAGED = (BridgeError, AttributeError, TypeError, LookupError, ValueError, RecursionError)


def run(
    screen: CommandOutput, config: Config, prefix: str, *, redact: bool, include_secrets: bool, for_test: bool
) -> int:
    """Runs ``export``.

    Nothing is written if it raises.

    Raises:
        ExportHasSecrets: the export has secrets, and they are neither to be redacted nor to be included.
        Unreadable: the journal is damaged, so it cannot be searched or rewritten.
    """
    is_rewritten, unseal = redact or for_test, _unsealer(config)
    with open_journals(config.store.url) as reader:
        task = resolve(reader, prefix)
        journals = {task: read_journal(reader, task)}
        if is_erased(journals[task]):
            return export(reader, screen, task)
        original, public = journals[task], public_in(task, journals[task])
        try:
            journals, background = with_earlier(reader, task) if for_test else (journals, set())
            _check(journals if is_rewritten else {})  # new hashes would hide a damage
            redaction, journals = _rewritten(reader, task, journals, unseal, redact=redact, for_test=for_test)
            facts = {"seed": "", "card": ""}
            if for_test and not redact:  # a path may hold a key
                facts = {"seed": _hash_seed(config), "card": card_path(reader, journals[task][0])}
            lists = {"lists": mcp_lists(reader, task, journals[task])} if for_test and not redact else {}
            for name in journals if for_test else ():
                more = {**facts, **(lists if name == task else {})}
                journals[name] = marked(name, journals[name], config, more, is_background=name in background)
            _check(journals if is_rewritten else {})
        except _DAMAGED as error:
            text = f"task {public} cannot be searched for secrets ({type(error).__name__})"
            if is_rewritten or not include_secrets:
                hint = f"check it with dhp-sidecar verify {public}; --include-secrets alone exports it as it is"
                raise Unreadable(text, hint) from None
            screen.records(lines_of(task, original))
            _warn(f"warning: {text}")
            return OK
    _list_secrets(redaction, redact=redact)
    if redaction.has_clear and not (redact or include_secrets or _is_of_earlier_release(original)):
        hint = "give --redact for a file without them that test accepts, or --include-secrets"
        raise ExportHasSecrets(f"task {public} was not exported, because it has secrets", hint)
    for name, entries in journals.items():
        screen.records(lines_of(name, entries, redacted=is_rewritten))
    _warn_of_key(config, (each for entries in journals.values() for each in entries), is_redacted=redact)
    return OK


def _is_of_earlier_release(entries: Sequence[Entry]) -> bool:
    """Whether a hook has watched the task before 0.5.0 brought the system check. It is exported as it was then."""
    accepted = parse_entry(entries[0], DispatchedBody).get("accepted") or {}
    members = {name for entry in entries if entry.kind is Kind.BOUND for name in parse_entry(entry)}
    return "format" not in accepted and "hooked" in members and "checked" not in members


def _list_secrets(redaction: Redaction, *, redact: bool) -> None:
    for place, kinds in [*redaction.found.items()][:_PLACES_MAX]:
        _warn(f"{'replaced' if redact else 'warning: the task has'} {' and '.join(kinds)} in {place}")
    if len(redaction.found) > _PLACES_MAX:
        _warn(f"and more in {len(redaction.found) - _PLACES_MAX:,} other places")
    for each in redaction.caveats if redact else ():
        _warn(f"warning: {each}")
    if redact:
        _warn("a secret without a telling name or form is not found, so read the file before you commit it")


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
        short = short_id(public_in(name, journals[name]))
        own.found |= {f"{place} in task {short}": kinds for place, kinds in each.found.items()}
        own.caveats |= {f"in task {short}, {caveat}": None for caveat in each.caveats}
        own.has_own |= each.has_own
        own.has_clear |= each.has_clear
    return own, redacted


def _warn_of_key(config: Config, entries: Iterable[Entry], *, is_redacted: bool) -> None:
    """Says if a test of these entries needs the sidecar's key, and how to give it."""
    bodies = (parse_entry(each) for each in entries if each.kind is Kind.CALL and each.body)
    answers = (each for each in bodies if each.get("phase") == CallPhase.ANSWER or HIDES_REPLY in each)
    hidden = (each for each in answers if "sealed" in each and {"text", "base64"}.isdisjoint(each))
    steps = {step_of(each["call"]) if each.get("call") else "a Redis read": each["sealed"] for each in hidden}
    if not steps:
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
            if all(map(Vault(KeyRing(lines.keys + lines.retired)).unseal, sealed)):
                return file
    return ""


def _key_ring(config: Config) -> KeyRing:
    if config.store.remote:
        return KeyRing.from_config(config, None, postgres_backend().stored_keys(config.store.url))
    own = config.store_path.with_name(f"{config.store_path.name}-key")
    return KeyRing.from_config(config, own if own.exists() else None)


def _hash_seed(config: Config) -> str:
    """Returns the agent's hash seed, or "" without the sidecar's key."""
    try:
        key = names_ring(config, _key_ring(config)).derive("hash seed")[0]
    except (SecretUnreadable, ConfigError):
        return ""
    return hook.hash_seed({}, key)["PYTHONHASHSEED"]


def _unsealer(config: Config) -> Callable[[str], Json]:
    vault = cache(lambda: Vault(_key_ring(config)))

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
