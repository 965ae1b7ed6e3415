"""The released names of ``bridge.calls.playback``. The project itself uses the other modules of this package."""

from __future__ import annotations

from bridge.calls.content.answers import operator_answer
from bridge.calls.identity.keys import Call
from bridge.calls.identity.local_output import LocalOutput
from bridge.calls.services.apis import Api
from bridge.calls.stored.ledger import is_server_failure
from bridge.steps.history import NEAREST_OF, History, OldSession, generated_key
from bridge.steps.kinds import http, mcp, model
from bridge.steps.model import Delivery, Outcome
from bridge.steps.records import Recording

__all__ = [
    "NEAREST_OF", "Delivery", "OldSession", "Outcome", "Playback", "Recording", "generated_key",
    "is_server_failure", "operator_answer", "outcome_of",
]  # fmt: skip


class Playback(History):
    """A ``History`` that also matches model calls whose local output varies."""

    def __init__(self, run: int) -> None:
        super().__init__(run)
        self.local_output = LocalOutput()
        self.last_uses: dict[str, int] | None = None

    def differing_locally(self, call: Call) -> tuple[list[Recording], list[str]]:
        """See ``kinds.model.differing_locally``."""
        return model.differing_locally(self, self.local_output, call)


def outcome_of(api: Api, status: int, *, key_may_be_in_use: bool = False) -> Outcome:
    """See ``kinds.KindRules.outcome``."""
    outcome = mcp.outcome if api is Api.MCP_CALL else http.outcome
    return outcome(status, key_may_be_in_use=key_may_be_in_use)
