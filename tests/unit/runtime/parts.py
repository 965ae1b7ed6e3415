"""The runtime's real parts, wired to fake ports."""

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock, MagicMock

from sidecar.base.config import Config
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.lookups import ContextLookup
from sidecar.runtime.agent_state.runs import Runs
from sidecar.runtime.environment import Environment, HostClock
from sidecar.runtime.journals.bindings import BindingCache
from sidecar.runtime.journals.credentials import ClientCredentials
from sidecar.runtime.ownership.claim import Claimer
from sidecar.runtime.ownership.factory import OwnerFactory
from sidecar.runtime.ownership.registry import OwnerRegistry
from sidecar.runtime.requirements import GroupRequirement
from sidecar.runtime.scheduling.backlog import Backlog
from sidecar.runtime.scheduling.scheduler import RunScheduler
from sidecar.runtime.sessions import OwnLease, PeerDirectory


class Parts:
    """One sidecar's runtime. Ports that a test does not give are mocks; there are no other sidecars."""

    def __init__(self, store, *, session="mine", config=None, clock=None, hub=None):
        self.store, self.hub, self.sender = store, hub or MagicMock(), MagicMock()
        self.link, self.leases = MagicMock(endpoint="e", card=None), MagicMock(list=AsyncMock(return_value=[]))
        env = self.env = Environment(replace(config or Config(), name="n"), clock or HostClock(), MagicMock())
        lease = self.lease = OwnLease(env, session)
        peers = self.peers = PeerDirectory(env, lease, self.leases)
        agent = self.agent = LocalAgent(env, self.link)
        self.credentials = ClientCredentials(env, self.sender, self.link)
        self.claimer = Claimer(env, lease, agent, store)
        lookup = ContextLookup(env, agent, store, BindingCache(store), AsyncMock(return_value=[]))
        scheduler = RunScheduler()
        backlog = Backlog(env, lease, store, scheduler.slots, self.credentials, AsyncMock(), lambda: [b"key"])
        factory = OwnerFactory(
            env, lease, peers, agent, scheduler, store, self.hub, self.credentials, lookup, Runs(),
            MagicMock(), MagicMock(take=AsyncMock(return_value=False)), asyncio.Event(), backlog,
        )  # fmt: skip
        self.ownership = OwnerRegistry(
            env,
            lease,
            peers,
            self.link,
            store,
            self.hub,
            self.sender,
            self.claimer,
            factory,
            GroupRequirement(env.config, store, tuple, lambda: lease.group),
        )
