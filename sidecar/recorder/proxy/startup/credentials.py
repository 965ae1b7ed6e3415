"""The proxy's secret, and the CA with which it reads HTTPS calls.

For an agent that the sidecar starts, both are new at every start and stay in memory. An attached agent outlives
its sidecar, so they are stored where only the sidecar reads them. Without a keeper they are stored too, since the
user has told the agent to trust that CA.
"""

from __future__ import annotations

import base64
import fcntl
import hmac
import os
import secrets
import shutil
import ssl
import tempfile
import weakref
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, date, datetime
from functools import lru_cache
from hashlib import sha256
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization

from sidecar.base.config.loading import record_directory
from sidecar.base.config.recording import RecordOptions
from sidecar.base.errors import ConfigError
from sidecar.base.net.certs import Authority
from sidecar.base.util.users import SIDECAR, User
from sidecar.recorder.proxy.messages import FUNCTION_TOKEN
from sidecar.recorder.proxy.startup.environment import Grant

CONTEXTS_MAX = 256
USER = "agent"
SERVER_USER = "server"
"""The user name of an MCP server over stdio. Its calls are part of a tool call that is recorded."""


class ProxyCredentials:
    """The secret and the CA of one proxy.

    Args:
        env: the environment, for the default directory.
        private: makes a secret and a CA for any host.
        user: the agent's.
        attach: the directory of ``--attach``. If given, the secret and the CA are stored for the next sidecar.

    Attributes:
        directory: holds the files.
        agent_directory: holds the agent's files of CAs, where the agent runs.
        secret: lets a client pass through to hosts that are not recorded.
        certificate: the CA's certificate in PEM; empty if there are only routes.

    Raises:
        ConfigError: the files cannot be read or created.
    """

    def __init__(
        self,
        record: RecordOptions,
        env: Mapping[str, str],
        *,
        private: bool = False,
        user: User = SIDECAR,
        attach: str = "",
    ) -> None:
        self.user = user
        self.directory = record_directory(record, env)
        self.secret = secrets.token_hex(16)
        self._authority = Authority.create(f"dhp-sidecar recording {secrets.token_hex(8)}") if private else None
        try:
            if attach:
                self._load_or_create(attach, None)
            elif private:
                self._claim_directory()
                if user.is_other:  # its hook adds files, but cannot replace the sidecar's
                    os.chown(self.directory, -1, user.gid)
                    self.directory.chmod(0o1770)
            else:
                names = sorted({each.name for each in record.recorded_hosts()})
                self._load_or_create(",".join(names), names)  # a CA is limited to its list of hosts
        except (OSError, UnicodeError, ConfigError) as error:
            if private or record.hosts:  # routes work without files, as in a read-only container
                raise ConfigError(
                    f"the recording proxy's files in {self.directory} cannot be used: {error}",
                    "delete damaged files, or set --record-directory to a directory that this user can write",
                ) from error
        self.certificate = self._authority.pair.cert if self._authority else b""
        self.agent_directory = self.directory
        self._cached_context = lru_cache(CONTEXTS_MAX)(self._new_context)

    def _claim_directory(self) -> None:
        """Makes a directory for this start's public certificates, and removes those of killed sidecars."""
        try:
            self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            with (self.directory / "lock").open("a") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                for each in self.directory.glob("start-*"):
                    with suppress(OSError):
                        _remove_unused(each)
                home, is_reachable = self.directory, self.user.can(self.directory, os.X_OK)
                self.directory = Path(tempfile.mkdtemp(prefix="start-", dir=home if is_reachable else None))
                if not is_reachable:
                    (home / self.directory.name).symlink_to(self.directory)
                weakref.finalize(self, os.close, _locked(self.directory))
        except OSError:  # only as a last resort, because systems delete old temporary files
            self.directory = Path(tempfile.mkdtemp(prefix="dhp-sidecar-"))
        weakref.finalize(self, shutil.rmtree, self.directory, ignore_errors=True)

    def _load_or_create(self, purpose: str, names: list[str] | None) -> None:
        """Reads or creates the files of a secret, and of a CA for some hosts, or with None for all."""
        digest = sha256(os.fsencode(purpose)).hexdigest()[:16]
        cert, key, secret = (self.directory / f"{digest}-{each}" for each in ("ca.pem", "ca.key", "secret"))
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with (self.directory / "lock").open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            secret.touch(mode=0o600)
            if not secret.read_text(encoding="ascii").strip():
                secret.write_text(self.secret, encoding="ascii")
            self.secret = secret.read_text(encoding="ascii").strip()
            if names != []:
                if not (cert.exists() and key.exists()):
                    Authority.create(f"dhp-sidecar recording {digest}", permitted=names or ()).pair.write(
                        cert, key
                    )
                self._authority = Authority.load(cert.read_bytes(), key.read_bytes())

    @property
    def userinfo(self) -> str:
        """``USER:PASSWORD`` for the proxy's URL."""
        return f"{USER}:{self.secret}"

    @property
    def grant(self) -> Grant:
        """The proxy's password and the CA's certificate, for the agent."""
        pem = self.certificate
        subject = x509.load_pem_x509_certificate(pem).subject.public_bytes() if pem else b""
        return Grant(self.userinfo, pem, subject, self.agent_directory, self.user)

    def user_of(self, proxy_authorization: str) -> tuple[str, str]:
        """Returns the user in a ``Proxy-Authorization`` header, and the settings that follow the secret.

        Both are "" unless the header holds the secret.
        """
        try:
            user, _, password = base64.b64decode(proxy_authorization.rpartition(" ")[2]).decode().partition(":")
        except ValueError:
            return "", ""
        secret, settings = password[: len(self.secret)], password[len(self.secret) :]
        is_known = (user in (USER, SERVER_USER) or FUNCTION_TOKEN.fullmatch(user)) and settings[:1] in ("", ".")
        is_valid = is_known and hmac.compare_digest(secret.encode(), self.secret.encode())
        return (user, settings[1:]) if is_valid else ("", "")

    def context(self, host: str, subject: str = "") -> ssl.SSLContext:
        """Returns a server's TLS context for ``host``, with the day's certificate or a new one for a subject."""
        today = datetime.now(UTC).date()
        return self._new_context(host, today, subject) if subject else self._cached_context(host, today)

    def _new_context(self, host: str, _day: date, subject: str = "dhp-sidecar recorded host") -> ssl.SSLContext:
        assert self._authority is not None
        pair = self._authority.issue(subject, [host])
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.set_alpn_protocols(["http/1.1"])
        # The ssl module reads keys only from files, so the key passes through one, encrypted.
        password = secrets.token_hex(32).encode()
        key = serialization.load_pem_private_key(pair.key, None).private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(password),
        )  # fmt: skip
        with tempfile.NamedTemporaryFile(dir=self.directory) as file:
            file.write(pair.cert + key)
            file.flush()
            context.load_cert_chain(file.name, password=password)
        return context


def _remove_unused(start: Path) -> None:
    """Removes a start's directory, or the link to one that is elsewhere. Raises ``OSError`` if it is in use."""
    place = start.readlink() if start.is_symlink() else start
    with suppress(FileNotFoundError):
        if place.lstat().st_uid == os.geteuid():  # otherwise another user has taken the free name
            os.close(_locked(place))
            shutil.rmtree(place)
    start.unlink(missing_ok=True)


def _locked(directory: Path) -> int:
    """Returns a descriptor that holds a directory's lock, or raises ``OSError``."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor
