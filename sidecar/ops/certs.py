"""The ``dhp-sidecar certs`` command, which makes a private CA and certificates for hosts and clients."""

from __future__ import annotations

import argparse
import shlex
import sys
from pathlib import Path

from sidecar.base.config import paths
from sidecar.base.errors import ConfigError
from sidecar.base.util.command_line import positive, utf8_text
from sidecar.ops.arguments import Actions, add_command

DAYS_MAX = 3650
_MORE = """\
examples:
  dhp-sidecar certs --dir certs a.example b.example,10.0.0.2    ca.pem, a.example.pem, b.example.pem and their keys
  dhp-sidecar certs --dir certs --client alice                  alice.pem and alice.key, signed by the same CA

The CA is made once and then reused. Running the command again renews the named certificates, and a running sidecar
picks them up. Copy ca.pem and its own two files to each host; ca.key is needed only by this command."""


def add_certs(commands: Actions) -> None:
    """Adds the ``certs`` command."""
    text = "make a private CA, and certificates for hosts and clients"
    parser = add_command(commands, "certs", text, _MORE)
    parser.add_argument(
        "hosts", metavar="HOST", nargs="*", type=utf8_text,
        help="a host's names and addresses, comma-separated; loopback is always included (default: localhost)",
    )  # fmt: skip
    parser.add_argument("--dir", type=utf8_text, default="certs", help="directory for the files (default: certs)")
    parser.add_argument(
        "--client",
        metavar="NAME",
        type=utf8_text,
        action="append",
        default=[],
        help="make a certificate for this client",
    )
    parser.add_argument("--days", metavar="N", type=positive, default=365, help="their lifetime (default: 365)")


def make_certs(args: argparse.Namespace) -> int:
    """Writes the certificates, and prints their paths and the flags that use them."""
    from sidecar.base.net.certs import write_files  # noqa: PLC0415 - cryptography: not for --help

    if args.days > DAYS_MAX:
        raise ConfigError(
            f"--days is {args.days}: a certificate cannot outlive its CA", f"give at most {DAYS_MAX}"
        )
    directory = Path(paths.argument(args.dir))
    hosts = args.hosts or ([] if args.client else ["localhost"])
    written = write_files(directory, hosts, args.client, args.days)
    lines = [f"wrote {path} and {path.with_suffix('.key')}" for path in written]
    if hosts:
        first = next(path for path in written if path.stem != "ca")
        files = {"cert": first, "key": first.with_suffix(".key"), "ca": directory / "ca.pem"}
        flags = " ".join(f"--tls-{name}-file {shlex.quote(str(path))}" for name, path in files.items())
        lines.append(f"run {first.stem} with: {flags}")
    sys.stdout.write("\n".join([*lines, ""]))
    return 0
