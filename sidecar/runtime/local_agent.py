"""The agent beside this sidecar: its connection, its address, and what the sidecar has learned about it."""

from __future__ import annotations

import asyncio
from urllib.parse import urlsplit

from sidecar.config.options import is_loopback
from sidecar.ports import AgentLink
from sidecar.runtime.activity import AgentActivity
from sidecar.runtime.environment import Environment
from sidecar.util.caches import BoundedDict
from sidecar.util.host import network_id

REFUSED_RUNS_MAX = 10_000


class LocalAgent:
    """The agent that runs this sidecar's tasks.

    Attributes:
        activity: the signs that it is at work.
        keeps_tasks: it knew its last task when that ended; None until it has been asked.
        stores_results: see ``bridge.run.state.Facts``.
        listener_search: lets one task at a time search the host's processes for the proof that it stores none.
        protected_until: the monotonic time until which it counts as refusing anonymous callers.
        refused_runs: the tokens of its runs that the proxy has refused a call for want of an owner. Such a run may
            fail for that reason alone, so it is run again instead of being reattached to.
    """

    def __init__(self, env: Environment, link: AgentLink) -> None:
        self._env, self.link = env, link
        self.activity = AgentActivity(env.clock.monotonic)
        self.keeps_tasks: bool | None = None
        self.stores_results: bool | None = None
        self.listener_search = asyncio.Lock()
        self.protected_until = 0.0
        self.refused_runs = BoundedDict[str, None](REFUSED_RUNS_MAX)

    @property
    def endpoint(self) -> str:
        """The agent's address as recorded in journals. Sidecars with the same endpoint can reach the same run.

        The same loopback address means a different agent on each host, so it is qualified. The sidecars that share
        a SQLite file are on one host and need no qualifier.
        """
        config, endpoint = self._env.config, self.link.endpoint
        one_host = not (config.peer_urls or config.store.remote)
        return endpoint if one_host else qualified_agent_address(endpoint, self._env.clock.boot)


def qualified_agent_address(endpoint: str, boot: str) -> str:
    """Returns the endpoint, with the boot id and network namespace appended if it is a loopback address.

    Args:
        endpoint: the agent's base URL, or "" if there is no agent.
        boot: the host's boot id.
    """
    if not is_loopback(urlsplit(endpoint).hostname or ""):
        return endpoint
    return f"{endpoint}#{boot}/{network_id()}"
