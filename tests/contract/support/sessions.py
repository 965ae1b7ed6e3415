"""Looking at one session of a store."""

from __future__ import annotations

from sidecar.base.ports import Leases
from sidecar.base.records import SessionRow


async def session_row(sessions: Leases, session: str) -> SessionRow | None:
    return next((row for row in await sessions.list() if row.session == session), None)
