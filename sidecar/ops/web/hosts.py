"""The processes that use a store, with their leases and the number of tasks that each owns."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any, NamedTuple
from urllib.parse import urldefrag

from bridge.consensus.placement import MEMBERS
from bridge.lifecycle.summary import WORKING
from sidecar.base.ports import StoreInspector
from sidecar.ops.web.deps import ConsoleDeps

HOSTS_MAX = 500
_ENDED = {"released": "stopped", "newer_boot": "replaced"}


class Host(NamedTuple):
    """One session of a sidecar, a worker or a supervisor."""

    name: str
    session: str
    role: str
    group: str
    url: str
    age_ms: int
    lives: bool
    over: str
    ready: bool
    draining: bool

    @property
    def status(self) -> str:
        """The session's state in one or two words."""
        if not self.lives:
            return _ENDED.get(self.over, "dead") if self.over else "lease expired"
        if self.draining:
            return "draining"
        return "ready" if self.ready or not self.url else "no agent"


class Hosts:
    """Reads the sessions from the cluster, or else from the store."""

    def __init__(self, deps: ConsoleDeps, store: StoreInspector) -> None:
        self._cluster, self._store = deps.cluster, store
        self._lease_ms = deps.config.lease.ttl_ms + deps.config.lease.margin_ms

    async def dead_sessions(self) -> set[str]:
        """Returns the sessions known to have lost their lease. Workers register in the store even in a cluster."""
        known = self._cluster.dead_sessions() if self._cluster else ()
        return {*known, *(host.session for host in await self._of_store() if not host.lives)}

    async def page(self) -> dict[str, Any]:
        """Returns the values of the hosts page."""
        report: Mapping[str, Any] = await self._cluster.report() if self._cluster else {}
        hosts = [Host(*(each[name] for name in Host._fields)) for each in report.get("sessions", ())]
        hosts += await self._of_store()
        owned = Counter(
            (row.owner, row.state in WORKING)
            for row in await self._store.open_handoffs()
            if not row.released and row.task != MEMBERS
        )
        # Every command that opens a store leaves an ended session behind.
        shown = (each for each in hosts if each.lives or each.url or owned[each.session, True])
        hosts = sorted(shown, key=lambda each: (not each.url, each.name, not each.lives, each.session))
        return {"hosts": hosts[:HOSTS_MAX], "owned": owned, "report": report}

    async def _of_store(self) -> list[Host]:
        return [
            Host(
                row.name, row.session, row.role, row.group, urldefrag(row.url).url, row.age_ms, is_alive,
                row.evidence or "", row.ready, row.draining,
            )
            for row, is_alive in await self._store.overview().sessions(self._lease_ms)
        ]  # fmt: skip
