"""The ``Option`` type, and the parsing of option values from flags, environment variables and files.

``config`` declares the options. An unknown name is an error, so a misspelt setting is never silently ignored.
"""

from __future__ import annotations

import argparse
import ipaddress
import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import MISSING, dataclass, field, fields, is_dataclass
from difflib import SequenceMatcher
from types import MappingProxyType
from typing import Any, Literal, get_args, get_origin, get_type_hints
from urllib.parse import urlsplit

from bridge.a2a.auth import claims
from bridge.lifecycle.destination import destination
from sidecar.base.config import paths, store_url
from sidecar.base.errors import ConfigError
from sidecar.base.util import units

# -----------------------------------------------------------------------------------------------------------------
# Option declarations and value parsing.


ENV_PREFIX = "DHP_SIDECAR_"
LOOPBACK_FOR_WILDCARD = {"0.0.0.0": "127.0.0.1", "::": "::1", "[::]": "::1"}  # noqa: S104 - called, not bound
_MARK = "option"
_LISTS = ("list", "pairs")
_ADDRESS = "an address like http://127.0.0.1:9000, without credentials, query or fragment"
_WITH_QUERY = ("agent", "endpoint")
_EXPECTED = {
    "url": _ADDRESS,
    "urls": f"{_ADDRESS}, or several separated by commas",
    "agent": "an address like http://127.0.0.1:9000 or the URL of a card, without credentials or fragment",
    "endpoint": "a path like /a2a or an address like http://127.0.0.1:9001/a2a, without credentials or fragment",
    "pairs": "NAME=URL, or several separated by commas",
    "claims": "claims with their allowed values, none empty: NAME=VALUE,NAME=VALUE, a table or a JSON object",
    "address": "HOST:PORT, without a scheme",
    "store": f"a file, a worker's directory, sqlite:///FILE or {store_url.SHAPE}",
    "webhook": "an http or https URL in ASCII, without spaces, a user or a password",
    "port": "a port from 0 to 65535",
}
_METAVARS = {
    "url": "URL", "agent": "URL", "store": "URL", "endpoint": "PATH|URL", "pairs": "NAME=URL",
    "claims": "CLAIM=VALUE", "port": "PORT", "webhook": "URL",
}  # fmt: skip
_CREDENTIALS_IN_URL = re.compile(r"(?<=\?).+|[^/]+(?=@)", re.DOTALL)
_HOST_AND_PORT = re.compile(r"(\[[0-9A-Fa-f:.]+\]|[\w.-]+):\d{1,5}\Z")
_WITHOUT_SCHEME = re.compile(r"(?:localhost|[\w-]+(?:\.[\w-]+)+|\[[\w:.]+\]|[\w-]+(?=:))(?::\d+)?(?:[/?]|\Z)")
_DURATIONS = ("ms", "s", "days")
_UNITS = {"ms": "milliseconds", "s": "seconds"}
_EXAMPLES = {"ms": "3s", "s": "5m", "days": "12h", "bytes": "16MiB"}
_SYNONYMS = {"warn": "warning", "err": "error", "rest": "httpjson"}
_TRUE, _FALSE = frozenset({"true", "yes", "on", "1"}), frozenset({"false", "no", "off", "0"})
_SERVICE_LINK = re.compile(r"\w*_(?:SERVICE_HOST=|SERVICE_PORT(?:_\w+)?=|PORT_\d+_\w+=|PORT=(?:tcp|udp|sctp)://)")
"""Matches the ``NAME=value`` pairs that Kubernetes sets for a Service whose name begins with dhp-sidecar."""


@dataclass(frozen=True, slots=True)
class Option:
    """One row of the option table.

    Attributes:
        name: dotted name; also its key in the file.
        type: ``str``, ``int``, ``float``, ``bool`` or a ``Literal`` of strings.
        default: the default value.
        text: the help text.
        unit: ``ms``, ``s``, ``bytes`` or empty.
        less, more: the cost of a smaller and of a larger value.
        flag: the command-line flag, if it has one.
        shape: the value's format: ``text``, ``list``, ``url``, ``urls``, ``agent``, ``endpoint``, ``address``,
            ``port``, ``store`` or ``webhook``. A ``list`` is comma-separated text, or an array in the file.
            ``pairs`` is a list of NAME=URL, or a table in the file. The flags of both may be repeated. ``claims``
            is a table, a JSON object or a list of NAME=VALUE, and is kept as JSON.
        at_least: the minimum of a numeric value.
        alias: a second, shorter name (``agent`` for ``agent.url``).
        shown: the text that help and docs show for a default that is computed at run time.
        in_file: False if only a flag or a variable can set it.
        secret: the value is never shown, not even in a traceback.
    """

    name: str
    type: Any
    default: Any
    text: str
    unit: str = ""
    less: str = ""
    more: str = ""
    flag: str = ""
    shape: str = "text"
    at_least: float = 0
    alias: str = ""
    shown: str = ""
    in_file: bool = True
    secret: bool = False

    @property
    def env(self) -> str:
        """The option's environment variable: ``a.b_c`` is ``DHP_SIDECAR_A__B_C``."""
        return env_name(self.alias or self.name)

    @property
    def is_path(self) -> bool:
        """Whether the value names a file or a directory."""
        return self.name in ("config", "attach") or self.name.endswith(("_file", ".directory", "_directory"))

    @property
    def default_text(self) -> str:
        """The default, formatted for help and docs."""
        if self.shown:
            return self.shown
        if self.unit == "bytes" and self.default % (1 << 20) == 0:
            return f"{self.default >> 20}MiB"
        return str(self.default).lower() if self.type is bool else str(self.default)

    @property
    def expected(self) -> str:
        """A description of the valid values, for error messages."""
        if self.type is bool:
            return "true or false"
        if get_origin(self.type) is Literal:
            return "one of " + ", ".join(get_args(self.type))
        if self.shape in _EXPECTED:
            return _EXPECTED[self.shape]
        if self.type is str:
            return "text"
        number = "a whole number" if self.type is int else "a number"
        unit = f" of {_UNITS.get(self.unit, self.unit)}" if self.unit else ""
        example = f" ({_EXAMPLES[self.unit]} is accepted too)" if self.unit in _EXAMPLES else ""
        return f"{number}{unit}, at least {self.at_least:g}{example}"


def option(default: Any, text: str, **rest: Any) -> Any:
    """Declares a field of a configuration dataclass as an option (see ``Option`` for ``rest``)."""
    return field(default=default, metadata={_MARK: {"text": text, **rest}}, repr=not rest.get("secret"))


def table(config: type[Any], prefix: str = "") -> tuple[Option, ...]:
    """Returns the options of a configuration dataclass and its nested dataclasses, in declaration order."""
    rows: list[Option] = []
    hints = get_type_hints(config)
    for item in fields(config):
        kind = hints[item.name]
        if is_dataclass(kind) and isinstance(kind, type):
            rows.extend(table(kind, f"{prefix}{item.name}."))
        elif _MARK in item.metadata:
            assert item.default is not MISSING
            rows.append(Option(prefix + item.name, kind, item.default, **item.metadata[_MARK]))
    return tuple(rows)


def build(config: type[Any], values: Mapping[str, Any], prefix: str = "") -> Any:
    """Builds a configuration from validated values by dotted name. Missing options take their defaults."""
    hints = get_type_hints(config)
    settings: dict[str, Any] = {}
    for item in fields(config):
        kind, name = hints[item.name], prefix + item.name
        if is_dataclass(kind) and isinstance(kind, type):
            settings[item.name] = build(kind, values, f"{name}.")
        elif name in values:
            settings[item.name] = values[name]
    return config(**settings)


def env_name(name: str) -> str:
    """Returns the environment variable for a dotted name."""
    return ENV_PREFIX + name.replace(".", "__").upper()


def nearest(name: str, known: Iterable[str]) -> str:
    """Returns the known name that is most similar to ``name``."""
    return max(known, key=lambda candidate: SequenceMatcher(None, name.lower(), candidate.lower()).ratio())


def from_env(rows: Iterable[Option], env: Mapping[str, str]) -> dict[str, Any]:
    """Returns validated values from the ``DHP_SIDECAR_*`` variables; an empty variable counts as unset.

    Raises:
        ConfigError: a ``DHP_SIDECAR_*`` variable is unknown or has an invalid value.
    """
    known = options_by_name(rows, env_name)
    values: dict[str, Any] = {}
    for variable in sorted(env):
        if not variable.startswith(ENV_PREFIX) or not env[variable].strip("\r\n"):
            continue
        if _SERVICE_LINK.match(f"{variable}={env[variable]}"):
            continue
        row = known.get(variable)
        if row is None:
            raise ConfigError(f"{variable} is not an option", f"the nearest is {nearest(variable, known)}")
        _put(values, row, parse(row, env[variable], variable, env), variable)
    return values


def from_file(
    rows: Iterable[Option], content: Mapping[str, Any], where: str, env: Mapping[str, str]
) -> dict[str, Any]:
    """Returns validated values from a parsed TOML file.

    Raises:
        ConfigError: a key is unknown or has an invalid value.
    """
    known = options_by_name((row for row in rows if row.in_file), str)
    values: dict[str, Any] = {}
    for name, value in _leaves(content, {row.name for row in known.values() if row.shape in ("pairs", "claims")}):
        row = known.get(name)
        if row is None:
            raise ConfigError(f"{where}: {name} is not an option", f"the nearest is {nearest(name, known)}")
        source = f"{name} in {where}"
        _put(values, row, parse(row, value, source, env), source)
    return values


def parse(row: Option, value: object, source: str, env: Mapping[str, str] = MappingProxyType({})) -> Any:
    """Parses and validates the value of one option.

    Args:
        row: the option.
        value: text, or a parsed TOML value.
        source: the flag, variable or key, for the error message.
        env: the variables that a path may contain.

    Raises:
        ConfigError: the value is invalid; the message says what was expected.
    """
    try:
        return _parse(row, value, env)
    except units.AmbiguousDuration as error:
        raise ConfigError(f"{source} is {value!r}: {error}") from None
    except ValueError:
        if row.shape == "webhook":
            raise ConfigError(f"{source} is not valid: expected {row.expected}") from None
        if row.secret:
            text = f"{source} contains a line break or another unprintable character"
            raise ConfigError(text, "remove that character") from None
        shown = repr(store_url.redacted(str(value)) if row.shape == "store" else value)
        if row.shape in (*_WITH_QUERY, "pairs", "url", "urls"):
            shown = repr(_CREDENTIALS_IN_URL.sub("…", str(value)))
        raise ConfigError(f"{source} is {shown}: expected {row.expected}") from None


def authority(host: str, port: int) -> str:
    """Returns ``HOST:PORT`` for a URL, with an IPv6 address in brackets."""
    return f"[{host.strip('[]')}]:{port}" if ":" in host else f"{host}:{port}"


def is_loopback(host: str) -> bool:
    """Whether only this machine can reach a listener on ``host``."""
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return False


def _parse(row: Option, value: object, env: Mapping[str, str]) -> Any:
    if isinstance(value, str):
        value = _strip_env_syntax(row, value)
    if row.type is bool:
        return _bool(value)
    if row.type in (int, float):
        return _number(row, value)
    if get_origin(row.type) is Literal:
        return _choice(row, value)
    if row.shape == "claims":
        return _claims(value)
    if row.shape in _LISTS and not (value := _list(value)):
        return ""
    if row.shape == "urls":  # an empty list is refused: it would silently start a sidecar without its peers
        value = _list(value)
    if row.shape == "store" and store_url.is_postgres(str(value)):
        store_url.PostgresUrl.parse(str(value))
        return value
    if not isinstance(value, str) or not value or not value.isprintable():
        raise ValueError
    return _text(row, value, env)


def _strip_env_syntax(row: Option, text: str) -> str:
    """Removes what an env file adds to a value. Spaces and quotes may be part of a name or a secret."""
    if row.type is str and row.shape == "text" and not row.is_path:
        return text.strip("\r\n")
    text = text.strip()
    return text[1:-1] if len(text) > 1 and text[0] == text[-1] and text[0] in "'\"" else text


def _text(row: Option, value: str, env: Mapping[str, str]) -> str:
    if row.shape == "url":
        return _address(value)
    if row.shape in _WITH_QUERY:
        return _url_with_query(with_scheme(value), endpoint=row.shape == "endpoint")
    if row.shape == "urls":
        return ",".join(dict.fromkeys(_address(each) for each in value.replace(",", " ").split()))
    if row.shape == "webhook" and destination(value) is None:
        raise ValueError
    if row.shape == "address" and not _HOST_AND_PORT.match(value):
        raise ValueError
    if row.shape == "store":
        return paths.sqlite_url(value, env)
    return paths.expanded(value, env) if row.is_path else value


def _choice(row: Option, value: object) -> str:
    def plain(text: object) -> str:
        return re.sub(r"[-_+ ]", "", str(text).lower())

    choices = {plain(each): str(each) for each in get_args(row.type)}
    chosen = choices.get(plain(value)) or choices.get(_SYNONYMS.get(plain(value), ""))
    if chosen is None:
        raise ValueError
    return chosen


def _bool(value: object) -> bool:
    text = str(value).lower()
    if text not in _TRUE | _FALSE:
        raise ValueError
    return text in _TRUE


def _list(value: object) -> str:
    if isinstance(value, Mapping):
        value = [f"{name}={each}" for name, each in value.items()]
    items: list[Any] = value if isinstance(value, list) else [value]
    if not all(isinstance(each, str) for each in items):
        raise ValueError
    return ",".join(filter(None, (each.strip() for each in re.split(r"[,\n]", ",".join(items)))))


def _claims(value: object) -> str:
    if isinstance(value, list) and len(value) == 1:
        value = value[0]
    if isinstance(value, str) and value.startswith("{"):
        value = json.loads(value)
    if not isinstance(value, Mapping):
        table: dict[str, list[object]] = {}
        for name, _, text in (each.partition("=") for each in _list(value).split(",")):
            table.setdefault(name.strip(), []).append({"true": True, "false": False}.get(text, text.strip()))
        value = table
    return json.dumps(claims.normalised(value)) if value else ""


def _number(row: Option, value: object) -> int | float:
    if row.unit == "bytes" and isinstance(value, str):
        value = units.size(value)
    elif row.unit in _DURATIONS:
        length = units.duration(str(value), row.unit)
        value = int(length) if length.is_integer() else length
    # Convert through text, so that TOML's true is not accepted as 1, nor 8470.5 as a port.
    number = int(str(value)) if row.type is int else float(str(value))
    # The negated comparison also rejects NaN. A port may be 0.
    if not row.at_least <= number < float("inf") or (row.shape == "port" and number > 65535):
        raise ValueError
    return number


def with_scheme(address: str, scheme: str = "http") -> str:
    """Completes an address such as ``agent:9000`` or ``example.com/a2a``. Other text is returned unchanged."""
    return f"{scheme}://{address}" if _WITHOUT_SCHEME.match(address) else address


def _address(value: str) -> str:
    """Validates a sidecar's address. A missing scheme is added later, because it depends on the TLS options."""
    plain_url(with_scheme(value))
    return value.rstrip("/")


def plain_url(value: str) -> str:
    """Returns an HTTP URL without its trailing slash.

    Raises:
        ValueError: it is not one, or has credentials, a query or a fragment.
    """
    parts = urlsplit(value)
    has_extras = parts.username or parts.password or parts.query or parts.fragment or " " in value
    if parts.scheme not in ("http", "https") or not parts.hostname or has_extras:
        raise ValueError
    _ = parts.port  # raises ValueError if the port is invalid
    return value.rstrip("/")


def _url_with_query(value: str, *, endpoint: bool) -> str:
    """Validates a URL that may have a query. An endpoint may be a bare path, and keeps its trailing slash."""
    address, mark, query = value.partition("?")
    if "#" in query or " " in query:
        raise ValueError
    is_path = endpoint and address.startswith("/") and not address.startswith("//")
    checked = plain_url(f"http://agent{address}" if is_path else address)
    return value if endpoint else checked + mark + query


def _leaves(content: Mapping[str, Any], tables: set[str], prefix: str = "") -> Iterable[tuple[str, Any]]:
    for key, value in content.items():
        name = prefix + key.lower().replace("-", "_")
        if isinstance(value, Mapping) and name not in tables:
            yield from _leaves(value, tables, f"{name}.")
        else:
            yield name, value


def options_by_name(rows: Iterable[Option], spell: Any) -> dict[str, Option]:
    """Returns the options by each of their names. ``log.level`` is also ``log_level``, after its flag."""
    return {
        spell(name): row
        for row in rows
        for name in (row.name, row.alias, row.flag.removeprefix("--").replace("-", "_"))
        if name
    }


def _put(values: dict[str, Any], row: Option, value: object, source: str) -> None:
    if row.name in values:
        raise ConfigError(f"{source} sets {row.name} a second time", "remove one of the two")
    values[row.name] = value


# -----------------------------------------------------------------------------------------------------------------
# Conversion of the options in ``config`` to argparse flags, so that all commands describe them alike.


def add(parser: argparse.ArgumentParser, row: Option) -> None:
    """Adds an option's flag to a parser."""
    if row.type is bool:
        parser.add_argument(row.flag, dest=row.name, action="store_const", const="true", help=row.text)
        return
    text = f"{row.text} (default: {row.default_text})".replace("%", "%%")
    action = "append" if row.shape in (*_LISTS, "claims") else "store"
    parser.add_argument(row.flag, dest=row.name, action=action, metavar=_metavar(row), help=text)


def _metavar(row: Option) -> str:
    if get_origin(row.type) is Literal:
        return "|".join(get_args(row.type))
    if row.name.endswith("_file"):
        return "FILE"
    special = {"config": "FILE.toml", "host": "HOST", "attach": "DIR", "workspace.directory": "DIR"}
    return special.get(row.name, _METAVARS.get(row.shape, "NAME"))
