"""The A2A client through which the sidecar calls its agent.

It finds the agent's card, picks a binding and version, and presents every agent to the runtime as
``ports.AgentLink``, in A2A 1.0 JSON. Decision 0003 explains why it uses aiohttp.

    link, group                 ``ports.AgentLink`` for a local agent, and for a gateway, which has none
    presence                    the agent's readiness and current card
    card, cardsearch            the configured address; finding, fetching and reading the card
    endpoint, survey, fallback  the binding, version and path on which the agent really answers
    binding                     the interface that each A2A binding implements
    overhttp, overgrpc          its implementations
    wording, wordings           encoding of requests and answers over HTTP, for 1.0 and 0.3
    run, poll, streaming        streamed runs, polled runs, and the fallback from one to the other
    sse, answers                parsing of streams and answers; classification of failures
    wire, headers, redirects    HTTP connections, header filtering, and the agent's other addresses
    gate, passthrough           proxying of requests that are not A2A
"""

from sidecar.agent.group import GroupLink, GroupView
from sidecar.agent.link import HttpAgentLink
from sidecar.agent.passthrough import Passed
from sidecar.agent.wire import AgentSettings

__all__ = ["AgentSettings", "GroupLink", "GroupView", "HttpAgentLink", "Passed"]
