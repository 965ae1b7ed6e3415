"""The sidecar's proxy as the environment describes it: its address, and the hosts that it records."""

from __future__ import annotations

import _socket
import posix
from binascii import b2a_base64

from . import variables
from .lazy import Any

TIMEOUT_S = 660
"""Longer than the sidecar waits for its store. A dead sidecar closes the connection."""
Socket = _socket.socket
"""Tests replace the class in the ``socket`` module."""
CHANNEL, _ADDRESS_BYTES_MAX = "/dhp-readings.sock", 100
_channels: dict[str, Channel] = {}
CERTIFICATE = rb"-----BEGIN [A-Z ]*CERTIFICATE-----[^-]+-----END [A-Z ]*CERTIFICATE-----"


def basic(userinfo: str) -> str:
    """Returns the value of an authorization header."""
    return "Basic " + b2a_base64(userinfo.encode(), newline=False).decode()


def encoded(value: Any) -> str:
    """Returns unpadded base64url of JSON."""
    import json

    text = b2a_base64(json.dumps(value, separators=(",", ":")).encode(), newline=False).decode()
    return text.rstrip("=").replace("+", "-").replace("/", "_")


def split_authority(text: str) -> tuple[str, int | None]:
    """Returns the host and the port of ``HOST[:PORT]``."""
    host, _, port = text.rpartition(":")
    if port.isdigit() and (":" not in host or host.endswith("]")):
        return host.strip("[]").lower(), int(port)
    return text.strip("[]").lower(), None


URL = variables.HOOK["DHP_PROXY"]
_userinfo, _, _authority = URL.partition("://")[2].rstrip("/").rpartition("@")
HOST, PORT = split_authority(_authority)[0], split_authority(_authority)[1] or 80
AUTHORIZATION = basic(_userinfo)
OFFLINE = bool(variables.HOOK["DHP_PROXY_OFFLINE"])
"""No call may leave, not even one that the proxy cannot carry."""
_EXCEPTED = [
    split_authority(item.strip()) for item in variables.HOOK["DHP_PROXY_EXCEPT"].split(",") if item.strip()
]


def is_at(host: str | None, port: int | None) -> bool:
    """Whether this is the proxy's own address."""
    return port == PORT and host in (HOST, "localhost")


def records(host: str, port: int) -> bool:
    """Whether calls to a server are to go through the proxy."""
    host = host.lower().strip("[]").rstrip(".")
    return not _covers(_EXCEPTED, host, port) and not is_at(host, port)


def _covers(items: list[tuple[str, int | None]], host: str, port: int) -> bool:
    return any(
        (host.endswith(name[1:]) if name.startswith("*") else host == name) and only in (None, port)
        for name, only in items
    )


def origin(scheme: str, host: str, port: int) -> str:
    """Returns the start of a URL, up to its path."""
    name = f"[{host}]" if ":" in host and not host.startswith("[") else host
    return f"{scheme}://{name}" + ("" if port == default_port(scheme) else f":{port}")


def default_port(scheme: str) -> int:
    """Returns the port of a URL that names none."""
    return 443 if scheme in ("https", "wss") else 80


def request(path: str, token: str = "", version: str = "1.0", body: bytes = b"") -> bytes:
    """Returns a request for one of the proxy's own paths."""
    method, length = ("POST", f"Content-Length: {len(body)}\r\n") if body else ("GET", "")
    return (
        f"{method} {path} HTTP/{version}\r\nHost: {HOST}:{PORT}\r\n{length}"
        f"DHP-Run: {token}\r\nProxy-Authorization: {AUTHORIZATION}\r\n\r\n"
    ).encode() + body


def fetch(path: str, token: str = "", body: bytes = b"") -> bytes:
    """Returns the body of the proxy's answer at one of its own paths. It blocks.

    Raises:
        OSError: the proxy has not answered.
    """
    connection, answer = Socket(), b""
    try:
        connection.settimeout(TIMEOUT_S)
        connection.connect((HOST, PORT))
        connection.sendall(request(path, token, body=body))
        while more := connection.recv(1 << 16):
            answer += more
    finally:
        connection.close()
    return answer.partition(b"\r\n\r\n")[2]


class Channel(Socket):
    """A connection that takes lines without an answer; see ``sidecar/recorder/proxy/channel.py``."""

    def __init__(self, path: str) -> None:
        super().__init__(_socket.AF_UNIX)
        self.setblocking(False)
        self.is_open = False
        try:
            directory = posix.open(path.removesuffix(CHANNEL), posix.O_RDONLY | getattr(posix, "O_PATH", 0))
        except OSError:
            return
        is_short = len(path.encode(errors="replace")) <= _ADDRESS_BYTES_MAX
        self.is_open = not self.connect_ex(path if is_short else f"/proc/self/fd/{directory}{CHANNEL}")
        posix.close(directory)

    def __del__(self) -> None:
        self.close()

    def append(self, line: bytes) -> bool:
        """Returns whether the sidecar has the whole line. One that is cut off does not spoil the next."""
        try:
            return self.send(b"\n%b\n" % line, getattr(_socket, "MSG_NOSIGNAL", 0)) == len(line) + 2
        except OSError as error:
            self.is_open = isinstance(error, BlockingIOError)
            return False


def channel(path: str) -> Channel:
    """Returns this process's channel, which is a new one if the last has been closed."""
    if path not in _channels or not _channels[path].is_open:
        _channels[path] = Channel(path)
    return _channels[path]


def notify(path: str, name: str, text: str, token: str = "", **more: str) -> bytes:
    """Sends named texts to one of the proxy's own paths, and returns the answer. It blocks.

    Raises:
        OSError: the proxy has not answered.
    """
    texts = {name: text, **more}.items()
    query = "&".join(f"{key}=%{each.encode(errors='replace').hex('%')}" for key, each in texts if each)
    return fetch(f"/.dhp/{path}?{query}", token)
