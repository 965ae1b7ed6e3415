"""Postgres URLs as people paste them, and their display without secrets.

Any driver suffix is accepted (``postgresql+psycopg://``), and so is a password that was not percent-encoded.
Whatever a URL leaves out, libpq takes from the ``PG*`` variables.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import quote, unquote, urlencode

from sidecar.base.errors import ConfigError

DEFAULT_SCHEMA = "dhp"
SHAPE = "postgresql://USER:PASSWORD@HOST:PORT/DATABASE"

_SCHEME = re.compile(r"\s*postgres(?:ql)?(?:\+\w+)?://", re.IGNORECASE)
_HOST = r"(?:\[[^\]@]*\]|[^:/?@,\[\s]*)(?::\d*)?"
_PARAMETER = r"(?:(?:user|\w*password)=[^&]*|\w+=[^&@]*)"
_LOCATION = re.compile(rf"({_HOST}(?:,{_HOST})*)(?:/([^?@]*))?(?:\?({_PARAMETER}(?:&{_PARAMETER})*)?&?)?")
_SCHEMA = re.compile(r"[A-Za-z_][A-Za-z0-9_-]{0,62}")
_SHOWN = ("host", "port", "dbname", "user", "service", "sslmode", "schema")


def is_postgres(url: str | Path) -> bool:
    """Returns whether a store's location is a Postgres URL."""
    return _SCHEME.match(str(url)) is not None


@dataclass(frozen=True, slots=True)
class PostgresUrl:
    """A parsed URL. ``str`` gives it without secrets.

    Attributes:
        parameters: libpq's connection parameters.
        schema: the schema that holds the store's tables.
    """

    parameters: dict[str, str] = field(repr=False)
    schema: str
    shown: str

    def __str__(self) -> str:
        return self.shown

    @classmethod
    def parse(cls, url: str | Path) -> PostgresUrl:
        """Parses a URL for which ``is_postgres`` holds.

        Raises:
            ConfigError: it is malformed. The message does not quote it, because it may contain a password.
        """
        text = _SCHEME.sub("", str(url), count=1).rstrip()
        # The credentials end at the first "@" that is followed by a valid location.
        for start in (0, *(found.end() for found in re.finditer("@", text))):
            if text.isprintable() and (location := _LOCATION.fullmatch(text, start)):
                break
        else:
            raise ConfigError("the Postgres URL is malformed", f"expected {SHAPE}")
        user, _, password = text[: max(0, start - 1)].partition(":")
        hosts, database, query = location.groups("")
        addresses = [re.split(r":(?=\d*$)", each) + [""] for each in hosts.split(",")]  # noqa: RUF005
        options = {
            name: _percent_decode(value) for name, _, value in (each.partition("=") for each in query.split("&"))
        }
        parameters = {
            "user": _percent_decode(user),
            "password": _percent_decode(password),
            "host": ",".join(_percent_decode(each[0]).strip("[]") for each in addresses),
            "port": ",".join(each[1] for each in addresses),
            "dbname": _percent_decode(database),
            **options,
        }
        schema = parameters.pop("schema", DEFAULT_SCHEMA)
        if not _SCHEMA.fullmatch(schema):
            raise ConfigError("the schema in the Postgres URL is invalid", "use up to 63 letters, digits, _ and -")
        public = urlencode({name: options[name] for name in _SHOWN if name in options}, safe="/,")
        shown = f"postgresql://{user and f'{user}@'}{hosts}/{database}{public and f'?{public}'}"
        return cls({name: value for name, value in parameters.items() if value.strip(",")}, schema, shown)

    def in_schema(self, schema: str) -> str:
        """Returns the URL, with its secrets, of another store in the same database."""
        return f"postgresql://?{urlencode({**self.parameters, 'schema': schema}, quote_via=quote)}"


def redacted(url: str | Path) -> str:
    """Returns any store's location for display, even a mistyped one: without passwords."""
    try:
        if is_postgres(url):
            return str(PostgresUrl.parse(url))
    except ConfigError:
        return "postgresql://…"
    if str(url).startswith("sqlite:"):
        return str(url)
    return re.sub(r"(?s)(?<=:)(?!//).*(?=@)|(?<=password).*", "…", str(url))


def _percent_decode(text: str) -> str:
    """Decodes percent escapes, unless the text was evidently not encoded."""
    try:
        return text if re.search("%(?![0-9A-Fa-f]{2})|%00", text) else unquote(text, errors="strict")
    except UnicodeDecodeError:
        return text
