"""The settings with which a client would have connected alone, as the hook reports them.

A client with the hook opens each connection with ``CONNECT`` and a ``DHP-Connect`` header. The proxy connects to
the server at once, with the client's CAs and through the client's proxy. So a failure reaches the client while it
connects, as it does alone.

The header is unpadded base64url of JSON. The proxy answers:

- 200 with ``DHP-Connected``: the client speaks plain HTTP, and the proxy speaks TLS. For Node, ``DHP-Certificate``
  has the server's certificate. If a replay may answer, the proxy has not connected yet.
- 421: the server belongs to the client's own command, so the client connects directly.
- 428: the client sends its CAs as PEM to ``POST /.dhp/cas``, and asks again.
- 500: the sidecar itself has failed. The client raises an error, and nothing is journalled.
- 502: the client connects itself. If that fails too, it tells ``GET /.dhp/unreachable?url=``, which journals the
  failure, and raises its own error. Otherwise it asks once more, and then goes on unrecorded.
- 504: the client raises its connect timeout.
"""

from __future__ import annotations

import base64
from hashlib import sha256
from typing import Annotated, Literal, TypeVar
from urllib.parse import urlsplit

import msgspec

from sidecar.base.util.caches import BoundedDict
from sidecar.recorder.proxy.outbound.dialer import UserProxy
from sidecar.recorder.proxy.outbound.trust import Trust
from sidecar.recorder.proxy.routes import Refusal

CONNECT_HEADER = "dhp-connect"
CA_TEXTS_MAX = 256
CA_BYTES_MAX = 4 << 20

_Settings = TypeVar("_Settings")
_HeaderName = Annotated[str, msgspec.Meta(pattern=r"\A[!#-'*+.^-`|~0-9A-Za-z-]+\Z")]
_HeaderValue = Annotated[str, msgspec.Meta(pattern=r"\A[\t\x20-\x7e\x80-\xff]*\Z")]


class Tls(msgspec.Struct, frozen=True):
    """How the client verifies the server; see ``Trust``.

    Attributes:
        digests: those of PEM texts that the hook has uploaded.
    """

    verify: bool = True
    files: tuple[str, ...] = ()
    pem: str = ""
    digests: tuple[str, ...] = ()
    check_name: bool = True
    partial_chain: bool = False
    strict: bool = False
    common_name: bool = True
    system: bool = False
    minimum_version: Literal[0, 771, 772] = 0
    maximum_version: Literal[0, 771, 772] = 0
    ciphers: str = ""


class Proxy(msgspec.Struct, frozen=True):
    """The client's own proxy, and the headers that the client sends to it."""

    url: str
    headers: tuple[tuple[_HeaderName, _HeaderValue], ...] = ()

    def parsed(self) -> UserProxy:
        """Returns it for the dialer."""
        headers = tuple((name.encode(), value.strip().encode("latin-1")) for name, value in self.headers)
        return UserProxy(urlsplit(self.url), headers)


class Handshake(msgspec.Struct, frozen=True):
    """The value of ``DHP-Connect``.

    Attributes:
        tls: None for plain HTTP.
        run: the token of the run that connects, or "".
        a2a: the first request is one for an A2A agent.
        timeout: the seconds for which the client would wait for its connection.
        http2: the client would have spoken HTTP/2 to the server.
        addresses: those that the client's own resolver has given for the server.
    """

    tls: Tls | None = None
    proxy: Proxy | None = None
    run: str = ""
    a2a: bool = False
    timeout: Annotated[float, msgspec.Meta(ge=0)] | None = None
    http2: bool = False
    addresses: tuple[str, ...] = ()


class ChangedSettings(msgspec.Struct, frozen=True):
    """Follows the secret in the proxy's URL if the agent has changed a network variable of a program.

    Attributes:
        proxy: the URL that the program would have had in place of ours, or "" for none.
        no_proxy: its own value of ``NO_PROXY``.
        own_cas: the program trusts other CAs than ours.
    """

    proxy: str = ""
    no_proxy: str | None = None
    own_cas: bool = False


def connected(certificate: bytes) -> list[tuple[str, str]]:
    """Returns the headers that accept a handshake. A client may want to inspect the server's certificate."""
    shown = [("DHP-Certificate", base64.b64encode(certificate).decode())] if certificate else []
    return [("DHP-Connected", "1"), *shown]


def decode(value: str, kind: type[_Settings]) -> _Settings:
    """Parses unpadded base64url of JSON.

    Raises:
        Refusal: it is malformed. The text never repeats it, since it may hold a proxy's password.
    """
    try:
        return msgspec.json.decode(base64.urlsafe_b64decode(value + "=="), type=kind)
    except (ValueError, msgspec.MsgspecError):
        raise Refusal(400, "proxy_bad_request", "the client's connection settings are malformed") from None


class UploadedCas:
    """The CAs that hooks have sent as text. The agent's files may be in another container."""

    def __init__(self) -> None:
        self._texts = BoundedDict[str, bytes](CA_TEXTS_MAX)

    def add(self, text: bytes) -> None:
        """Stores a PEM text under its digest."""
        self._texts[sha256(text).hexdigest()] = text

    def trust_of(self, tls: Tls) -> Trust:
        """Returns a client's trust.

        Raises:
            Refusal: one of its texts has not been uploaded.
        """
        if any(each not in self._texts for each in tls.digests):
            raise Refusal(428, "proxy_cas_required", "send the client's CAs to /.dhp/cas, and connect again")
        texts = (*(self._texts[each] for each in tls.digests), *([tls.pem.encode()] if tls.pem else []))
        return Trust(
            tls.files, texts, verify=tls.verify, check_name=tls.check_name, partial_chain=tls.partial_chain,
            strict=tls.strict, common_name=tls.common_name, system=tls.system, minimum_version=tls.minimum_version,
            maximum_version=tls.maximum_version, ciphers=tls.ciphers,
        )  # fmt: skip
