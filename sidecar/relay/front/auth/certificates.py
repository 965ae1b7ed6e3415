"""The mode ``mtls``: the caller is named by the client certificate that the TLS handshake has verified."""

from __future__ import annotations

import time
from functools import lru_cache

from bridge.a2a.cards import security
from bridge.principals import principal
from sidecar.base.net.tls import client_certificate
from sidecar.relay.front.asgi import Scope
from sidecar.relay.front.auth.authenticator import REALM, Authenticator
from sidecar.relay.front.errors import unauthenticated

CACHED_MAX = 4096

_CHALLENGE = f"Certificate {REALM}"


class CertificateAuthenticator(Authenticator):
    """Identifies a caller by its certificate's issuer and name, which stay the same when it is renewed."""

    scheme = security.client_certificate()

    async def principal(self, scope: Scope) -> str:  # noqa: D102 - see the base class
        if (pem := client_certificate(scope)) is None:
            raise unauthenticated("connect with a client certificate", _CHALLENGE)
        found, expires_at = _identity(pem)
        if found is None:
            raise unauthenticated("the client certificate has no usable name", _CHALLENGE)
        if time.time() > expires_at:  # a connection, or a resumed TLS session, can outlast its certificate
            raise unauthenticated("the client certificate has expired", _CHALLENGE)
        return found


@lru_cache(maxsize=CACHED_MAX)
def _identity(pem: str) -> tuple[str | None, float]:
    """Returns a certificate's principal, if it has one, and its expiry in Unix seconds."""
    from cryptography import x509  # noqa: PLC0415 - loaded lazily, to save 8 MB

    try:
        certificate = x509.load_pem_x509_certificate(pem.encode())
        names = [each.value for each in certificate.extensions]
        subject, issuer = certificate.subject, certificate.issuer.rfc4514_string()
    except (ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
        return None, 0.0

    def alternative(kind: type[x509.GeneralName]) -> list[str]:
        lists = (each for each in names if isinstance(each, x509.SubjectAlternativeName))
        return sorted(str(name.value) for each in lists for name in each if isinstance(name, kind))

    # A URI comes first: all SPIFFE workloads share one subject. A subject without a common name, such as O=Acme,
    # need not tell callers apart either.
    candidates = [
        *(f"URI:{each}" for each in alternative(x509.UniformResourceIdentifier)),
        *([subject.rfc4514_string()] if subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME) else []),
        *(f"DNS:{each}" for each in alternative(x509.DNSName)),
        *(f"email:{each}" for each in alternative(x509.RFC822Name)),
        "",
    ]
    return principal("mtls", candidates[0], issuer), certificate.not_valid_after_utc.timestamp()
