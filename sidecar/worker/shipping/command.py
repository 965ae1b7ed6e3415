"""The command line of ``dhp-transport LOGDIR``."""

from __future__ import annotations

import argparse
import logging
import signal
import sys
from collections.abc import Sequence
from typing import Final

from sidecar.base.errors import BadInput, ConfigError
from sidecar.base.util.command_line import CommandParser, Parser, ended, place, whole
from sidecar.worker.shipping.server import TransportServer
from sidecar.worker.shipping.settings import DEFAULT_PORT

NAME: Final = "dhp-transport"

_ABOUT = """\
Receives the handoffs that workers ship with NetShipper, and appends each to LOGDIR/<handoff id>.log. A line is
acknowledged when it is on disk. To continue a handoff on this host, call sidecar.worker.transport_ingest."""

_EXAMPLES = """\
environment:
  DHP_TRANSPORT_TOKEN            the secret that shippers must present; required unless --host is loopback
  DHP_TRANSPORT_MAX_LINE_BYTES   the longest envelope or checkpoint (default: 2MB)

examples:
  dhp-transport ./peer-logs
  DHP_TRANSPORT_TOKEN=… dhp-transport ./peer-logs --host 0.0.0.0 --tls-cert-file cert.pem --tls-key-file key.pem

exit codes: 0 it was stopped; 1 the directory or the address cannot be used; 2 usage error"""


def main(argv: Sequence[str] | None = None) -> int:
    """Runs the server and returns the process's exit code."""
    return ended(NAME, lambda: serve(build().parse_args(argv)))


def build() -> Parser:
    """Returns the argument parser."""
    parser = CommandParser(NAME, _ABOUT, _EXAMPLES)
    add = parser.add_argument
    add("logdir", metavar="LOGDIR", type=place, help="the directory of the logs, created if missing")
    add("--host", default="127.0.0.1", help="the address to listen on (default: %(default)s)")
    add("--port", type=whole, default=DEFAULT_PORT, help="0 picks a free one (default: %(default)s)")
    add("--tls-cert-file", metavar="PEM", default="", help="serve TLS with this certificate chain")
    add("--tls-key-file", metavar="PEM", default="", help="its private key, unless it is in the same file")
    add("--tls-client-ca-file", metavar="PEM", default="", help="require a client certificate from these CAs")
    add("-v", "--verbose", action="store_true", help="log each connection")
    return parser


def serve(args: argparse.Namespace) -> int:
    """Serves until SIGTERM or SIGINT arrives."""
    arguments = vars(args)
    level = logging.DEBUG if arguments.pop("verbose") else logging.INFO
    logging.basicConfig(level=level, format=f"%(asctime)s {NAME}: %(message)s")
    try:
        server = TransportServer(**arguments)
    except BadInput as error:
        raise ConfigError(error.message, error.hint) from None
    stopping = {signal.SIGTERM, signal.SIGINT}
    signal.pthread_sigmask(signal.SIG_BLOCK, stopping)  # before any thread starts, so that all inherit it
    with server.start_background():
        sys.stdout.write(f"{NAME}: listening on {server.host}:{server.port}, logs in {server.logdir}\n")
        sys.stdout.flush()
        signal.sigwait(stopping)
    return 0


if __name__ == "__main__":
    sys.exit(main())
