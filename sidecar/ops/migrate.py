"""``dhp-sidecar migrate``: creates or upgrades a store's schema, and copies a SQLite store into Postgres."""

from __future__ import annotations

from contextlib import closing
from dataclasses import asdict
from pathlib import Path

from sidecar.base.config import Config
from sidecar.base.config.paths import SQLITE
from sidecar.base.config.store_url import DEFAULT_SCHEMA, PostgresUrl, is_postgres, redacted
from sidecar.base.errors import ConfigError, StoreCorrupt
from sidecar.ops import stored_keys
from sidecar.ops.inspect import OK, CommandOutput, verdict_of
from sidecar.ops.readonly import open_journals
from sidecar.store.backends import backend_for, postgres_backend


def migrate(screen: CommandOutput, config: Config, *, sql: bool, source: str | None) -> int:
    """Runs the command and returns its exit status.

    It creates or upgrades the store in ``config``, and copies the SQLite store ``source`` into it. With ``sql``,
    it only prints the SQL that creates a Postgres store.
    """
    url = config.store.url
    if sql:
        schema = PostgresUrl.parse(url).schema if is_postgres(url) else DEFAULT_SCHEMA
        screen.out.write(postgres_backend().schema_sql(schema))
        return OK
    if source is not None:
        return _copy(screen, config, source)
    if is_postgres(url):
        changed, about_key = postgres_backend().upgrade(url), stored_keys.move_out(config)
    else:
        with closing(backend_for(url).open_blocking(url)):
            changed, about_key = False, ""
    if screen.json:
        screen.object(
            {"store": redacted(url), "up_to_date": True} | ({"stored_key": about_key} if about_key else {})
        )
    else:
        screen.line(
            f"{redacted(url)}: the schema {'was created or upgraded, and ' if changed else ''}is up to date"
        )
        if about_key:
            screen.line(about_key)
    return OK


def _copy(screen: CommandOutput, config: Config, source: str) -> int:
    url = config.store.url
    if not is_postgres(url) or is_postgres(source):
        hint = "give --from sqlite:///FILE and --store postgresql://…"
        raise ConfigError("--from copies a SQLite store into a Postgres store", hint)
    own_keys = stored_keys.keys_in(f"{source.removeprefix(SQLITE)}-key")
    stored_keys.add_to_file(config.secret_key_file, own_keys)
    copied = postgres_backend().copy(source, url, _verify)
    if screen.json:
        screen.object({"store": redacted(url), **asdict(copied), "key": bool(own_keys)})
        return OK
    screen.line(f"copied and verified {copied.tasks} tasks with {copied.entries} entries into {redacted(url)}")
    if copied.skipped:
        screen.line(f"  {copied.skipped} tasks were there already")
    if own_keys:
        screen.line(
            f"  the key beside the SQLite store is now in {config.secret_key_file}; give every sidecar that file"
        )
    return OK


def _verify(path: Path) -> None:
    with open_journals(path) as reader:
        for task in reader.find(""):
            if problems := verdict_of(reader, task).problems:
                hint = "nothing was copied; dhp-sidecar verify lists all damage"
                raise StoreCorrupt(f"{path}: task {task} is damaged: {problems[0]}", hint)
