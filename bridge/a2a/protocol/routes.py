"""Routing of an HTTP+JSON request to its operation, by method and path (§11.3).

The patterns are compiled from the table of operations. They must match every path that an agent would treat as
A2A, because an unmatched request bypasses the journal.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from bridge.a2a.protocol.dialect import OPERATIONS, Operation

_VARIABLE = re.compile(r"\{(\w+)\}")


class RouteMatch(NamedTuple):
    """A request that matched an operation.

    Attributes:
        variables: the request members taken from the path, including the tenant.
    """

    operation: Operation
    variables: dict[str, str]


def _pattern(path: str) -> str:
    literals = _VARIABLE.split(path)  # literal, name, literal, name, …
    return "".join(f"(?P<{each}>[^/]+)" if at % 2 else re.escape(each) for at, each in enumerate(literals))


def _templates(operations: Iterable[Operation]) -> tuple[tuple[re.Pattern[str], Operation], ...]:
    """Compiles the paths, most specific first, so that ``:subscribe`` is not read as part of a task id."""
    return tuple(
        (re.compile(_pattern(each.path)), each)
        for each in sorted(operations, key=lambda each: -len(_VARIABLE.sub("", each.path)))
    )


_TEMPLATES = _templates(OPERATIONS.values())
_TENANT = re.compile(r"/([^/]+)(/.+)")

#: Any operation's path, as a pattern without groups.
ANY_PATH = "|".join(dict.fromkeys(re.sub(r"\(\?P<\w+>", "(?:", each.pattern) for each, _ in _TEMPLATES))


ROUTE = "dhp-endpoint"
"""The pseudo-header that carries a request's ``Route``, so that it goes wherever the client's headers go."""

_PLACE = "\t@"


class Route(NamedTuple):
    """How a client has reached the agent. The sidecar's own requests about that task go the same way.

    Attributes:
        path: the endpoint's path at the agent; for HTTP+JSON, without the operation's.
    """

    binding: str
    version: str
    path: str

    def __str__(self) -> str:
        return " ".join(self)

    @classmethod
    def parse(cls, text: str) -> Route:
        """Parses the text of a route."""
        return cls(*text.split(" ", 2))


def tenant_at(tenant: str, place: str) -> str:
    """Returns the tenant of the tasks at an endpoint that the card does not list.

    That may be another agent of the same server. As another tenant's, its messages, contexts and tasks are apart.
    """
    return f"{tenant}{_PLACE}{place}"


def own_tenant(tenant: str) -> str:
    """Returns a tenant as its client has named it."""
    return tenant.partition(_PLACE)[0]


_BELOW_ANY_BASE = re.compile(f"(.*?)(?:{ANY_PATH})/?")


def base_of(path: str) -> str | None:
    """Returns the part of a path before an operation's, or None if it does not end like one."""
    return found[1] if (found := _BELOW_ANY_BASE.fullmatch(path)) else None


class Routes:
    """The routing table for the operations below one or more base paths.

    A tenant may come after the base path (as the SDK's clients write it) or before it (as its servers mount it). A
    match without a tenant has precedence.

    Args:
        bases: paths of HTTP+JSON interfaces, without trailing slash ("": root).
        operations: the operations, with their paths below a base. Defaults to those of 1.0.
    """

    def __init__(self, bases: Iterable[str], operations: Iterable[Operation] | None = None) -> None:
        self._bases = tuple(sorted(bases))
        self._templates = _TEMPLATES if operations is None else _templates(operations)

    def find(self, method: str, path: str) -> RouteMatch | None:
        """Returns the operation that a request matches, or None.

        Args:
            method: the HTTP method. HEAD matches GET, except for streaming operations.
            path: percent-decoded. A trailing slash is ignored.
        """
        for operation, variables in self._matches(path):
            if method in operation.verbs or (
                method == "HEAD" and "GET" in operation.verbs and not operation.streaming
            ):
                return RouteMatch(operation, variables)
        return None

    def allowed_methods(self, path: str) -> tuple[str, ...]:
        """Returns the sorted HTTP methods that match an operation at this path."""
        return tuple(sorted({verb for operation, _ in self._matches(path) for verb in operation.verbs}))

    def _matches(self, path: str) -> Iterator[tuple[Operation, dict[str, str]]]:
        for below, tenant in self._split_path(path.removesuffix("/")):
            for pattern, operation in self._templates:
                if found := pattern.fullmatch(below):
                    yield operation, {**found.groupdict(), **tenant}

    def _split_path(self, path: str) -> Iterator[tuple[str, dict[str, str]]]:
        """Yields each way to split a path into the remainder below a base and an optional tenant."""
        below = [path[len(base) :] for base in self._bases if path.startswith(base)]
        yield from ((each, {}) for each in below)
        for each in below:
            if found := _TENANT.fullmatch(each):
                yield found[2], {"tenant": found[1]}
        if found := _TENANT.fullmatch(path):
            for base in filter(None, self._bases):
                if found[2].startswith(base):
                    yield found[2][len(base) :], {"tenant": found[1]}
