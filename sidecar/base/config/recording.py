"""The options of the recording proxy, and the parsing of its routes and hosts."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterator
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Literal, NamedTuple
from urllib.parse import urlsplit

from bridge.calls.identity.keys import MASKS, CallRules
from bridge.step_kinds import StepKind, kind_of_target
from bridge.steps.kinds.transaction import is_declared
from sidecar.base.config.declarations import Declaration, declarations, is_path
from sidecar.base.config.options import authority, is_loopback, option, plain_url
from sidecar.base.errors import ConfigError

_ROUTE_NAME = re.compile(r"[a-z0-9][a-z0-9_-]{0,62}")
_MASK = re.compile(r"(?:\\.|\{\d*,\d*\}|\[(?:\\.|[^\]\\])*\]|[^,])+")  # {1,2} and [a,b] stay whole
_DATABASE = re.compile(r"[\w-]+/[^:#]+\.(db|sqlite3?)")
_HOST_NAME = re.compile(r"(\*\.)?([a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}")

DECLARING = ("idempotent", "repeatable", "effects")
ANSWER_BYTES_LIMIT = 8 << 20
"""Even with every byte escaped, an entry of this size fits in a message between peers."""


@dataclass(frozen=True, slots=True)
class RecordedHost:
    """One item of ``record.hosts`` or ``record.except_hosts``.

    Attributes:
        name: a host name or an IP address. ``*.example.com`` stands for every name under ``example.com``,
            and ``*`` for every host.
        port: None for any port.
    """

    name: str
    port: int | None = None

    @classmethod
    def parse(cls, text: str) -> RecordedHost:
        """Parses ``HOST``, ``HOST:PORT``, or a URL without a path.

        Raises:
            ValueError: the text is none of these.
        """
        if _is_address(text):
            return cls(ipaddress.ip_address(text).compressed)
        parts = urlsplit(plain_url(text if "://" in text else f"http://{text}"))
        name = (parts.hostname or "").removesuffix(".").encode("idna").decode()
        if parts.path or parts.port == 0 or not (_is_address(name) or _HOST_NAME.fullmatch(name)):
            raise ValueError(text)
        return cls(name, parts.port)

    def covers(self, name: str, port: int) -> bool:
        """Whether this item stands for a lower-case host name and a port."""
        matches = name.endswith(self.name[1:]) if self.name.startswith("*") else name == self.name
        return matches and self.port in (None, port)

    def __str__(self) -> str:
        return self.name if self.port is None else authority(self.name, self.port)


class NamedFunction(NamedTuple):
    """One item of ``record.functions``. ``place`` is a module, or the end of a file's path."""

    place: str
    name: str
    repeatable: bool
    ignore: tuple[str, ...]

    @classmethod
    def parse(cls, text: str) -> NamedFunction:
        """Parses ``MODULE:NAME[:repeatable][:ignore=A+B]``.

        Raises:
            ValueError: with the cause.
        """
        place, name, *options = [each.strip() for each in (text if ":" in text else f"{text}:").split(":")]
        name = name.replace("<locals>.", "")
        if not (place and name):
            raise ValueError("it needs a module and a function, with a colon between them")
        if not (place.endswith(".py") or all(each.replace("-", "_").isidentifier() for each in place.split("."))):
            raise ValueError(f"{place!r} is neither a module nor a file that ends in .py")
        ignore: list[str] = []
        for word in options:
            if word.startswith("ignore="):
                ignore += word.removeprefix("ignore=").split("+")
            elif word != "repeatable":
                raise ValueError(f"{word!r} is neither repeatable nor ignore=NAME")
        if not all(each.isidentifier() for each in (*name.split("."), *ignore)):
            raise ValueError("the function or an ignored parameter is not a Python name")
        return cls(place.removeprefix("./"), name, "repeatable" in options, tuple(ignore))


def _is_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


# The formatter is off to keep the table compact.
# fmt: off


@dataclass(frozen=True, slots=True)
class ChildOptions:
    """Options for the tasks that a recorded agent begins at other agents."""

    outlive_parent: bool = option(False, "do not cancel a task's children when it is canceled or fails")
    depth_max: int = option(
        8, "maximum depth of tasks below a root task", at_least=1,
        less="deep trees are refused",
        more="agents that call each other in a circle are stopped later"
    )
    first_contact_s: float = option(
        30.0, "how long the first call to another agent waits if nothing listens at its address", unit="s",
        less="a parent fails if its child is just restarting",
        more="a wrong address is reported later"
    )


@dataclass(frozen=True, slots=True)
class RecordOptions:
    """Options for recording the agent's calls to models and tools. ``load`` sets the last two, which are none."""

    routes: str = option(
        "", "record the agent's calls to URL, which it reaches at http://127.0.0.1:8475/NAME; may be repeated",
        flag="--record", alias="record", shape="pairs", shown="none"
    )
    hosts: str = option(
        "",
        "comma-separated hosts (api.example.com, *.example.com, HOST:PORT) whose calls are recorded when the "
        "agent uses the recording port as its HTTP_PROXY and HTTPS_PROXY", flag="--record-hosts", shape="list",
        shown="none"
    )
    except_hosts: str = option(
        "", "hosts whose calls pass unrecorded, written like record.hosts, and databases by URL or path",
        flag="--record-except", shape="list", shown="none"
    )
    disabled: bool = option(False, "record nothing, and leave the agent's environment alone", flag="--no-record")
    requests: bool = option(
        False, "store each call's request, without credentials; the default with a COMMAND or --attach",
        flag="--record-requests"
    )
    no_requests: bool = option(False, "store no requests, also with a COMMAND", flag="--no-record-requests")
    port: int = option(
        8475, "loopback port of the recording proxy, opened if anything is recorded; 0 picks a free port",
        flag="--record-port", alias="record_port", shape="port"
    )
    directory: str = option(
        "", "directory for the proxy's CA",
        flag="--record-directory", shown="$XDG_STATE_HOME/dhp-sidecar/record"
    )
    idempotent: str = option(
        "",
        "targets that honour Idempotency-Key, so that an effect without an answer is sent again without review; "
        "each is NAME, HOST, NAME/PATH or NAME#TOOL", flag="--record-idempotent", shape="list", shown="none"
    )
    repeatable: str = option(
        "", "targets whose calls are safe to repeat, written like record.idempotent; also databases, files and "
        "unrecorded addresses", flag="--record-repeatable", shape="list", shown="none"
    )
    effects: str = option(
        "", "targets whose calls all count as effects, also a GET; written like record.idempotent",
        flag="--record-effects", shape="list", shown="none"
    )
    functions: str = option(
        "", "Python functions whose calls are recorded, each as MODULE:NAME[:repeatable][:ignore=A+B]",
        flag="--record-function", shape="list", shown="none"
    )
    commands: Literal["observe", "record", "off"] = option(
        "observe", "the programs that the agent starts: observe records them and sees what they use; "
        "record counts each as an effect; off lets a re-run start them again", flag="--record-commands"
    )
    on_divergence: Literal["review", "refuse", "send"] = option(
        "review", "what happens to a new effect of a re-run that has left the path of an earlier run"
    )
    masks: str = option(
        "", "text in prompts that may differ between runs: uuid, time, or a regular expression",
        flag="--record-masks", shape="list", shown="none"
    )
    max_tokens: int = option(
        0, "a task that has used this many tokens fails at its next live model call; 0 sets no cap",
        unit="tokens", less="long tasks fail", more="a task that loops costs more"
    )
    max_usd: float = option(
        0.0, "a task that has spent this many US dollars at list prices, or whose cost is unknown, fails at its "
        "next live model call; 0 sets no cap", flag="--max-usd", less="long tasks fail",
        more="a task that loops costs more"
    )
    answer_bytes_max: int = option(
        8 << 20, "largest answer that is recorded, at most 8MiB; a larger one is passed on unrecorded",
        unit="bytes", at_least=1024, less="more calls are repeated or reviewed", more="larger journals"
    )
    starts_agent: bool = False
    is_attached: bool = False

    # fmt: on

    @property
    def cap(self) -> str:
        """The name of the option that limits a task's spending, or ""."""
        return "--max-usd" if self.max_usd else "record.max_tokens" if self.max_tokens else ""

    def rules(self) -> CallRules:
        """Returns the declarations about targets, and the masks.

        Raises:
            ConfigError: a mask is not a regular expression, or the size limit is too high.
        """
        if self.answer_bytes_max > ANSWER_BYTES_LIMIT:
            raise ConfigError("record.answer_bytes_max is above 8MiB", "lower it")
        idempotent, repeatable, effects = (
            [*dict.fromkeys(pattern for each in self.declared(name) for pattern in each.patterns)]
            for name in DECLARING
        )
        if any(kind_of_target(each.lower()) is StepKind.STDIO for each in self.idempotent.split(",")):
            raise ConfigError(
                "record.idempotent names an MCP server over stdio, which gets no Idempotency-Key",
                "list its tools in record.repeatable if they are safe to repeat",
            )
        masks = []
        for text in _MASK.findall(self.masks):
            try:
                masks.append(re.compile(MASKS.get(text.lower(), text)))
            except re.error as error:
                hint = f"give {', '.join(MASKS)} or a regular expression"
                raise ConfigError(f"record.masks: {text!r} is not valid: {error}", hint) from None
        return CallRules(idempotent, repeatable, masks, effects)

    def named_functions(self) -> list[NamedFunction]:
        """Returns the items of ``functions``.

        Raises:
            ConfigError: an item is malformed, or a function is named twice in different ways.
        """
        found: dict[tuple[str, str], NamedFunction] = {}
        for text in filter(str.strip, self.functions.split(",")):
            try:
                item = NamedFunction.parse(text)
            except ValueError as error:
                hint = "write shop.tools:place_order, or shop.tools:Shop.find:repeatable:ignore=self+db"
                raise ConfigError(f"--record-function {text.strip()!r} is not valid: {error}", hint) from None
            if found.setdefault((item.place, item.name), item) != item:
                raise ConfigError(f"--record-function names {item.place}:{item.name} twice", "remove one of them")
        return [*found.values()]

    def declared(self, option_name: str) -> list[Declaration]:
        """Returns the items of one of ``DECLARING``. One with a route's address also stands under its name."""
        found, routes = [], self.upstreams()
        has_relative = self.starts_agent and option_name == "repeatable"
        for item in declarations(getattr(self, option_name), routes, has_relative=has_relative):
            if problem := self._hazard(option_name, item):
                found.append(item._replace(patterns=(), problem=problem))
                continue
            is_widened = option_name == "effects" and bool(item.wider)  # more effects cost only reviews
            patterns = [*item.patterns, *item.wider] if is_widened else [*item.patterns]
            patterns += [name for each in patterns for name in _under_routes(each, routes)]
            found.append(item._replace(patterns=patterns, problem="" if is_widened else item.problem))
        return found

    def _hazard(self, option_name: str, item: Declaration) -> str:
        if option_name == "idempotent" and kind_of_target(item.place.lower()) is StepKind.STDIO:
            return "an MCP server over stdio gets no Idempotency-Key"
        return "with --attach, a path must be absolute" if self.is_attached and item.is_relative else ""

    def declared_items(self, *, every_host: bool) -> Iterator[tuple[str, Declaration]]:
        """Yields each declaration after its flag. Its ``problem`` also says if the other options make it void."""
        for name in DECLARING:
            for item in self.declared(name):
                problem = item.problem or self._obstacle(name, item, every_host=every_host)
                yield f"--record-{name}", item._replace(problem=problem)

    def _obstacle(self, option_name: str, item: Declaration, *, every_host: bool) -> str:
        if kind_of_target(item.place) is StepKind.FUNCTION:
            return "only :repeatable in --record-function, or its decorator, declares anything of a function"
        if not item.is_http:
            return "" if option_name == "repeatable" else "the option covers only HTTP calls and MCP tools"
        # An address with a port may be one that the agent uses without a recording.
        if kind_of_target(item.place) or (option_name == "repeatable" and re.fullmatch(r"[^/]*:\d+", item.place)):
            return ""
        hosts = [re.sub(r"(:\d+)?([/#].*)?\Z", "", each) for each in item.patterns]
        excepted = [each for each in self.excepted_hosts() if each.port is None]
        if option_name != "repeatable" and any(each.covers(hosts[-1], 0) for each in excepted):
            return "--record-except leaves its host out"
        known = [*self.upstreams(), *(each.name for each in self.recorded_hosts())]
        if every_host or any(fnmatchcase(a, b) or fnmatchcase(b, a) for a in known for b in hosts):
            return ""
        return "it is no route and no recorded host; correct it, or add it to --record or --record-hosts"

    def upstreams(self) -> dict[str, str]:
        """Returns each route's URL, without a trailing slash, by its name in lower case.

        Raises:
            ConfigError: a route is malformed, is given twice, or leads back to the proxy.
        """
        found: dict[str, str] = {}
        for route in filter(None, self.routes.split(",")):
            route_name, _, address = route.partition("=")
            name = route_name.strip().lower()
            if not _ROUTE_NAME.fullmatch(name):  # not shown: it may be a URL with a key
                raise ConfigError(
                    "--record needs NAME=URL, with a NAME of letters, digits, - and _",
                    "for example --record openai=https://api.openai.com/v1",
                )
            try:
                url = plain_url(address.strip())
            except ValueError:
                raise ConfigError(
                    f"--record {name} needs an http or https URL without credentials, query or fragment",
                    f"for example --record {name}=https://api.example.com/v1",
                ) from None
            if found.setdefault(name, url) != url:
                raise ConfigError(f"--record {name} is given twice", "give each upstream its own name")
            if urlsplit(url).port == self.port and is_loopback(urlsplit(url).hostname or ""):
                raise ConfigError(f"--record {name} names the recording proxy itself", "give the upstream's URL")
        return found

    def recorded_hosts(self) -> tuple[RecordedHost, ...]:
        """Returns the items of ``hosts``.

        Raises:
            ConfigError: an item is not a host.
        """
        return _hosts("record.hosts", declarations(self.hosts))

    def covers(self, target: str, *, every_host: bool) -> bool:
        """Returns whether a route or a host is recorded. A stdio server or a function always is."""
        kind = kind_of_target(target)
        if target in self.upstreams() or kind in (StepKind.STDIO, StepKind.FUNCTION):
            return True
        if kind is StepKind.SQL:
            places = [pattern for each in self._excepted() for pattern in each.patterns]
            return every_host and not is_declared(target, places)
        if kind is StepKind.COMMAND:
            return every_host and self.commands != "off"
        address = urlsplit(f"//{target}")
        name, ports = address.hostname or "", [address.port] if address.port else [80, 443]
        listed, excepted = (
            any(each.covers(name, port) for each in hosts for port in ports)
            for hosts in (self.recorded_hosts(), self.excepted_hosts())
        )
        # An answer on a route may lead to any path of the route's server.
        routed = any(
            (each.hostname == name or (is_loopback(name) and is_loopback(each.hostname or "")))
            and (each.port or 443) in ports
            for each in map(urlsplit, self.upstreams().values())
        )
        return routed or ((listed or every_host) and not excepted)

    def relative_paths(self) -> list[str]:
        """Returns the items that name a file from the working directory or the home directory."""
        items = f"{self.idempotent},{self.repeatable},{self.effects}".split(",")
        paths = [each for each in items if is_path(each) and declarations(each)[0].is_relative]
        return paths + [each.place for each in self._excepted() if each.is_relative]

    def excepted_hosts(self) -> tuple[RecordedHost, ...]:
        """Returns the hosts among ``except_hosts``.

        Raises:
            ConfigError: an item is neither a host nor a database.
        """
        return _hosts("record.except_hosts", [each for each in self._excepted() if not each.is_file])

    def _excepted(self) -> list[Declaration]:
        """A file's bare name passes for a host, and one like ``data/cache.db`` cannot be a host."""
        items = declarations(self.except_hosts)
        return [declarations(f"./{each.place}")[0] if _DATABASE.fullmatch(each.place) else each for each in items]


def _under_routes(pattern: str, routes: dict[str, str]) -> Iterator[str]:
    """Yields a pattern with a route's name in place of its address, which may be written with its port."""
    for name, url in routes.items():
        parts = urlsplit(url)
        port = parts.port or (443 if parts.scheme == "https" else 80)
        for server in dict.fromkeys((parts.netloc.lower(), authority(parts.hostname or "", port))):
            address = server + parts.path
            if f"{address}/".startswith(f"{pattern}/"):
                yield name
            elif pattern.startswith((f"{address}/", f"{address}#")):
                yield name + pattern.removeprefix(address)


def _hosts(name: str, items: list[Declaration]) -> tuple[RecordedHost, ...]:
    found = []
    for item in items:
        try:
            found.append(RecordedHost.parse("" if item.problem and not _is_address(item.place) else item.place))
        except ValueError:
            hint = "write api.example.com, *.example.com or HOST:PORT, without a path or a database's number"
            raise ConfigError(f"{name}: {item.shown!r} is not a host", hint) from None
    return tuple(found)
