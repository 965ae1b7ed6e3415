"""The command line's HTTP client for a running sidecar's control port.

It distinguishes an order that was refused from one whose outcome is unknown.
"""

from __future__ import annotations

import getpass
import os
import platform
import ssl
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any

import orjson

from sidecar.base.config import Config, cluster_secret, local_token
from sidecar.base.config.options import LOOPBACK_FOR_WILDCARD, authority, is_loopback
from sidecar.base.config.secret_files import read_tokens
from sidecar.base.errors import ConfigError
from sidecar.base.net.tls import TlsFiles, blocking_client_context
from sidecar.base.records import Json
from sidecar.base.util.command_line import RED, visible
from sidecar.ops.inspect import CommandOutput
from sidecar.ops.orders import (
    CONSOLE,
    DRAIN,
    JSON,
    NONCE,
    PROOF,
    parse_json_object,
    signature,
    ticket,
)

TIMEOUT_S = 5.0
CHANGED_WITHIN_S = 60.0
WHERE = "set the address with --host and --control-port; the environment and --config apply as they do for run"
_IF_TLS = "give --tls-ca-file if and only if its control port uses TLS"
_WIDEST = 2000


def send_order(config: Config, path: str, order: Mapping[str, Any], *, local: bool = True) -> tuple[int, Json]:
    """Sends an order in the current user's name and returns the HTTP status and the response object.

    Raises:
        ConfigError: no sidecar answers at the control port.
    """
    body = orjson.dumps({**order, "by": current_operator()})
    _, status, payload = control_request(config, "POST", path, body, local=local)
    return status, payload


def report_failed_order(screen: CommandOutput, status: int, report: Json) -> None:
    """Prints that an order was refused, is unfinished or has an unknown outcome, with the hint if any."""
    code, detail = report.get("code", status), visible(str(report.get("detail", "")), _WIDEST)
    changed = report.get("changed", False)
    label = "UNKNOWN" if changed is None else "NOT FINISHED" if changed else "NOT CHANGED"
    screen.line(f"{screen.paint(label, RED)}  {code}: {detail}")
    if report.get("hint"):
        screen.line(f"  {visible(str(report['hint']), _WIDEST)}")


def control_request(
    config: Config, method: str, path: str, body: bytes = b"", *, local: bool = True
) -> tuple[str, int, Json]:
    """Sends a request to the control port and returns the URL, the HTTP status and the response object.

    If the sidecar asks for a credential, the request is sent again with a signature. The key itself is never sent.
    With ``local``, the key may be the sidecar's local token.

    Raises:
        ConfigError: the control port is disabled, no sidecar answers there, or a file is unusable.
    """
    where, status, challenge, report = _exchange(config, method, path, body, {})
    challenge = {name: value for name, value in challenge.items() if local or name != local_token.HEADER}
    if report.get("code") == "no_proof" and (signed := _signature_headers(config, challenge, method, path, body)):
        where, status, _, report = _exchange(config, method, path, body, signed)
    return where, status, report


def console_link(config: Config) -> str:
    """Returns a link to a running console. If that needs a login, the link logs in once, within a minute.

    Raises:
        ConfigError: no console answers, or there is no key for it.
    """
    where, status, challenge, _ = _exchange(config, "GET", CONSOLE, b"", {})
    if status == HTTPStatus.OK:
        return where
    if NONCE not in challenge:
        raise ConfigError(f"{where} answers with status {status}", f"open it to see why, or {WHERE}")
    if not (key := _key(config, challenge)):
        hint = "run this as the sidecar's user, or give --operator-token-file or --cluster-secret-file"
        raise ConfigError(f"{where} needs a login, and this command has no token for it", hint)
    return f"{where}?ticket={ticket(key, challenge[NONCE])}"


def _key(config: Config, challenge: Mapping[str, str]) -> str:
    """Returns the key that was given, or else the sidecar's local token, or ""."""
    if NONCE in challenge and config.operator_token_file:
        return read_tokens(config.operator_token_file)[0]
    if secret := cluster_secret(config):
        return secret
    found = local_token.find(challenge, _host(config), config.control_port)
    return found.token if found else ""


def _host(config: Config) -> str:
    return LOOPBACK_FOR_WILDCARD.get(config.host, config.host).strip("[]")


def _signature_headers(
    config: Config, challenge: Mapping[str, str], method: str, path: str, body: bytes
) -> dict[str, str]:
    """Returns the headers that sign a request; none if there is no key."""
    if not ((key := _key(config, challenge)) and (nonce := challenge.get(NONCE))):
        return {}
    return {NONCE: nonce, PROOF: signature(key, nonce, method, path, body)}


def _exchange(
    config: Config, method: str, path: str, body: bytes, headers: Mapping[str, str]
) -> tuple[str, int, Mapping[str, str], Json]:
    """Sends one request and returns the URL, the status, the response's headers and its object."""
    import httpx  # noqa: PLC0415 - commands that only read a store import this module too

    if not config.control_port:
        raise ConfigError(
            "cannot contact the sidecar: the control port is off",
            "set --control-port to the running sidecar's control port",
        )
    host, encrypted = _host(config), _uses_tls(config)
    scheme = "https" if encrypted else "http"
    where = f"{scheme}://{authority(host, config.control_port)}{path}"
    timeout_s = TIMEOUT_S if method == "GET" else CHANGED_WITHIN_S + (config.drain_s if path == DRAIN else 0)
    sent = {"accept-encoding": "identity", **({"content-type": JSON} if body else {}), **headers}
    # Without TLS, skip loading the CA bundle. Proxy variables and .netrc must not apply.
    context = _context(config) if encrypted else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        url = httpx.URL(scheme=scheme, host=host, port=config.control_port, path=path)
        with (
            httpx.Client(timeout=timeout_s, trust_env=False, verify=context) as client,
            client.stream(method, url, content=body or None, headers=sent) as response,
        ):
            return where, response.status_code, response.headers, parse_json_object(b"".join(response.iter_raw()))
    except (httpx.HTTPError, httpx.InvalidURL) as error:
        cause = _os_error(error) or error
        reason = getattr(cause, "strerror", None) or str(cause) or type(cause).__name__
        if method != "GET" and not isinstance(error, httpx.ConnectError | httpx.InvalidURL):
            text = f"{where} did not answer: {reason}; it is not known whether the order was executed"
            hint = "check the current state before you repeat the order"
            raise ConfigError(text, hint if encrypted else f"{hint}; {_IF_TLS}") from None
        hint = WHERE if isinstance(cause, ConnectionRefusedError) else f"{WHERE}; {_IF_TLS}"
        raise ConfigError(f"no sidecar answers at {where}: {reason}", hint) from None


def _uses_tls(config: Config) -> bool:
    """Returns whether to use https. In a sidecar's own configuration, a CA alone is for calling others."""
    tls, own = config.tls, config.agent.url or config.gateway or config.peer_urls
    return tls.lists("control") and bool(tls.cert_file or (tls.ca_file and not own))


def _context(config: Config) -> ssl.SSLContext:
    """Returns the context for the control port, where the sidecar's own configuration is enough on its host."""
    tls = config.tls
    local = is_loopback(_host(config))
    files = TlsFiles(tls.cert_file, tls.key_file, tls.ca_file or (tls.cert_file if local else ""))
    # A certificate for the host's public name does not name loopback.
    context = blocking_client_context(files, check_name=not local)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def _os_error(error: BaseException | None) -> OSError | None:
    """Returns the operating system's error that httpx wrapped, if there is one."""
    while error is not None and not isinstance(error, OSError):
        error = error.__cause__ or error.__context__
    return error


def current_operator() -> str:
    """Returns the current user and host, which are recorded as the author of an order."""
    try:
        user = getpass.getuser()
    except (OSError, KeyError):  # a container's user may have no name
        user = f"user {os.getuid()}"
    return f"{user} at {platform.node()}"
