"""The A2A client through which the sidecar calls its agent.

It finds the agent's card, picks a binding and version, and presents every agent to the runtime as
``ports.AgentLink``, in A2A 1.0 JSON. Decision 0003 explains why it uses aiohttp.

    link, gateway               ``ports.AgentLink`` for a local agent, and for a gateway, which has none
    health                      the agent's readiness and current card
    address, card               the agent's addresses; finding and fetching its card
    endpoint                    the binding, version and path of the sidecar's own requests
    binding                     the interface that each A2A binding implements
    http_binding, grpc_binding  its implementations
    dialects                    encoding of requests and answers over HTTP, for 1.0 and 0.3
    stream, poll                streamed runs and polled runs
    sse, responses              parsing of streams and answers; classification of failures
    client, pool, headers       HTTP connections and header filtering
    passthrough, gate           proxying of requests that are not A2A; the front's view of the agent
"""

from sidecar.relay.agent.client import AgentSettings
from sidecar.relay.agent.gateway import GroupLink, GroupView
from sidecar.relay.agent.link import HttpAgentLink
from sidecar.relay.agent.passthrough import ProxiedResponse

__all__ = ["AgentSettings", "GroupLink", "GroupView", "HttpAgentLink", "ProxiedResponse"]
