"""The command line's HTTP client for a running sidecar's control port.

It distinguishes an order that was refused from one whose outcome is unknown.
"""

from __future__ import annotations

import getpass
import os
import platform
import ssl
from collections.abc import Mapping
from typing import Any

import orjson

from sidecar.config import Config, cluster_secret
from sidecar.errors import ConfigError
from sidecar.ops.inspect import CommandOutput
from sidecar.ops.orders import JSON, PROOF, proof
from sidecar.ops.timeline import paint, visible

TIMEOUT_S = 5.0
CHANGED_WITHIN_S = 60.0
WHERE = "set the address with --host and --control-port; the environment and --config apply as they do for run"
_EVERYWHERE = {"0.0.0.0": "127.0.0.1", "::": "::1", "[::]": "::1"}  # noqa: S104 - used to connect, not to listen
_WIDEST, _RED = 2000, "31"

Report = dict[str, Any]


def send_order(config: Config, path: str, order: Mapping[str, Any]) -> tuple[int, Report]:
    """Sends an order in the current user's name and returns the HTTP status and the response object.

    Raises:
        ConfigError: no sidecar answers at the control port.
    """
    body = orjson.dumps({**order, "by": current_operator()})
    secret = cluster_secret(config).encode()
    headers = {"content-type": JSON, **({PROOF: proof(secret, path, body)} if secret else {})}
    _, status, payload = control_request(config.host, config.control_port, "POST", path, body, headers)
    return status, payload


def report_failed_order(screen: CommandOutput, status: int, said: Report) -> None:
    """Prints that an order was refused or that its outcome is unknown, with the hint if there is one."""
    code, detail = said.get("code", status), visible(str(said.get("detail", "")), _WIDEST)
    word = "UNKNOWN" if said.get("changed", False) is None else "NOT CHANGED"
    screen.line(f"{paint(word, _RED, on=screen.colour)}  {code}: {detail}")
    if said.get("hint"):
        screen.line(f"  {visible(str(said['hint']), _WIDEST)}")


def control_request(
    host: str, port: int, method: str, path: str, body: bytes = b"", headers: Mapping[str, str] | None = None
) -> tuple[str, int, Report]:
    """Sends a request to a control port and returns the URL, the HTTP status and the response object.

    Raises:
        ConfigError: the control port is disabled, or no sidecar answers there.
    """
    if not port:
        raise ConfigError(
            "cannot contact the sidecar: the control port is off",
            "set --control-port to the running sidecar's control port",
        )
    import httpx  # noqa: PLC0415 - commands that only read a store import this module too

    there = _EVERYWHERE.get(host, host).strip("[]")
    where = f"http://{there}:{port}{path}"
    timeout_s = TIMEOUT_S if method == "GET" else CHANGED_WITHIN_S
    sent = {"accept-encoding": "identity", **(headers or {})}
    # The port is plain HTTP, so skip loading the CA bundle. Proxy variables and .netrc must not apply.
    no_roots = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        url = httpx.URL(scheme="http", host=there, port=port, path=path)
        with (
            httpx.Client(timeout=timeout_s, trust_env=False, verify=no_roots) as client,
            client.stream(method, url, content=body or None, headers=sent) as response,
        ):
            return where, response.status_code, _read(b"".join(response.iter_raw()))
    except (httpx.HTTPError, httpx.InvalidURL) as error:
        cause = _os_error(error) or error
        why = getattr(cause, "strerror", None) or str(cause) or type(cause).__name__
        if method != "GET" and not isinstance(cause, ConnectionRefusedError | httpx.InvalidURL):
            text = f"{where} did not answer: {why}; it is not known whether the order was executed"
            raise ConfigError(text, "check the current state before you repeat the order") from None
        raise ConfigError(f"no sidecar answers at {where}: {why}", WHERE) from None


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


def _read(body: bytes) -> Report:
    try:
        payload = orjson.loads(body)
    except orjson.JSONDecodeError:
        return {}
    return payload if isinstance(payload, dict) else {}
