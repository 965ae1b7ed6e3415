"""Authentication of callers by the sidecar itself: one module for each ``auth.mode``.

An ``Authenticator`` turns a request into a principal (``bridge.principals``), and the runtime scopes every task by
that principal. The modes ``agent`` and ``none`` have no authenticator.
"""

from __future__ import annotations

from sidecar.base.config.callers import AuthOptions
from sidecar.relay.front.auth.authenticator import Authenticator
from sidecar.relay.front.auth.certificates import CertificateAuthenticator
from sidecar.relay.front.auth.proxies import ProxyAuthenticator
from sidecar.relay.front.auth.tokens import TokenAuthenticator


def authenticator_of(options: AuthOptions) -> Authenticator | None:
    """Returns the authenticator of the configured mode, if it has one.

    Raises:
        ConfigError: an option or a file of the mode is missing or invalid.
    """
    options.check()
    match options.mode:
        case "jwt":
            from sidecar.relay.front.auth.jwts import JwtAuthenticator  # noqa: PLC0415 - PyJWT takes 10 MB

            return JwtAuthenticator(options)
        case "token":
            return TokenAuthenticator(options.token_file)
        case "mtls":
            return CertificateAuthenticator()
        case "header":
            return ProxyAuthenticator(options.header, options.trusted_proxies)
        case _:
            return None
