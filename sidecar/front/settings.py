"""What an operator may choose about the front."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Self

from sidecar.config import Config
from sidecar.front.signatures import STRIPPED, Signatures


@dataclass(frozen=True, slots=True)
class FrontSettings:
    """Limits and intervals of the client-facing side.

    Attributes:
        public_url: where clients reach this sidecar; all URLs in the card stand below it.
        keep_alive_s: silence after which a stream or a waiting answer shows that it lives. Stock clients give up
            after 5 s: half of it leaves room for a lost packet; less costs traffic.
        request_bytes_max: larger requests are refused unread.
        card_max_age_s: how long clients may use a card without asking again.
        absent_s: how long a request for an extended card waits for an agent that is away.
        grpc_host, grpc_port: where gRPC clients are listened for; port 0 is off.
        public_grpc: ``host:port`` at which gRPC clients reach this sidecar, as the card says it.
        signatures: what becomes of those of the agent's card.
        agent_url: where the sidecar reaches its agent; "" at a gateway.
        follows_host: no public URL was configured, so a card keeps the loopback name that its client used.
    """

    public_url: str
    keep_alive_s: float = 2.0
    request_bytes_max: int = 64 << 20
    card_max_age_s: int = 60
    absent_s: float = 4.0
    grpc_host: str = "127.0.0.1"
    grpc_port: int = 0
    public_grpc: str = ""
    signatures: Signatures = STRIPPED
    agent_url: str = ""
    follows_host: bool = False

    @classmethod
    def of(cls, config: Config, signatures: Signatures, *, follows_host: bool = False) -> Self:
        """Those that the configuration says."""
        return cls(
            public_url=config.public_url,
            keep_alive_s=config.front.keep_alive_s,
            request_bytes_max=config.front.request_bytes_max,
            absent_s=config.agent.absent_timeout_s,
            grpc_host=config.host,
            grpc_port=config.grpc_port,
            public_grpc=config.grpc_address,
            signatures=signatures,
            agent_url=config.agent.url,
            follows_host=follows_host,
        )
