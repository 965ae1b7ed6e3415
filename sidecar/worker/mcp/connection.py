"""The claims of one MCP connection: their fences, and the heartbeats that keep them while the model thinks.

Fences are looked up by connection, never by worker id. An old connection therefore cannot write
with the fence of a new one that uses the same id.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from dataclasses import dataclass, field
from typing import Any, Final

from sidecar.base.errors import BadInput, Fenced, Held, NotNow, SidecarError, WorkError
from sidecar.worker import validation
from sidecar.worker.api.service import Service

log = logging.getLogger(__name__)

Json = dict[str, Any]

LEASE_S: Final = 6.0
"""How long a sidecar keeps the claims of a ``dhp-mcp`` process that was killed."""
HEARTBEAT_S: Final = 1.0
CLAIMS_MAX: Final = 256


@dataclass(eq=False)
class Claim:
    """One claim of a connection.

    Attributes:
        granted: the service's answer to the claim.
        stopped: set once the heartbeats have stopped. The claim is kept, so that the service can explain a late
            call.
        requests: the ids of the approval requests made under this claim.
        digest, repeats: the last activity that the worker reported, and how often in a row.
    """

    granted: Json
    stopped: threading.Event = field(default_factory=threading.Event)
    used_at: float = field(default_factory=time.monotonic)
    requests: set[str] = field(default_factory=set)
    digest: str = ""
    repeats: int = 0

    @property
    def handoff(self) -> str:
        """The handoff's id."""
        return str(self.granted["handoff"])


class Connection:
    """The claims of one client. Thread-safe; its methods block.

    Args:
        service: the worker service, which all connections share.
        shared_idle_s: given for the one connection that stands for all clients without a session. Their calls must
            present the fence, and a claim is released after this long without a call.
    """

    def __init__(self, service: Service, *, shared_idle_s: float | None = None) -> None:
        self.service = service
        self.shared = shared_idle_s is not None
        self._idle_s = shared_idle_s or math.inf
        self._claims: dict[str, Claim] = {}
        self._lock = threading.Lock()  # held during a claim, so that ``release_all`` cannot miss it
        self._closed = False

    def claim(self, handoff: str, worker_id: str) -> Json:
        """Claims a handoff and starts its heartbeats. Returns the service's answer.

        A worker that repeats its claim, because it missed the answer or forgot it, keeps its fence.
        """
        validation.name("worker_id", worker_id)
        with self._lock:
            if self._closed:
                raise NotNow("this connection is closed", "connect again")
            known = self._claims.get(handoff)
            if known is not None and not self.shared and self._is_held(known):
                return self._repeat_grant(known, worker_id)
            self._make_room()
            claim = Claim(self.service.call("claim", handoff=handoff, worker_id=worker_id, lease_s=LEASE_S))
            self._claims[handoff] = claim
            threading.Thread(target=self._keep, args=(claim,), name="dhp-mcp-heartbeat", daemon=True).start()
            return claim.granted

    def find(self, handoff: str, worker_id: str, fence: int | None) -> Claim:
        """Returns this connection's latest claim of a handoff.

        Raises:
            Fenced: it has none, or one with another worker id or fence.
            BadInput, UnknownHandoff: an argument is invalid.
        """
        validation.name("worker_id", worker_id)
        claim = self._claims.get(handoff)
        if claim is None:
            self.service.call("status", handoff=handoff)  # reports an invalid or unknown id
            raise Fenced(f"handoff {handoff[:12]}: this connection does not hold it", "call dhp_claim first")
        if self.shared and fence is None:
            raise BadInput("fence: a client without a session must present it", "pass the fence from dhp_claim")
        if worker_id != claim.granted["worker_id"] or fence not in (None, claim.granted["fence"]):
            message = f"handoff {handoff[:12]}: its claim has another worker_id or fence"
            raise Fenced(message, "use those of your claim, or call dhp_recover")
        claim.used_at = time.monotonic()
        return claim

    def call(self, claim: Claim, operation: str, **arguments: Any) -> Json:
        """Calls the service under a claim's fence."""
        return self.service.call(operation, handoff=claim.handoff, fence=claim.granted["fence"], **arguments)

    def holds(self, handoff: str) -> bool:
        """Returns whether this connection is keeping a claim of the handoff alive."""
        claim = self._claims.get(handoff)
        return claim is not None and not claim.stopped.is_set()

    def requested(self, handoff: str, request: str) -> bool:
        """Returns whether a pending approval request is this connection's own, under any worker id."""
        claim = self._claims.get(handoff)
        return claim is not None and (self.holds(handoff) or request in claim.requests)

    def release_all(self, reason: str, *, close: bool = False) -> None:
        """Releases every claim. With ``close``, later claims are refused."""
        with self._lock:
            self._closed |= close
            for claim in self._claims.values():
                self._release(claim, reason)

    def _repeat_grant(self, claim: Claim, worker_id: str) -> Json:
        handoff, owner = claim.handoff, claim.granted["worker_id"]
        if worker_id != owner:
            message = f"handoff {handoff[:12]}: this connection holds it as worker {owner!r}"
            raise Held(message, "continue with that worker_id")
        return {
            **claim.granted,
            "resume_from": self.service.call("last_checkpoint", handoff=handoff)["checkpoint"],
        }

    def _make_room(self) -> None:
        if len(self._claims) >= CLAIMS_MAX:
            oldest = next((handoff for handoff in self._claims if not self.holds(handoff)), None)
            if oldest is None:
                raise NotNow(f"this connection holds {CLAIMS_MAX} handoffs", "complete or release one first")
            del self._claims[oldest]

    def _keep(self, claim: Claim) -> None:
        while not claim.stopped.wait(HEARTBEAT_S):
            if time.monotonic() - claim.used_at > self._idle_s:
                self._release(claim, f"its MCP client made no call for {self._idle_s:g} s")
            try:
                self._is_held(claim)
            except SidecarError as error:
                if not claim.stopped.is_set():  # otherwise the store may have been closed since
                    log.warning("handoff %s: a heartbeat failed: %s", claim.handoff[:12], error)

    def _is_held(self, claim: Claim) -> bool:
        """Sends a heartbeat, and returns False if the claim is lost or over. Raises if the store fails."""
        try:
            if not claim.stopped.is_set():
                self.call(claim, "heartbeat")
        except (Fenced, WorkError):
            claim.stopped.set()
        return not claim.stopped.is_set()

    def _release(self, claim: Claim, reason: str) -> None:
        if not claim.stopped.is_set():
            claim.stopped.set()
            try:
                self.call(claim, "release", reason=reason)
            except SidecarError as error:  # without heartbeats, its lease runs out
                log.info("handoff %s was not released: %s", claim.handoff[:12], error)
