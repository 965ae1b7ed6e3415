"""Everything that can go wrong outside the rules, with stable codes.

    SidecarError
    ├── ConfigError            config               an option or key is unknown or does not fit
    ├── StoreError             store                the store could not do what was asked
    │   ├── StoreUnavailable   store_unavailable    busy, locked or gone for now; retry
    │   ├── StoreReadOnly      store_read_only      the file or its file system cannot be written
    │   ├── StoreFull          store_full           no space left
    │   ├── StoreCorrupt       store_corrupt        the file is not a database, or is damaged
    │   ├── SchemaNewer        store_schema_newer   written by a newer release
    │   ├── NetworkFilesystem  store_network_fs     locks cannot be trusted there
    │   └── PeerUnavailable    peer_unavailable     a peer does not answer; the outcome is unknown
    ├── Fenced                 fenced               another session owns the handoff
    ├── WorkError              work                 a worker's call was refused; nothing was changed
    │   ├── BadInput           bad_input            an argument that cannot be taken
    │   ├── UnknownHandoff     unknown_handoff      nobody has dispatched it here
    │   ├── Held               held                 somebody who lives is working on it
    │   ├── NotNow             not_now              it waits for a person, or was given elsewhere
    │   ├── Ended              ended                it has ended, with a result or without
    │   ├── CapabilityDenied   capability_denied    the dispatcher did not allow that
    │   ├── ApprovalDenied     approval_denied      somebody said no, or nobody anything
    │   ├── ResultRejected     result_rejected      the result breaks the contract
    │   └── BudgetExhausted    budget_exhausted     a cap or the deadline is passed; it is a dead letter
    ├── DeclaredLost           declared_lost        this store's voter was given up: it must not go on
    ├── OrderRefused           order_refused        an operator's word about a task cannot be carried out, and why
    │   └── MembersUnchanged   members_unchanged    the member list is as it was, and why
    ├── SecretUnreadable       secret_unreadable    what a client said in confidence was encrypted elsewhere
    ├── AgentError             agent                the agent could not be used (see ports.RunEnd for streams)
    │   ├── AgentUnavailable   agent_unavailable    it refuses connections
    │   ├── AgentRefuses       agent_refuses        it does not take the credentials
    │   ├── AgentBusy          agent_busy           it asks to be called again later
    │   ├── AgentTooLarge      agent_too_large      its answer is above the size limits
    │   ├── AgentLacksOperation agent_lacks_operation it does not implement the operation
    │   └── AgentTimeout       agent_timeout        it does not answer
    └── RpcError               (A2A's own codes)    what an A2A client is told

Libraries' exceptions are translated where they are met: nothing above an adapter sees one. ``hint`` says what
to do, ``retryable`` whether the same call may work later.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ClassVar, Self

if TYPE_CHECKING:
    from sidecar.responses import AgentResponse


class SidecarError(Exception):
    """Base of the tree.

    Args:
        message: what happened, to which task or file.
        hint: what to do about it.

    Attributes:
        response: the agent's HTTP failure behind the error, which a client should see as the agent sent it.
    """

    response: AgentResponse | None = None

    code: ClassVar[str] = "sidecar"
    retryable: ClassVar[bool] = False

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint

    def with_response(self, response: AgentResponse | None) -> Self:
        """Set ``response`` and return the error."""
        self.response = response
        return self

    def __str__(self) -> str:
        return f"{self.message} ({self.hint})" if self.hint else self.message


class ConfigError(SidecarError):
    """An option, environment variable or key is unknown or has a value that does not fit."""

    code = "config"


class StoreError(SidecarError):
    """The store could not do what was asked; nothing was half written."""

    code = "store"


class StoreUnavailable(StoreError):
    """Busy, locked or gone for now."""

    code = "store_unavailable"
    retryable = True


class StoreReadOnly(StoreError):
    """The file or its file system cannot be written."""

    code = "store_read_only"
    retryable = True


class StoreFull(StoreError):
    """No space is left on the store's file system."""

    code = "store_full"
    retryable = True


class StoreCorrupt(StoreError):
    """The file is not a database, or is damaged."""

    code = "store_corrupt"


class SchemaNewer(StoreError):
    """A newer release wrote this store."""

    code = "store_schema_newer"


class NetworkFilesystem(StoreError):
    """The store lies on a file system whose locks cannot be trusted."""

    code = "store_network_fs"


class PeerUnavailable(StoreError):
    """A peer does not answer, or its connection broke: whether it did what was asked is unknown."""

    code = "peer_unavailable"
    retryable = True


class Fenced(SidecarError):
    """Another session owns the handoff: this one's writes do not count any more."""

    code = "fenced"


class WorkError(SidecarError):
    """What a worker or a dispatcher asked for was refused; unless its class says otherwise nothing was changed."""

    code = "work"


class BadInput(WorkError):
    """An argument cannot be taken: of the wrong type, out of bounds, no JSON, no schema."""

    code = "bad_input"


class UnknownHandoff(WorkError):
    """This store has no such handoff: nobody has dispatched it here, or it was purged or erased."""

    code = "unknown_handoff"


class Held(WorkError):
    """Somebody who lives owns the handoff."""

    code = "held"
    retryable = True


class NotNow(WorkError):
    """The handoff waits: for an operator, for an answer, for an effect, or for its return from another store."""

    code = "not_now"


class Ended(WorkError):
    """The handoff has ended: nothing more is taken for it."""

    code = "ended"


class CapabilityDenied(WorkError):
    """What a worker wants to use is not among the capabilities that its handoff was dispatched with."""

    code = "capability_denied"


class ApprovalDenied(WorkError):
    """A worker asked before it did something, and was not allowed to."""

    code = "approval_denied"


class ResultRejected(WorkError):
    """The result does not satisfy the contract. It has used up an attempt.

    Args:
        message: what is wrong with it.
        hint: what can be done.
        final: no attempt is left: the handoff has failed.
    """

    code = "result_rejected"

    def __init__(self, message: str, hint: str = "", *, final: bool = False) -> None:
        super().__init__(message, hint)
        self.final = final


class BudgetExhausted(WorkError):
    """A cap or the deadline of the handoff is passed: it has failed and is kept whole, as a dead letter.

    Args:
        cap: which one: ``max_attempts``, ``max_steps``, ``max_spend_usd``, ``max_wallclock_s`` or ``deadline``.
        message: what happened.
        hint: what can be done.
    """

    code = "budget_exhausted"

    def __init__(self, cap: str, message: str, hint: str = "") -> None:
        super().__init__(message, hint)
        self.cap = cap


class DeclaredLost(SidecarError):
    """An operator has declared this store's voter lost, and its cluster has gone on without it."""

    code = "declared_lost"


class OrderRefused(SidecarError):
    """What an operator ordered of a task cannot be carried out; nothing was changed.

    Args:
        why: which of the reasons it is, a stable word for programs.
        message: what stands in the way.
        hint: what to do about it.
    """

    code = "order_refused"

    def __init__(self, why: str, message: str, hint: str = "") -> None:
        super().__init__(message, hint)
        self.why = why


class MembersUnchanged(OrderRefused):
    """What an operator wanted changed in the member list was not, and nothing of it will be."""

    code = "members_unchanged"


class SecretUnreadable(SidecarError):
    """What a client said in confidence was encrypted with a key that is not here."""

    code = "secret_unreadable"


class AgentError(SidecarError):
    """The agent could not be used."""

    code = "agent"


class AgentUnavailable(AgentError):
    """The agent refuses connections: it saw nothing of the request."""

    code = "agent_unavailable"
    retryable = True


class AgentRefuses(AgentError):
    """The agent, or what stands before it, does not take the credentials: HTTP status 401 or 403."""

    code = "agent_refuses"


class AgentBusy(AgentError):
    """The agent asks to be called again later: HTTP status 429 or 503."""

    code = "agent_busy"
    retryable = True

    @property
    def retry_after_s(self) -> float:
        """How long the agent asks to be left alone; 0 if it does not say."""
        return 0.0 if self.response is None else self.response.retry_after_s


class AgentTooLarge(AgentError):
    """The agent's answer is above the size limits; asking again does not help."""

    code = "agent_too_large"


class AgentLacksOperation(AgentError):
    """The agent does not implement the operation."""

    code = "agent_lacks_operation"


class AgentTimeout(AgentError):
    """The agent does not answer."""

    code = "agent_timeout"
    retryable = True


class RpcError(SidecarError):
    """What an A2A client is told.

    Args:
        number: the JSON-RPC error code.
        message: for people.
        data: the JSON-RPC ``data`` member, if any.
    """

    code = "rpc"

    def __init__(self, number: int, message: str, data: Any = None) -> None:
        super().__init__(message)
        self.number = number
        self.data = data
