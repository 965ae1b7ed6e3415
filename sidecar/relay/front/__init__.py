"""The A2A server that clients connect to in place of the agent.

JSON-RPC, HTTP+JSON and gRPC, in A2A 1.0 and 0.3, share one set of operations that call the runtime. The front also
serves the agent's card with rewritten addresses, and proxies all other requests to the agent.
"""

from sidecar.relay.front.app import Front
from sidecar.relay.front.ports import AgentSide
from sidecar.relay.front.settings import FrontSettings

__all__ = ["AgentSide", "Front", "FrontSettings"]
