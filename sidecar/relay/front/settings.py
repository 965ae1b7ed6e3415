"""The front's settings."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Self

from bridge.a2a.cards.security import CardSecurity
from sidecar.base.config import Config
from sidecar.base.config.callers import AuthOptions, LimitOptions
from sidecar.base.net.server import ClientLimits
from sidecar.base.net.tls import TlsFiles
from sidecar.relay.front.auth.authenticator import Authenticator
from sidecar.relay.front.auth.gateways import GatewayTokens
from sidecar.relay.front.exposure import ExposureGuard
from sidecar.relay.front.signing import STRIPPED, SignaturePolicy

if TYPE_CHECKING:
    from sidecar.base.telemetry.spans import Tracing


@dataclass(frozen=True, slots=True)
class FrontSettings:
    """Limits and intervals of the client-facing side.

    Attributes:
        public_url: the URL at which clients reach this sidecar; all URLs in the card are below it.
        keep_alive_s: the silence after which a stream or blocking response sends a keep-alive. Stock clients time
            out after 5 s; about half of that allows for a lost packet, and less costs traffic.
        request_bytes_max: larger requests are refused unread.
        card_max_age_s: how long clients may cache the card.
        absent_s: how long a request for the extended card waits for an agent that is down.
        grpc_host, grpc_port: the gRPC listen address; port 0 disables gRPC.
        grpc_tls: the gRPC port's certificate and client CAs; None without TLS.
        public_grpc: the ``host:port`` that the card advertises to gRPC clients.
        signatures: the policy for the signatures of the agent's card.
        agent_url: the URL at which the sidecar reaches its agent; "" at a gateway.
        follows_host: no public URL was configured, so a card keeps the loopback name that its client used.
        auth, limits: the options that concern callers.
        authenticator: identifies callers; None if the sidecar does not.
        exposure: closes the front while the agent is not known to authenticate; None if that does not matter.
        check_requirement: raises ``RequirementUnmet`` while this process lacks a check of its group.
        lacks_card: returns whether ``look_for_card`` is to be called.
        look_for_card: looks for the agent's card with a request's path and headers.
        is_gateway: requests that are passed on go to another sidecar, and not to an agent.
        gateway_tokens: verifies the callers of requests that a gateway has proxied.
        tracing: creates the spans of requests; None if tracing is off.
        clients: the limits on connections and slow clients.
    """

    public_url: str
    keep_alive_s: float = 2.0
    request_bytes_max: int = 64 << 20
    card_max_age_s: int = 60
    absent_s: float = 4.0
    grpc_host: str = "127.0.0.1"
    grpc_port: int = 0
    grpc_tls: TlsFiles | None = None
    public_grpc: str = ""
    signatures: SignaturePolicy = STRIPPED
    agent_url: str = ""
    follows_host: bool = False
    auth: AuthOptions = field(default_factory=AuthOptions)
    limits: LimitOptions = field(default_factory=LimitOptions)
    authenticator: Authenticator | None = None
    gateway_tokens: GatewayTokens | None = None
    is_gateway: bool = False
    exposure: ExposureGuard | None = None
    check_requirement: Callable[[], Awaitable[None]] | None = None
    lacks_card: Callable[[], bool] = bool
    look_for_card: Callable[[str, dict[str, str]], Awaitable[None]] | None = None
    tracing: Tracing | None = None
    clients: ClientLimits = field(default_factory=ClientLimits)

    @property
    def security(self) -> CardSecurity | None:
        """The authentication that the served card declares; None to leave the agent's declaration."""
        return (
            CardSecurity(self.authenticator.scheme, self.auth.forward_credentials) if self.authenticator else None
        )

    @classmethod
    def from_config(
        cls,
        config: Config,
        signatures: SignaturePolicy,
        authenticator: Authenticator | None,
        gateway_tokens: GatewayTokens,
        *,
        follows_host: bool = False,
    ) -> Self:
        """Builds the settings from the sidecar's configuration."""
        return cls(
            public_url=config.public_url,
            keep_alive_s=config.front.keep_alive_s,
            request_bytes_max=config.front.request_bytes_max,
            absent_s=config.agent.absent_timeout_s,
            grpc_host=config.host,
            grpc_port=config.grpc_port,
            grpc_tls=config.tls_of("grpc"),
            public_grpc=config.grpc_address,
            signatures=signatures,
            agent_url=config.agent.url,
            follows_host=follows_host,
            auth=config.auth,
            limits=config.limits,
            authenticator=authenticator,
            gateway_tokens=gateway_tokens,
            is_gateway=config.gateway,
        )
