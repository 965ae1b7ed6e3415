"""The options that concern callers: how they are authenticated, and how much each may use."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, field
from typing import Any, Literal

from bridge.a2a.auth.claims import SHARED_ISSUERS, names_client
from sidecar.base.config.options import option
from sidecar.base.errors import ConfigError

_REQUIRED_BY_MODE = {"jwt": ("issuer",), "token": ("token_file",), "header": ("trusted_proxies",)}
_OPTIONAL = {"jwt": ("audience", "jwks_url"), "header": ("header",)}
_HEADER_NAME = re.compile(r"(?!dhp[_-]|authorization\Z)[\w-]+", re.ASCII | re.IGNORECASE)

# The formatter is off to keep the table compact.
# fmt: off


@dataclass(frozen=True, slots=True)
class JwtOptions:
    """Options for the claims of JWTs."""

    require: str = option(
        "", "jwt: claims and their allowed values; every claim must match", flag="--auth-jwt-require",
        shape="claims", shown="none"
    )

    @property
    def claims(self) -> dict[str, Any]:
        """The required claims; see ``bridge.a2a.auth.claims``."""
        return dict(json.loads(self.require or "{}"))


@dataclass(frozen=True, slots=True)
class AuthOptions:
    """Options for authenticating callers."""

    mode: Literal["agent", "jwt", "token", "mtls", "header", "none"] = option(
        "agent",
        "how callers are authenticated: by the agent, a JWT, a key from a file, a client certificate, a proxy's "
        "header, or not at all", flag="--auth-mode"
    )
    issuer: str = option(
        "", "jwt: the accepted iss claim, exactly as in the tokens; several are separated by commas",
        flag="--auth-issuer", shape="list", shown="none"
    )
    audience: str = option(
        "", "jwt: the accepted aud claim; several are separated by commas", flag="--auth-audience", shape="list",
        shown="none"
    )
    jwks_url: str = option(
        "", "jwt: URL or file of the issuer's public keys (JWKS); one for each issuer, in the same order",
        flag="--auth-jwks-url", shape="list", shown="from the issuer's OpenID configuration"
    )
    algorithms: str = option(
        "RS256,ES256", "jwt: the accepted signature algorithms, separated by commas", flag="--auth-algorithms",
        shape="list"
    )
    jwks_refresh_s: float = option(
        300, "jwt: interval between fetches of the issuer's keys; an unknown key id causes a fetch too", unit="s",
        at_least=0.1, less="more requests to the issuer", more="a withdrawn key works for longer"
    )
    token_file: str = option(
        "", "token: file of hashed keys, written by dhp-sidecar token and reloaded when it changes",
        flag="--auth-token-file", shown="none"
    )
    header: str = option(
        "X-Forwarded-User", "header: the request header in which a proxy names the caller", flag="--auth-header"
    )
    trusted_proxies: str = option(
        "", "header: addresses and networks (10.1.0.0/16) of the proxies that may set it, separated by commas",
        flag="--auth-trusted-proxies", shape="list", shown="none"
    )
    forward_credentials: bool = option(
        False,
        "jwt, token, mtls, header: pass the caller's Authorization header on to the agent, which otherwise gets "
        "that of --agent-authorization-file", flag="--auth-forward-credentials"
    )
    revision: int = option(
        0, "a number above the group's replaces its stored requirement with this process's auth options",
        flag="--auth-revision", at_least=0, less="the stored requirement can only be tightened",
        more="this process may loosen or change it, once"
    )
    jwt: JwtOptions = field(default_factory=JwtOptions)

    @property
    def open_issuers(self) -> list[str]:
        """The issuers whose tokens any stranger can get, while no claim is required."""
        is_open = self.mode == "jwt" and not self.jwt.require
        return [each for each in self.issuer.split(",") if is_open and each in SHARED_ISSUERS]

    @property
    def by_sidecar(self) -> bool:
        """Whether the sidecar itself authenticates callers. Otherwise every caller's principal is anonymous."""
        return self.mode not in ("agent", "none")

    def key_sources(self) -> dict[str, str]:
        """Returns the URL or file of each issuer's keys; "" where the issuer's OpenID configuration names it.

        Raises:
            ConfigError: the lists differ in length.
        """
        issuers = self.issuer.split(",")
        sources = self.jwks_url.split(",") if self.jwks_url else [""] * len(issuers)
        if len(sources) != len(issuers):
            text = f"auth.issuer lists {len(issuers)} and auth.jwks_url lists {len(sources)}"
            raise ConfigError(text, "give one URL or file for each issuer, in the same order")
        return dict(zip(issuers, sources, strict=True))

    def check(self) -> None:
        """Checks that the mode has its options, and that no other mode's options are silently ignored.

        Raises:
            ConfigError: it does not, or they are.
        """
        if not _HEADER_NAME.fullmatch(self.header):
            raise ConfigError(f"auth.header is {self.header!r}", "give a name such as X-Forwarded-User")
        if self.jwt.require and self.mode != "jwt":
            text = f"auth.jwt.require has no effect, because auth.mode is {self.mode}"
            raise ConfigError(text, "give --auth-mode jwt, or remove it")
        if self.mode == "jwt" and self.issuer and not (self.audience or names_client(self.jwt.claims)):
            hint = "give --auth-audience; for tokens without aud, put client_id or azp into auth.jwt.require"
            raise ConfigError("auth.mode is jwt, but auth.audience is not set", hint)
        defaults = AuthOptions()
        for mode, needed in _REQUIRED_BY_MODE.items():
            for name in (*needed, *_OPTIONAL.get(mode, ())):
                flag = f"--auth-{name.replace('_', '-')}"
                if mode == self.mode and name in needed and not getattr(self, name):
                    raise ConfigError(f"auth.mode is {mode}, but auth.{name} is not set", f"give {flag}")
                if not self.by_sidecar and getattr(self, name) != getattr(defaults, name):
                    text = f"auth.{name} has no effect, because auth.mode is {self.mode}"
                    raise ConfigError(text, f"give --auth-mode {mode}, or remove {flag}")


@dataclass(frozen=True, slots=True)
class LimitOptions:
    """The limits on each caller, as counted by each sidecar or gateway."""

    requests_per_s: float = option(
        30_000, "requests per second of one caller, and the largest burst; 0 is no limit", unit="requests",
        less="busy clients get status 429", more="one caller can take all of the sidecar's time"
    )
    running_tasks: int = option(
        20_000, "tasks of one caller that run at once, not counting those that wait for input; 0 is no limit",
        unit="tasks", less="batches of tasks get status 429", more="one caller can keep the agents busy"
    )
    open_streams: int = option(
        20_000, "streams that one caller has open at once; 0 is no limit", unit="streams",
        less="clients that follow many tasks get status 429", more="one caller can take all connections"
    )


# fmt: on
