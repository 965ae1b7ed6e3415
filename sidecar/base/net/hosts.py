"""The check of a request's ``Host`` header, which keeps web pages away from a server on loopback.

A page can make its own host name resolve to 127.0.0.1 (DNS rebinding). The browser then treats the local server as
the page's origin, and only the ``Host`` header shows the difference.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import lru_cache
from ipaddress import ip_address

import orjson

from sidecar.base.net.bodies import Receive, Scope, Send
from sidecar.base.net.server import App

_AUTHORITY = re.compile(r"(?:\[(?P<ipv6>[0-9a-f:.]+)\]|(?P<name>[\w*.-]+?)\.?)(?::\d*)?", re.ASCII)
_REFUSAL = orjson.dumps(
    {
        "type": "about:blank",
        "title": "Unknown host",
        "status": 421,
        "detail": "this server does not answer to the name in the Host header: add it to --allowed-hosts",
    }
)
_HEADERS = [(b"content-type", b"application/problem+json"), (b"content-length", b"%d" % len(_REFUSAL))]


def host_check(names: Iterable[str]) -> Callable[[bytes], bool] | None:
    """Returns the test of a ``Host`` header, or None if any is accepted. Ports are not compared.

    Args:
        names: accepted in addition to loopback names: host names, addresses, URLs, ``*.example.com`` or ``*``.
    """
    known = {_host(each.rpartition("://")[2].partition("/")[0]) or each.lower() for each in names if each}
    if "*" in known:
        return None
    suffixes = (".localhost", *(each[1:] for each in known if each.startswith("*.")))

    @lru_cache(maxsize=64)
    def accepts(value: bytes) -> bool:
        host = _host(value.decode("latin-1"))
        return host in known or host.endswith(suffixes) or _is_loopback(host)

    return accepts


def only_known_hosts(app: App, names: Iterable[str]) -> App:
    """Wraps an ASGI application so that it answers 421 to requests that fail the ``host_check``."""
    if (accepts := host_check(names)) is None:
        return app

    async def guarded(scope: Scope, receive: Receive, send: Send) -> None:
        for name, value in scope["headers"]:
            if name == b"host" and not accepts(value):
                await send({"type": "http.response.start", "status": 421, "headers": _HEADERS})
                await send({"type": "http.response.body", "body": _REFUSAL})
                return
        await app(scope, receive, send)

    return guarded


def _host(authority: str) -> str:
    """Returns the host of ``HOST[:PORT]`` in lower case, without brackets or a final dot; "" if malformed."""
    found = _AUTHORITY.fullmatch(authority.strip().lower())
    return (found["ipv6"] or found["name"]) if found else ""


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
