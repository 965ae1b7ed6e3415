"""Stands between an agent and an MCP server over stdio: ``python -I -S relay.py COMMAND...``.

The hook starts it in the server's place. It passes both sides' lines through the sidecar, which records the tool
calls (``sidecar/recorder/proxy/kinds/stdio.py``). Without a sidecar it passes them directly, except tool calls.
If the agent dies, it keeps the server until the sidecar says that no task needs it.

It uses only the standard library, so that it starts quickly.
"""

from __future__ import annotations

import json
import os
import queue
import signal
import socket
import stat
import subprocess
import sys
import threading
import time
from binascii import b2a_base64
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from hashlib import sha256
from typing import Any

SETTINGS = "DHP_STDIO_SETTINGS"
"""JSON from the hook: ``proxy``, the server's ``identity``, and variables to ``restore`` for the server."""
TAG = "dhp-sidecar/run"
"""The member of a request's ``_meta`` in which the hook puts the values of ``DHP-Run`` and ``DHP-Fresh``."""

RETRY_S = 0.2
CALL_WAIT_S = 600.0
"""A tool call waits this long for a sidecar that is down."""
LAST_ANSWERS_S = 30.0
ORPHAN_S = 600.0
"""Without its agent and a sidecar, a server that a task has used is kept this long."""
GRACE_S = 1.5
"""Below the 2 s after which clients escalate, since they may kill only this process."""
LISTINGS_MAX = 32
INTERNAL_ERROR = -32603


class Frame(bytes, Enum):
    """The kind of a frame between a relay and the sidecar. A frame is one line that begins with this byte."""

    CLIENT = b"c"  # a line to or from the client; the relay prefixes the run and its fresh values
    SERVER = b"s"  # a line to or from the server
    # From the relay:
    GREETING = b"i"  # the relay's state, sent when it connects
    NAME = b"n"  # the name that the server reports
    CLOSED_BY_AGENT = b"z"
    AGENT_GONE = b"g"
    SERVER_ENDED = b"q"
    # To the relay:
    TASKS = b"t"  # the tasks that have used the server
    END_SERVER = b"x"


class Relay:
    """One server, its client, and the connection to the sidecar."""

    def __init__(self, server: subprocess.Popen[bytes], proxy: str, name: str, identity: str) -> None:
        self._server, self._proxy = server, proxy
        self._about: dict[str, Any] = {"name": name, "identity": identity, "listings": [], "tasks": []}
        self._id, self._named = os.urandom(16).hex(), False
        self._sidecar: socket.socket | None = None
        self._sending, self._writing = threading.RLock(), threading.Lock()
        self._reachable = threading.Event()  # or it has refused this relay for good
        self._to_server: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self._unanswered: set[str] = set()  # the client's requests that went through the sidecar
        self._alone_since: float | None = None
        self._closed_by_agent = self._server_ended = False
        self._finished = threading.Event()

    def run(self) -> None:
        """Reads the client's lines, and then waits for the server's end."""
        signal.signal(signal.SIGUSR1, self._on_close)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, self._on_signal)
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])  # the threads leave it to this one
        for work in (self._read_server, self._write_server, self._keep_connected, self._copy_errors):
            _start(work)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGUSR1])
        with suppress(OSError):
            for line in sys.stdin.buffer:
                self._from_client(line)
        with self._sending:
            self._alone_since = time.monotonic()
            if not self._report_client_end() and not self._is_needed():
                self._to_server.put(None)
        threading.Event().wait()

    def _on_close(self, *_: object) -> None:
        """The hook sends this signal before the agent closes the server, which otherwise looks like its death."""
        self._closed_by_agent = True

    def _on_signal(self, number: int, _: object) -> None:
        self._server.send_signal(number)
        _start(lambda: self._end_server(signal.SIGKILL))

    def _is_needed(self) -> bool:
        if self._alone_since is None:
            return True
        in_time = time.monotonic() - self._alone_since < ORPHAN_S
        return bool(self._about["tasks"]) and in_time and not self._closed_by_agent

    # --- the client -------------------------------------------------------------------------------------------

    def _from_client(self, line: bytes) -> None:
        message, tag = _parsed(line), ["", ""]
        method, meta = message.get("method"), _member(_member(message, "params"), "_meta")
        if TAG in meta:
            tag = meta.pop(TAG)
            if not meta:
                del message["params"]["_meta"]
            if not message["params"]:
                del message["params"]
            line = _line(message)
        if method in ("tools/list", "tools/call"):
            self._named = True
        if method == "tools/call":
            self._reachable.wait(CALL_WAIT_S)
        with self._sending:
            is_request = method is not None and "id" in message
            if self._sidecar is not None:
                self._unanswered.update([json.dumps(message["id"])] if is_request else [])
                self._send(Frame.CLIENT, " ".join([*tag, ""]).encode() + line)
            elif method == "tools/call" and is_request and not self._reachable.is_set():
                self._refuse(message["id"], "the sidecar cannot be reached, so the call was not sent")
            else:
                self._to_server.put(line)
            if method == "tools/list":  # a sidecar that connects later must learn which tools only read
                self._about["listings"] = [*self._about["listings"], message][-LISTINGS_MAX:]

    def _to_client(self, line: bytes) -> None:
        with self._writing, suppress(OSError):
            _write(1, line)

    def _refuse(self, number: object, text: str) -> None:
        error = {"code": INTERNAL_ERROR, "message": f"dhp-sidecar: {text}"}
        self._to_client(_line({"jsonrpc": "2.0", "id": number, "error": error}))

    # --- the server -------------------------------------------------------------------------------------------

    def _read_server(self) -> None:
        assert self._server.stdout is not None
        for line in self._server.stdout:
            if not self._named and (name := _server_name(line)):
                self._about["name"], self._named = name, True
                self._send(Frame.NAME, _line(name))
            if not self._send(Frame.SERVER, line):
                self._to_client(line)
        self._server_ended = True
        if self._send(Frame.SERVER_ENDED):  # its last answers are still on their way
            self._finished.wait(LAST_ANSWERS_S)
        self._end_server(signal.SIGTERM, signal.SIGKILL)
        status = self._server.wait()
        os._exit(status if status >= 0 else 128 - status)

    def _write_server(self) -> None:
        assert self._server.stdin is not None
        with suppress(OSError), self._server.stdin as pipe:
            while (line := self._to_server.get()) is not None:
                pipe.write(line)
                pipe.flush()
        self._end_server(signal.SIGTERM, signal.SIGKILL)
        if self._alone_since is not None:  # this process is still here only if a child holds the server's output
            time.sleep(GRACE_S)
            os.killpg(0, signal.SIGKILL)

    def _end_server(self, *signals: int) -> None:
        """Sends each signal to the process group if the server has not ended by then."""
        for number in signals:
            with suppress(subprocess.TimeoutExpired):
                self._server.wait(GRACE_S)
                return
            os.killpg(0, number)

    def _copy_errors(self) -> None:
        while self._server.stderr is not None and (data := os.read(self._server.stderr.fileno(), 1 << 16)):
            with suppress(OSError):
                _write(2, data)

    # --- the sidecar ------------------------------------------------------------------------------------------

    def _send(self, kind: Frame, line: bytes = b"") -> bool:
        """Sends a frame, and returns whether there is a connection."""
        with self._sending:
            if self._sidecar is not None:
                with suppress(OSError):  # the reading thread notices it too
                    self._sidecar.sendall(kind + line.removesuffix(b"\n") + b"\n")
            return self._sidecar is not None

    def _report_client_end(self) -> bool:
        return self._send(Frame.CLOSED_BY_AGENT if self._closed_by_agent else Frame.AGENT_GONE)

    def _keep_connected(self) -> None:
        while not self._server_ended:
            try:
                self._converse()
            except PermissionError:
                _write(
                    2, b"dhp-sidecar: MCP over stdio is not protected: the sidecar has refused the connection\n"
                )
                self._reachable.set()
                return
            except OSError:
                pass
            self._reachable.clear()
            with self._sending:
                self._sidecar, lost, self._unanswered = None, self._unanswered, set()
            for number in lost:
                self._refuse(json.loads(number), "the sidecar went away before the answer was recorded")
            if not self._is_needed():
                self._to_server.put(None)
                break
            if not self._server_ended:
                time.sleep(RETRY_S)
        self._finished.set()

    def _converse(self) -> None:
        userinfo, _, authority = self._proxy.removeprefix("http://").rpartition("@")
        host, _, port = authority.partition(":")
        head = (
            f"GET /.dhp/stdio HTTP/1.1\r\nHost: {authority}\r\nMcp-Session-Id: {self._id}\r\n"
            f"Proxy-Authorization: Basic {b2a_base64(userinfo.encode(), newline=False).decode()}\r\n\r\n"
        )
        with socket.create_connection((host, int(port))) as sidecar, sidecar.makefile("rb") as frames:
            sidecar.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sidecar.sendall(head.encode())
            status = frames.readline()[9:12]
            if status != b"200":
                raise PermissionError if status in (b"403", b"404") else ConnectionError
            while frames.readline().strip():
                pass
            with self._sending:
                self._sidecar = sidecar
                self._send(Frame.GREETING, _line(self._about))
                if self._alone_since is not None:
                    self._report_client_end()
            self._reachable.set()
            while (frame := frames.readline()).endswith(b"\n"):
                self._from_sidecar(frame[:1], frame[1:])

    def _from_sidecar(self, kind: bytes, line: bytes) -> None:
        if kind == Frame.SERVER:
            self._to_server.put(line)
        elif kind == Frame.CLIENT:
            if "method" not in (message := _parsed(line)):
                self._unanswered.discard(json.dumps(message.get("id")))
            self._to_client(line)
        elif kind == Frame.TASKS:
            self._about["tasks"] = json.loads(line)
        elif kind == Frame.END_SERVER:
            self._to_server.put(None)


def _start(work: Callable[[], None]) -> None:
    threading.Thread(target=work, daemon=True).start()


def _write(descriptor: int, data: bytes) -> None:
    rest = memoryview(data)
    while rest:
        rest = rest[os.write(descriptor, rest) :]


def _line(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode() + b"\n"


def _parsed(line: bytes) -> dict[str, Any]:
    try:
        message = json.loads(line)
    except (ValueError, RecursionError):
        return {}
    return message if isinstance(message, dict) else {}


def _member(value: dict[str, Any], name: str) -> dict[str, Any]:
    return found if isinstance(found := value.get(name), dict) else {}


def _server_name(line: bytes) -> str:
    """Returns the name that a server gives itself in its answer to the handshake, or ""."""
    result = _member(_parsed(line), "result")
    about = _member(result, "serverInfo") or _member(
        _member(result, "_meta"), "io.modelcontextprotocol/serverInfo"
    )
    return str(about.get("name", ""))


def _unrecorded(text: str, proxy: str) -> str:
    """Returns a value whose addresses of the proxy pass calls on unrecorded: they are part of a tool call."""
    root = f"http://{proxy.rpartition('@')[2]}/"
    user = proxy.rpartition("@")[0]  # the program's own settings may follow the secret
    return text.replace(user, user.replace("//agent:", "//server:")).replace(root, f"{root}~direct/")


def main() -> None:
    """Starts the server, and relays until it has ended."""
    settings, command = json.loads(os.environ[SETTINGS]), sys.argv[1:]
    proxy, variables = settings["proxy"], {**os.environ, SETTINGS: None, "DHP_PROXY": None, **settings["restore"]}
    env = {name: _unrecorded(value, proxy) for name, value in variables.items() if value is not None}
    if os.getpgrp() != os.getpid():
        os.setsid()  # a signal to the agent's group must not reach the server
    mode = os.fstat(2).st_mode  # a pipe to the agent breaks when it dies, and the server must not notice
    errors = subprocess.PIPE if stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) else None
    os.set_blocking(0, True)
    os.set_blocking(1, True)
    server = subprocess.Popen(  # noqa: S603 - the agent's own command
        [_unrecorded(each, proxy) for each in command], env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
        stderr=errors,
    )  # fmt: skip
    identity = sha256(json.dumps(settings["identity"], sort_keys=True).encode()).hexdigest()
    Relay(server, proxy, os.path.basename(command[0]), identity).run()  # noqa: PTH119


if __name__ == "__main__":
    main()
