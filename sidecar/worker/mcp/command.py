"""The command line of ``dhp-mcp``. The SDK and the store are imported lazily, so ``--help`` needs neither."""

from __future__ import annotations

import argparse
import asyncio
import logging
import os
import socket
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from importlib.util import find_spec
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from sidecar import __version__
from sidecar.base.config.paths import argument, sqlite_url, store_location
from sidecar.base.config.secret_files import MAKE_ONE, SECRET_LEAST, is_token, read_tokens
from sidecar.base.errors import BadInput, ConfigError
from sidecar.base.util.command_line import CommandParser, Parser, ended, place, port
from sidecar.base.util.units import duration
from sidecar.worker.mcp import client_config

NAME: Final = "dhp-mcp"
HOST, PORT, IDLE_S = "127.0.0.1", 8477, 600.0
SKILL: Final = Path(__file__).parent / "dhp-durable-work" / "SKILL.md"
TOKEN_VARIABLE: Final = "DHP_MCP_TOKEN"  # noqa: S105 - its name

_ABOUT = """\
Serves durable handoffs as MCP tools: a model dispatches work, saves checkpoints, and a later conversation
continues from the last one. A connection keeps its work while it is open, and loses it when it closes."""

_EXAMPLES = """\
examples:
  dhp-mcp --root ~/.dhp                           for the client that starts it, on standard input and output
  dhp-mcp --root ~/.dhp --print-config            the settings for such a client
  dhp-mcp --store postgresql://db/agents --http   for any number of clients, at http://127.0.0.1:8477/mcp

exit codes: 0 the client has left or the server was stopped; 2 usage error; 3 the store cannot be opened"""


def main(argv: Sequence[str] | None = None) -> int:
    """Runs the command and returns the process's exit code."""
    return ended(NAME, lambda: run(build().parse_args(argv)))


def build() -> Parser:
    """Returns the argument parser."""
    parser = CommandParser(NAME, _ABOUT, _EXAMPLES)
    parser.add_argument("--version", action="version", version=f"{NAME} {__version__}")
    store = parser.add_mutually_exclusive_group().add_argument
    store("--root", dest="store", metavar="DIR", type=place, help="the store's directory, created if missing")
    store(
        "--store",
        metavar="URL",
        type=_store_url,
        help="a path, sqlite:///FILE, postgresql://… or a sidecar's https://HOST:PORT",
    )
    parser.add_argument(
        "--print-config", metavar="CLIENT", nargs="?", const="claude-desktop", type=str.lower,
        choices=client_config.CONFIG_LOCATIONS,
        help="print a client's settings and exit: %(choices)s (default: the first)",
    )  # fmt: skip
    parser.add_argument("--print-skill", action="store_true", help="print the skill file, SKILL.md, and exit")
    http = parser.add_argument_group("streamable HTTP").add_argument
    http("--http", action="store_true", help="serve HTTP instead of standard input and output")
    http("--host", default=HOST, help="the address to listen on; beyond loopback it needs a token (%(default)s)")
    http("--port", type=port, default=PORT, help="0 picks a free port (%(default)s)")
    http(
        "--token-file", metavar="FILE", type=argument,
        help=f"the bearer tokens to accept, one per line; or set {TOKEN_VARIABLE}",
    )  # fmt: skip
    http("--allowed-hosts", metavar="NAMES", default="", help="further names in the Host header, comma-separated")
    http(
        "--tls-cert-file",
        metavar="FILE",
        type=argument,
        default="",
        help="serve HTTPS with this PEM certificate chain",
    )
    http("--tls-key-file", metavar="FILE", type=argument, default="", help="its key, if that is in another file")
    http(
        "--idle-timeout", metavar="TIME", type=_idle_s, default=IDLE_S,
        help="a client without an event stream loses its work after this long without a call (10m)",
    )  # fmt: skip
    return parser


def run(args: argparse.Namespace) -> int:
    """Prints what was asked for, or serves.

    Raises:
        ConfigError, StoreError: the server cannot start.
    """
    if args.print_skill:
        sys.stdout.buffer.write(SKILL.read_bytes())
    elif args.print_config:
        _print_config(args)
    elif find_spec("mcp") is None:
        raise ConfigError("the MCP SDK is not installed: run pip install '.[mcp]' in the dhp-sidecar source tree")
    elif args.store is None:
        raise ConfigError("no store is given", "give --root DIR or --store URL")
    elif not args.http and (args.host, args.port, args.token_file) != (HOST, PORT, None):
        raise ConfigError("--host, --port and --token-file apply only to HTTP", "add --http")
    else:
        logging.basicConfig(format=f"{NAME}: %(message)s")  # on standard error: the protocol has standard output
        logging.getLogger(__package__).setLevel(logging.INFO)
        try:
            (_serve_http if args.http else _serve_stdio)(args)
        except BadInput as error:
            raise ConfigError(error.message, error.hint) from None
    return 0


def _print_config(args: argparse.Namespace) -> None:
    if args.http:
        host = socket.gethostname() if args.host in ("0.0.0.0", "::") else args.host.strip("[]")  # noqa: S104
        url = client_config.url_of(host, args.port, tls=bool(args.tls_cert_file))
        entry = client_config.http_entry(url, token=bool(args.token_file or os.environ.get(TOKEN_VARIABLE)))
    else:
        entry = client_config.stdio_entry(store_location(args.store or "~/.dhp", os.environ), os.environ)
    client, places = args.print_config, client_config.CONFIG_LOCATIONS
    sys.stdout.write(client_config.settings(client, entry) + "\n")
    sys.stderr.write(f"For {client}: {places[client]}.\nOther clients: --print-config {'|'.join(places)}\n")


def _serve_stdio(args: argparse.Namespace) -> None:
    from sidecar.worker.api.service import open_service  # noqa: PLC0415
    from sidecar.worker.mcp.server import serve_stdio  # noqa: PLC0415

    with closing(open_service(args.store)) as service:
        asyncio.run(serve_stdio(service))


def _serve_http(args: argparse.Namespace) -> None:
    from sidecar.base.net.server import bind  # noqa: PLC0415
    from sidecar.base.net.tls import TlsFiles, check_files  # noqa: PLC0415
    from sidecar.worker.api.service import open_service  # noqa: PLC0415

    tokens, tls = _tokens(args.token_file), TlsFiles(args.tls_cert_file, args.tls_key_file)
    if tls.key and not tls.cert:
        raise ConfigError("--tls-key-file needs --tls-cert-file")
    check_files(tls)
    with bind(args.host, args.port, NAME) as listener:
        if not tokens and not ip_address(listener.getsockname()[0]).is_loopback:
            message = f"--host {args.host} is open to other machines, and there is no token"
            raise ConfigError(message, f"give --token-file or set {TOKEN_VARIABLE}; {MAKE_ONE}")
        from sidecar.worker.mcp.http import serve_http  # noqa: PLC0415

        hosts = args.allowed_hosts.replace(",", " ").split()
        with closing(open_service(args.store)) as service:
            asyncio.run(
                serve_http(service, listener, tokens=tokens, hosts=hosts, tls=tls, idle_s=args.idle_timeout)
            )


def _tokens(file: str | None) -> list[str]:
    if file is not None:
        return read_tokens(file, "--token-file")
    token = os.environ.get(TOKEN_VARIABLE, "").strip()
    if token and not is_token(token):
        raise ConfigError(f"{TOKEN_VARIABLE} must have at least {SECRET_LEAST} ASCII characters", MAKE_ONE)
    return [token] if token else []


def _store_url(text: str) -> str:
    try:
        return text.strip() if "://" in text else sqlite_url(text, os.environ)
    except ValueError:  # the text is not quoted, because it may contain a password
        raise argparse.ArgumentTypeError("it is neither a path nor a URL") from None


def _idle_s(text: str) -> float:
    with suppress(ValueError):
        if 0 < (value := duration(text, "s")) < 1e9:
            return value
    raise argparse.ArgumentTypeError(f"{text!r} is not a duration above 0, such as 90s or 10m")


if __name__ == "__main__":
    sys.exit(main())
