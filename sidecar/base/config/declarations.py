"""Parses the lists of addresses, URLs and paths that people paste into options such as ``record.repeatable``.

An item's ``patterns`` cover no more than what was written. Where that cannot be expressed, it has a ``problem``.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from string import punctuation
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from bridge.calls.identity.credentials import shown_path
from bridge.step_kinds import StepKind, kind_of_target, split_at_command
from bridge.steps.kinds.transaction import declared_form

_PORTS: Final = {
    "redis": 6379, "rediss": 6379, "valkey": 6379, "valkeys": 6379, "mongodb": 27017, "mysql": 3306,
    "amqp": 5672, "amqps": 5671, "nats": 4222, "smtp": 25, "smtps": 465, "ws": 80, "wss": 443,
}  # fmt: skip
_HTTP: Final = ("", "http", "https")
_ITEM = re.compile(r"(?:mongodb://[^/\s]*/|[^,\n])+")  # a replica set's hosts have commas between them
_URL = re.compile(
    r"(?i)(?:(?P<scheme>[a-z][\w+]*)://)?(?P<host>\[[\da-f:.]+\]|[^/:#\s]+?)(?P<port>:[\d*]+)?"
    r"(?P<path>/\S*?)?(?P<query>\?(?(scheme)[^/#]*|(?!))|\?[^/?#]*=[^#]*)?(?P<tool>#\S*)?"
)
_CREDENTIALS = re.compile(r"(?i)\A(https?://)[^/?#]*@|\A(?!http)([\w+]+://).*@")
_QUOTES = re.compile(r"""\A\[?["'`<\u201c\u2018]+|["'`>\u201d\u2019]+\]?\Z""")
_METHOD = re.compile(r"(?:GET|HEAD|POST|PUT|PATCH|DELETE) +")
_CLEAR_PLACE = re.compile(r"(?:\w+://|\.{0,2}/|~/|[\w.-]+:\d+\Z)")
_NAME = re.compile(r"(?:an?|the) |\*/.* ")  # of a use, such as "the driver asyncpg"; or a pattern with a space
_FILE_URL = re.compile(r"(?i)(?:file|unix|\w+\+unix|\w+\+socket)://(/[^?]*).*")


class Declaration(NamedTuple):
    """One item of a list.

    Attributes:
        place: ``HOST[:PORT][/PATH][#TOOL]``, a path, or a name such as ``@commands#TEXT``.
        patterns: for the matching of calls and uses.
        wider: patterns that cover more than was written. Only ``record.effects`` may use them.
        problem: why ``patterns`` cannot cover what was meant, or "".
        is_file: it is a path or a database's URL.
        is_http: it may name an HTTP call or an MCP tool.
    """

    place: str
    patterns: Sequence[str]
    wider: Sequence[str] = ()
    problem: str = ""
    is_file: bool = False
    is_http: bool = True

    @property
    def is_relative(self) -> bool:
        """Whether it names a file from the working directory or the home directory."""
        return self.is_file and not self.place.startswith("/") and any(each[0] == "/" for each in self.patterns)

    @property
    def shown(self) -> str:
        """Names it without the secrets that a URL may have."""
        is_plain = self.place.startswith(("/", ".", "~", "@"))
        host, slash, path = self.place.partition("/")
        return self.place if is_plain else re.sub(r".*@|\?.*=.*", "", host + (slash and shown_path(slash + path)))


def declarations(text: str, routes: Collection[str] = (), *, has_relative: bool = False) -> list[Declaration]:
    """Parses a list, whose items have commas, spaces or semicolons between them.

    Args:
        text: the option's value.
        routes: the names of the routes.
        has_relative: the agent has this working directory, so ``data/a.txt`` is a path as well as an address.
    """
    is_bracketed = re.fullmatch(r"\[[^\[\]]*\.[^\[\]]*\]", text)
    found = []
    for item in filter(None, map(str.strip, _ITEM.findall(text[1:-1] if is_bracketed else text))):
        parsed = [_parse(word, routes, has_relative=has_relative) for word in _words(item, routes)]
        # Release 0.5.0 did not split an item or unquote it, and a path may have any of those characters.
        found += [each._replace(patterns=[*dict.fromkeys((*_literal(item), *each.patterns))]) for each in parsed]
    return found


def is_path(item: str) -> bool:
    """Returns whether an item can only be a file. A bare name passes for a host."""
    is_sqlite = item.lower().startswith("sqlite") and declared_form(item) != item
    return is_sqlite or item.startswith(("/", "./", "../", "~/"))


def _words(item: str, routes: Collection[str]) -> Iterator[str]:
    """Splits an item only where each piece is clearly a place, since a piece may cover more than the whole."""
    start, mark, command = split_at_command(re.sub(r"\A- +", "", item))
    head = re.sub(r"\s#\s.*" if is_path(start) else r"(?:\A|\s)#.*", "", start)
    words = [word for each in re.split(r"[\s;]+", head) if (word := _QUOTES.sub("", each))]
    after_path = (at for at in range(1, len(words)) if "/" in words[at - 1] and "://" not in words[at - 1])
    is_split = all(re.search(r"[.:/#]", each) or each.lower() in (*routes, "localhost") for each in words)
    is_split &= all(_CLEAR_PLACE.match(words[at]) for at in after_path if not _is_address(words[at - 1], routes))
    yield from words if is_split or len(words) < 2 else [_QUOTES.sub("", head.strip())]
    if mark and head == start:
        yield _QUOTES.sub("", mark + command) if start.endswith(("'", '"')) else mark + command


def _is_address(word: str, routes: Collection[str]) -> bool:
    host = word.partition("/")[0].lower()
    return host in routes or re.search(r"\w[.:]\w", host) is not None


def _parse(word: str, routes: Collection[str], *, has_relative: bool) -> Declaration:
    word = word.removeprefix("jdbc:")
    word = unquote(found[1]) if (found := _FILE_URL.fullmatch(word)) else word
    if is_path(word) or declared_form(word) != word.rstrip("/"):
        problem = "" if word.strip("/") else "it would cover every file; name a directory"
        return Declaration(declared_form(word) or word, _literal(word), (), problem, is_file=True, is_http=False)
    if _NAME.match(word) or kind_of_target(word.lower()):
        return Declaration(word, _literal(word), is_http=kind_of_target(word.lower()) is StepKind.STDIO)
    if method := _METHOD.match(word):
        rest = _parse(word[method.end() :], routes, has_relative=False)
        problem = "a declaration covers every method; leave the method out if that is right"
        return Declaration(rest.place, (), [*rest.patterns, *rest.wider], problem)
    bare = _CREDENTIALS.sub(r"\1\2", word)
    if (url := _URL.fullmatch(bare)) is None:
        if not re.search(r" |://", bare):  # a pattern, such as 127.0.0.1:[3-6]????
            return Declaration(bare, _literal(bare))
        wider = [each for piece in bare.split() for each in _literal(piece)] if " " in bare else []
        problem = "it is no address; put commas between items, ./ before a path, and @commands# before a command"
        return Declaration(bare, (), wider, problem)
    found_address = _address(url)
    may_be_path = not (url["scheme"] or url["port"] or url["tool"] or word[0] == "*") and re.search("[./]", word)
    if has_relative and may_be_path and url["host"].lower() not in routes:
        return found_address._replace(patterns=[*found_address.patterns, *_literal(f"./{word}")])
    return found_address


def _address(url: re.Match[str]) -> Declaration:
    scheme, host, port, path, query, tool = (each or "" for each in url.groups())
    scheme, host = scheme.lower().partition("+")[0] if "+srv" not in scheme else scheme, host.lower().rstrip(".")
    with suppress(UnicodeError):
        host = host.encode("idna").decode()
    server = host + (port or (f":{_PORTS[scheme]}" if scheme in _PORTS else ""))
    path, is_http, problem = quote(path.rstrip("/"), punctuation), scheme in _HTTP, ""
    if scheme.startswith(("redis", "valkey")):
        database = re.search(r"[?&]db=(\d+)", query)
        path = f"/{database[1]}" if database else path
    elif is_http and query:
        problem = "a declaration covers every query; leave the query out if that is right"
    elif not is_http and server == host:
        problem = "its port is not known; write HOST:PORT"
    elif not is_http and path:
        problem = f"only that server's connections are seen; write {server} if that is right for all of them"
    pattern = server.replace("[", "[[]") if server.startswith("[") and ":" in host else server
    wider = [pattern + path] if is_http and (query or (path and tool)) else []
    return Declaration(
        server + path + tool, [] if problem else [pattern + path + tool], wider, problem, False, is_http
    )


def _literal(item: str) -> list[str]:
    """Returns an item without HTTP's scheme or a trailing slash, and with its target in lower case.

    A file has two names, because the hook reports some paths with their links unresolved.
    """
    names = [declared_form(item)]
    if is_path(item) and names[0]:
        path = Path(names[0]).expanduser()
        names = [*map(str, (path.resolve(), path.absolute()))]
    bare = (re.sub(r"(?i)\Ahttps?://", "", each).rstrip("/") for each in dict.fromkeys(names))
    return [re.sub(r"\A[^/#]+", lambda target: target[0].lower(), each) for each in bare if each]
