"""The sidecar's exceptions, with their stable codes. The rules' own exceptions are in ``bridge.errors``.

    SidecarError
    ├── ConfigError            config               an option or key is unknown or invalid
    │   └── ExportHasSecrets   export_has_secrets   a task has secrets; redact or include them
    ├── RequirementUnmet       requirement_unmet    the process lacks a check that its group requires
    ├── StoreError             store                a store operation failed
    │   ├── StoreUnavailable   store_unavailable    temporarily busy, locked or missing; retry
    │   ├── StoreReadOnly      store_read_only      the file or its file system cannot be written
    │   ├── StoreFull          store_full           no space left
    │   ├── StoreCorrupt       store_corrupt        the file is not a database, or is damaged
    │   ├── StoreRewound       store_rewound        a failover has lost acknowledged commits
    │   ├── ErasurePending     erasure_pending      a task is deleted, but a reader keeps its bytes in the files
    │   ├── SchemaNewer        store_schema_newer   written by a newer release
    │   ├── StoreKeyMissing    store_key_missing    its content is encrypted with another key
    │   ├── NetworkFilesystem  store_network_fs     the file system's locks are unreliable
    │   └── PeerUnavailable    peer_unavailable     a peer does not respond; the outcome is unknown
    │       └── PeerFull       peer_full            its store has no room for the request
    ├── OwnershipError         ownership            a base of ``Fenced`` and ``Held``
    │   └── Fenced             fenced               another session owns the handoff
    ├── ValidationError        validation           a base of ``BadInput``, ``UnknownHandoff``, ``ResultRejected``
    ├── StateError             state                a base of ``Held``, ``NotNow`` and ``Ended``
    ├── WorkError              work                 a worker's call was refused; nothing was changed
    │   ├── BadInput           bad_input            an argument is invalid
    │   │   └── TamperError    tampered             a shipped envelope or journal was changed
    │   ├── UnknownHandoff     unknown_handoff      this store has no such handoff
    │   ├── Held               held                 a live session owns the handoff
    │   ├── NotNow             not_now              it waits for a person, or was moved to another store
    │   ├── Ended              ended                it has ended, with or without a result
    │   ├── CapabilityDenied   capability_denied    the dispatcher did not grant the capability
    │   ├── ApprovalRequired   approval_required    an approval was requested; wait for its answer
    │   ├── ApprovalDenied     approval_denied      approval was refused, or never given
    │   ├── ResultRejected     result_rejected      the result violates the contract
    │   └── BudgetExhausted    budget_exhausted     a cap or the deadline was exceeded; it is a dead letter
    ├── TransportError         transport            shipping to another host failed, or its log cannot be used
    ├── DeclaredLost           declared_lost        this store's voter was declared lost and must stop
    ├── OrderRefused           order_refused        an operator's order for a task cannot be carried out
    │   └── MembersUnchanged   members_unchanged    a change of the member list was refused
    ├── SecretUnreadable       secret_unreadable    a client's secret was encrypted with another key
    ├── Overloaded             overloaded           the memory budget has no room; retry
    ├── WorkspaceError         workspace            the agent's files cannot be saved or restored
    │   └── WorkspaceTooLarge  workspace_too_large  the agent's files exceed a size limit
    ├── FilesInDoubt           files_in_doubt       a run must not go on with the files as they are
    ├── AgentExited            agent_exited         the command of ``run --`` cannot start the agent
    ├── AgentError             agent                a call to the agent failed
    │   ├── AgentUnavailable   agent_unavailable    it refuses connections
    │   ├── AgentRefuses       agent_refuses        it rejects the credentials
    │   ├── AgentBusy          agent_busy           it asks for a retry later
    │   ├── AgentTooLarge      agent_too_large      its response exceeds the size limits
    │   ├── AgentLacksOperation agent_lacks_operation it does not implement the operation
    │   ├── AgentRejects       agent_rejects        it finds the request invalid, or its answer is not A2A
    │   └── AgentTimeout       agent_timeout        it does not respond
    └── RpcError               (A2A's own codes)    an error for an A2A client

Adapters translate library exceptions into these, so no code above an adapter sees one. ``hint`` suggests a fix,
and ``retryable`` says whether the same call may succeed later.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ClassVar, Self

if TYPE_CHECKING:
    from sidecar.base.responses import AgentResponse


class SidecarError(Exception):
    """The base class of all sidecar errors.

    Args:
        message: what failed, and on which task or file.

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
        """Sets ``response`` and returns the error."""
        self.response = response
        return self

    def __str__(self) -> str:
        return f"{self.message} ({self.hint})" if self.hint else self.message


class ConfigError(SidecarError):
    """An option, environment variable or key is unknown or has an invalid value."""

    code = "config"


class ExportHasSecrets(ConfigError):
    """A task has secrets, and ``export`` was told neither to redact nor to include them."""

    code = "export_has_secrets"


class RequirementUnmet(SidecarError):
    """This process lacks a check that its group requires, so it serves no callers. Another one may."""

    code = "requirement_unmet"
    retryable = True


class StoreError(SidecarError):
    """A store operation failed. It left no partial write."""

    code = "store"


class StoreUnavailable(StoreError):
    """The store is temporarily busy, locked or missing."""

    code = "store_unavailable"
    retryable = True


class StoreReadOnly(StoreError):
    """The store's file or its file system cannot be written."""

    code = "store_read_only"
    retryable = True


class StoreFull(StoreError):
    """No space is left on the store's file system."""

    code = "store_full"
    retryable = True


class StoreCorrupt(StoreError):
    """The store's file is not a database, or is damaged."""

    code = "store_corrupt"


class StoreRewound(StoreError):
    """The database has lost commits that it had acknowledged."""

    code = "store_rewound"


class ErasurePending(StoreError):
    """A task's content is deleted from the database, but is still in its files."""

    code = "erasure_pending"
    retryable = True


class SchemaNewer(StoreError):
    """A newer release wrote this store."""

    code = "store_schema_newer"


class StoreKeyMissing(StoreError):
    """The store's content is encrypted with a key that this process does not have."""

    code = "store_key_missing"


class NetworkFilesystem(StoreError):
    """The store is on a file system whose locks are unreliable."""

    code = "store_network_fs"


class PeerUnavailable(StoreError):
    """A peer does not respond, or its connection broke. The outcome of the request is unknown."""

    code = "peer_unavailable"
    retryable = True


class PeerFull(PeerUnavailable):
    """A peer's store has no room for the request."""

    code = "peer_full"


class OwnershipError(SidecarError):
    """dhp-protocol's name for any loss of a handoff to another worker. Only subclasses are raised."""

    code = "ownership"


class ValidationError(SidecarError):
    """dhp-protocol's name for any invalid argument. Only subclasses are raised."""

    code = "validation"


class StateError(SidecarError):
    """dhp-protocol's name for any call that the handoff's state does not allow. Only subclasses are raised."""

    code = "state"


class Fenced(OwnershipError):
    """Another session owns the handoff, so this session's writes are refused."""

    code = "fenced"


class WorkError(SidecarError):
    """A worker's or dispatcher's call was refused. Nothing was changed, unless the subclass says otherwise."""

    code = "work"


class BadInput(WorkError, ValidationError):
    """An argument is invalid: wrong type, out of range, not JSON, or not a schema."""

    code = "bad_input"


class TamperError(BadInput):
    """A shipped envelope or journal does not match its hashes."""

    code = "tampered"


class UnknownHandoff(WorkError, ValidationError):
    """This store has no such handoff: it was never dispatched here, or it was purged or erased."""

    code = "unknown_handoff"


class Held(WorkError, OwnershipError, StateError):
    """A live session owns the handoff."""

    code = "held"
    retryable = True


class NotNow(WorkError, StateError):
    """The handoff waits: for an operator, for an answer, for an effect, or for its return from another store."""

    code = "not_now"


class Ended(WorkError, StateError):
    """The handoff has ended and accepts no further work."""

    code = "ended"


class CapabilityDenied(WorkError):
    """A worker tried to use a capability that its handoff was not dispatched with."""

    code = "capability_denied"


class ApprovalRequired(WorkError):
    """``TaskContext.request_approval`` has put a request. As in dhp-protocol, the message ends with its id."""

    code = "approval_required"

    @property
    def approval_id(self) -> str:
        """The id for ``await_approval``, ``approve`` and ``deny``."""
        return self.message.rpartition(" ")[2]


class ApprovalDenied(WorkError):
    """A worker asked for approval of an action and did not get it."""

    code = "approval_denied"


class ResultRejected(WorkError, ValidationError):
    """A worker's result does not satisfy the handoff's contract. The rejection uses up an attempt.

    Args:
        message: the violation.
        final: no attempt is left, so the handoff has failed.
    """

    code = "result_rejected"

    def __init__(self, message: str, hint: str = "", *, final: bool = False) -> None:
        super().__init__(message, hint)
        self.final = final


class BudgetExhausted(WorkError):
    """The handoff exceeded a cap or its deadline. It has failed and is kept as a dead letter.

    Args:
        cap: ``max_attempts``, ``max_steps``, ``max_spend_usd``, ``max_wallclock_s`` or ``deadline``.
    """

    code = "budget_exhausted"

    def __init__(self, cap: str, message: str, hint: str = "") -> None:
        super().__init__(message, hint)
        self.cap = cap


class TransportError(SidecarError):
    """The other host is unreachable or refused a line, or a log file cannot be used."""

    code = "transport"
    retryable = True


class DeclaredLost(SidecarError):
    """An operator has declared this store's voter lost, and its cluster has gone on without it."""

    code = "declared_lost"


class OrderRefused(SidecarError):
    """An operator's order for a task cannot be carried out; nothing was changed.

    Args:
        why: a stable, machine-readable reason code.
        message: the human-readable reason.
    """

    code = "order_refused"

    def __init__(self, why: str, message: str, hint: str = "") -> None:
        super().__init__(message, hint)
        self.why = why


class MembersUnchanged(OrderRefused):
    """An operator's change of the member list was not applied, and will not be applied later."""

    code = "members_unchanged"


class SecretUnreadable(SidecarError):
    """A client's secret was encrypted with a key that this sidecar does not have."""

    code = "secret_unreadable"


class Overloaded(SidecarError):
    """The memory budget has no room for a request. Nothing was changed."""

    code = "overloaded"
    retryable = True


class WorkspaceError(SidecarError):
    """The files of a workspace cannot be read, saved or restored."""

    code = "workspace"


class WorkspaceTooLarge(WorkspaceError):
    """The files of a workspace, or those that have changed, exceed a limit."""

    code = "workspace_too_large"


class FilesInDoubt(SidecarError):
    """A run must not go on with its files as they are. Its journal has the reason, unless it has been stopped."""

    code = "files_in_doubt"


class AgentExited(SidecarError):
    """The agent's command ended without serving a card. The sidecar exits with the same ``status``."""

    code = "agent_exited"

    def __init__(self, message: str, status: int = 1, hint: str = "") -> None:
        super().__init__(message, hint)
        self.status = status


class AgentError(SidecarError):
    """A call to the agent failed."""

    code = "agent"


class AgentUnavailable(AgentError):
    """The agent refuses connections, so it did not receive the request."""

    code = "agent_unavailable"
    retryable = True


class AgentRefuses(AgentError):
    """The agent or its proxy rejects the credentials: HTTP status 401 or 403."""

    code = "agent_refuses"


class AgentBusy(AgentError):
    """The agent asks to be called again later: HTTP status 429 or 503."""

    code = "agent_busy"
    retryable = True

    @property
    def retry_after_s(self) -> float:
        """The delay that the agent's ``Retry-After`` asks for; 0 if there is none."""
        return 0.0 if self.response is None else self.response.retry_after_s


class AgentTooLarge(AgentError):
    """The agent's response exceeds the size limits; a retry does not help."""

    code = "agent_too_large"


class AgentLacksOperation(AgentError):
    """The agent does not implement the operation."""

    code = "agent_lacks_operation"


class AgentRejects(AgentError):
    """The agent finds the request invalid, or its answer is not A2A; a retry does not help."""

    code = "agent_rejects"


class AgentTimeout(AgentError):
    """The agent did not respond in time."""

    code = "agent_timeout"
    retryable = True


class RpcError(SidecarError):
    """An error to return to an A2A client.

    Args:
        number: the JSON-RPC error code.
        message: human-readable text.
        data: the JSON-RPC ``data`` member, if any.
    """

    code = "rpc"

    def __init__(self, number: int, message: str, data: Any = None) -> None:
        super().__init__(message)
        self.number = number
        self.data = data

    @classmethod
    def of(cls, error: dict[str, Any]) -> Self:
        """Returns the error for a JSON-RPC error object."""
        return cls(error.get("code", -32603), error.get("message", ""), error.get("data"))
