"""Describes an HTTP client by what it is configured to reach, and as whom, for the calls of ``@recorded``.

Only the members that are known not to matter are left out. So those of a subclass, or of a library's next release,
are compared like any data, and cause a review if they are not plain data.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cached_property
from inspect import ismemberdescriptor
from typing import Any

from .values import Unsupported

_CONNECTOR_STATE = (
    "_closed", "_conns", "_acquired", "_acquired_per_host", "_waiters", "_loop", "_factory", "_cleanup_handle",
    "_cleanup_closed_handle", "_cleanup_closed_disabled", "_cleanup_closed_transports", "_placeholder_future",
    "_cached_hosts", "_throttle_dns_futures", "_resolve_host_tasks", "_source_traceback",
)  # fmt: skip


def settings(value: Any) -> dict[str, Any] | None:
    """Returns the settings by which a client or its component is compared, or None for any other object."""
    for kind in type(value).__mro__:
        package = str(kind.__module__).partition(".")[0].removesuffix("2")  # httpx2 and httpcore2 are forks
        if describe := _KINDS.get(f"{package}.{kind.__name__}"):
            return describe(value)
    return None


def _without(value: object, *names: str) -> dict[str, Any]:
    slots = (name for kind in type(value).__mro__ for name, each in vars(kind).items() if ismemberdescriptor(each))
    members = {name: getattr(value, name, None) for name in slots} | vars(value)
    return {name: each for name, each in members.items() if name not in names}


def _cookies(jar: Iterable[Any]) -> set[tuple[str, ...]]:
    return {(each.domain, each.path, each.name, each.value) for each in jar}


def _httpx(client: Any) -> dict[str, Any]:
    # The defaults of two headers depend on what is installed.
    headers = [
        [name, text]
        for name, text in client.headers.multi_items()
        if name != "accept-encoding" and not (name == "user-agent" and text.startswith("python-httpx"))
    ]
    mounts = {key.pattern: each for key, each in client._mounts.items() if not _is_users_proxy(each)}
    return _without(client, "_state", "_timeout") | {
        "_base_url": str(client.base_url),
        "_params": client.params.multi_items(),
        "_headers": headers,
        "_cookies": _cookies(client.cookies.jar),
        "_mounts": mounts if any(mounts.values()) else {},
    }


def _is_users_proxy(transport: Any) -> bool:
    """Whether a mount only follows the proxy variables, which may be others on a standby or in a test."""
    from urllib.request import getproxies

    pool: Any = getattr(transport, "_pool", None)
    if not hasattr(pool, "_proxy_url") or pool._proxy_headers or _identity(pool._ssl_context):
        return False
    named = {each.rstrip("/") for each in getproxies().values()}
    return type(transport).__module__.startswith("httpx") and bytes(pool._proxy_url).decode().rstrip("/") in named


def _identity(context: Any) -> list[str]:
    """Returns the digests of the client certificates that a TLS context has loaded."""
    context = getattr(context, "_ctx", context)  # truststore's
    found = [*getattr(context, "_dhp_certificates", ())]
    if getattr(context, "_dhp_identity", False) and not (found and all(found)):
        raise Unsupported("its client certificate cannot be read")
    return found


def _pool(pool: Any) -> dict[str, Any]:
    return _without(pool, "_connections", "_requests", "_optional_thread_lock")


def _aiohttp(session: Any) -> dict[str, Any]:
    return _without(session, "_loop", "_timeout", "_source_traceback", "_base_url_origin") | {
        "_base_url": str(session._base_url),
        "_default_proxy": str(getattr(session, "_default_proxy", None)),
        "_default_headers": [[str(name), text] for name, text in session.headers.items()],
        "_cookie_jar": {(each["domain"], each["path"], each.key, each.value) for each in session.cookie_jar},
    }


def _model_client(client: Any) -> dict[str, Any]:
    """Its resources are made on first use. Its key says who it is, and its cookies are a load balancer's."""
    cached = (name for name in vars(client) if isinstance(getattr(type(client), name, None), cached_property))
    return _without(client, "_platform", "_version", "_lazy_tracer", *cached) | {
        "_base_url": str(client.base_url),
        "_client": _httpx(client._client) | {"_cookies": None},
    }


_KINDS: dict[str, Callable[[Any], dict[str, Any]]] = {
    "httpx.BaseClient": _httpx,
    "httpx.FunctionAuth": vars,
    "httpcore.ConnectionPool": _pool,
    "httpcore.AsyncConnectionPool": _pool,
    "httpcore.AutoBackend": lambda backend: _without(backend, "_backend"),
    "ssl.SSLContext": lambda context: {"certificates": _identity(context)},
    "aiohttp.ClientSession": _aiohttp,
    "aiohttp.BaseConnector": lambda connector: _without(connector, *_CONNECTOR_STATE),
    "aiohttp.ThreadedResolver": lambda resolver: _without(resolver, "_loop"),
    # A session of requests is data, apart from the time of its last request.
    "requests.RequestsCookieJar": lambda jar: _without(jar, "_cookies_lock", "_now"),
    "http.DefaultCookiePolicy": lambda policy: _without(policy, "_now"),
    "openai.BaseClient": _model_client,
    "anthropic.BaseClient": _model_client,
}
