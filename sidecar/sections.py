"""The sections of the option table, one for each component. ``config`` loads and validates them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from sidecar.options import option

MIB = 1 << 20

PEERS_TAKE_BYTES = 64 * MIB
"""The largest request that sidecars with peers may be configured to accept."""

# The formatter is off to keep the table compact.
# fmt: off


@dataclass(frozen=True, slots=True)
class AgentOptions:
    """Options for calling the agent."""

    url: str = option(
        "", "address of the agent beside this sidecar, or the full URL of its card, query included",
        flag="--agent", alias="agent", shape="agent", shown="required"
    )
    endpoint: str = option(
        "", "path or URL of the agent's A2A endpoint, where its card names a wrong one or another server",
        flag="--agent-endpoint", shape="endpoint", shown="the path in the card"
    )
    binding: Literal["auto", "JSONRPC", "HTTP+JSON", "GRPC"] = option(
        "auto", "binding by which the agent is called; auto goes by its card and its answers",
        flag="--agent-binding"
    )
    protocol_version: Literal["auto", "1.0", "0.3"] = option(
        "auto", "A2A version in which the agent is called; auto goes by its card and its answers",
        flag="--agent-protocol-version"
    )
    progress_limit_s: float = option(
        1800, "a run that answers probes but shows nothing for this long goes to review", unit="s", at_least=1,
        less="slow but healthy runs are stopped", more="a stuck run is noticed later"
    )
    event_bytes_max: int = option(
        256 * MIB, "largest streamed event taken from the agent; a whole Task may have journal.task_bytes_max "
        "+ 2 x front.request_bytes_max instead, and neither more than 512MiB", unit="bytes",
        at_least=1024, less="large artifacts fail", more="one bad agent takes more memory"
    )
    connect_timeout_s: float = option(
        2, "how long a connection to the agent may take", unit="s", at_least=0.05, less="a busy host looks dead",
        more="a dead host is noticed later"
    )
    probe_timeout_s: float = option(
        1, "how long the agent may take to answer a probe", unit="s", at_least=0.05,
        less="a busy agent looks silent", more="its silence is noticed later"
    )
    hang_limit_s: float = option(
        240, "an agent that answers no probe and shows nothing for this long is taken for dead; tools that block "
        "their agent are known to take minutes", unit="s", at_least=0.1,
        less="an agent that blocks in a long call is run twice", more="a stopped agent is replaced later"
    )
    absent_timeout_s: float = option(
        4, "how long a request waits for an absent agent, or for a cluster that is still starting, before its "
        "client is told", unit="s", at_least=0.1,
        less="a restart of the agent is seen by clients", more="clients with a 5 s limit give up first"
    )
    poll_interval_ms: int = option(
        500, "pause between GetTask calls where the agent cannot stream", unit="ms", at_least=10,
        less="more load on the agent", more="events arrive later"
    )
    keep_credentials: bool = option(
        True, "what a client's request says of who asks stays with its task, encrypted, and is said to the agent "
        "whenever the client is not there: after a takeover, or behind a gateway"
    )
    authorization_file: str = option(
        "", "file with an Authorization header's value, read at each use, for a card that needs credentials and "
        "for requests about a task whose client's own is not kept", flag="--agent-authorization-file", shown="none"
    )


@dataclass(frozen=True, slots=True)
class StoreOptions:
    """Options for the journal store."""

    url: str = option(
        "", "where the journals are", flag="--store", alias="store", shape="store",
        shown="sqlite:///$XDG_STATE_HOME/dhp-sidecar/journal.db"
    )
    on_failure: Literal["refuse", "bypass"] = option(
        "refuse", "new messages while the journal cannot be written: refused, or let through unjournalled",
        less="an outage of the store stops new work", more="what begins meanwhile dies with its agent"
    )


@dataclass(frozen=True, slots=True)
class LogOptions:
    """Options for logging."""

    format: Literal["auto", "json", "text"] = option(
        "auto", "auto is text on a terminal, JSON elsewhere", flag="--log-format"
    )
    level: Literal["debug", "info", "warning", "error"] = option(
        "info", "the least important lines that are written", flag="--log-level"
    )
    colour: Literal["auto", "never"] = option(
        "auto", "auto colours text on a terminal; NO_COLOR=1 means never"
    )


@dataclass(frozen=True, slots=True)
class LeaseOptions:
    """Options for session leases, which determine when a silent sidecar counts as dead."""

    ttl_ms: int = option(
        3000, "life of a session lease, renewed every ttl / 4; a hung owner is replaced after ttl + margin",
        unit="ms", at_least=200, less="a pause of the host costs a takeover",
        more="a hung sidecar is noticed later"
    )
    margin_ms: int = option(
        300, "the owner stops at ttl - margin, others wait for ttl + margin", unit="ms", at_least=10,
        less="a slow clock wastes a takeover", more="the owner stops writing earlier"
    )


@dataclass(frozen=True, slots=True)
class TakeoverOptions:
    """Options for taking over orphaned tasks."""

    attempts_max: int = option(
        5, "lost runs of one task, over all owners, before it becomes a dead letter; a run that is moved, "
        "drained, or lost while it waits for its client does not count", at_least=1,
        less="a short outage ends tasks", more="a task that kills agents kills more of them"
    )
    stagger_ms: int = option(
        200, "the n-th ranked standby waits n x this", unit="ms",
        less="standbys claim at once and lose to each other", more="slower when the first does not move"
    )
    refused_is_dead: bool = option(
        False, "a refused connection proves death: only where addresses are never reused"
    )


@dataclass(frozen=True, slots=True)
class FrontOptions:
    """Options for the client-facing A2A server."""

    keep_alive_s: float = option(
        2, "silence on a stream before a comment is sent; stock clients give up after 5 s", unit="s",
        at_least=0.05, less="more bytes on idle streams", more="clients give up during a takeover"
    )
    idle_limit_s: float = option(
        86400, "a task that waits for its client's answer for this long is reported as idle, once, and waits on; "
        "0: never", unit="s", less="people who take their time are reported", more="forgotten tasks pile up unseen"
    )
    request_bytes_max: int = option(
        64 * MIB, "largest request body", unit="bytes", at_least=1024, less="large inputs are refused",
        more="one client takes more memory"
    )
    card_key_file: str = option(
        "", "file with a private key (PEM) that signs the card as clients get it; its name is the key's id",
        flag="--front-card-key-file", shown="none"
    )
    card_signatures: Literal["auto", "leave", "resign", "strip"] = option(
        "auto", "the agent's own signatures, where its card had to be rewritten and they no longer fit; auto is "
        "resign with a key and strip without"
    )


@dataclass(frozen=True, slots=True)
class PushOptions:
    """Options for push notifications (webhooks)."""

    allow: str = option(
        "", "host names, addresses and networks (10.1.0.0/16) that notifications may be posted to besides the "
        "public internet, with commas between them", shown="none: nothing private can be reached through it"
    )
    receivers_max: int = option(
        10, "addresses that one task's events are posted to", at_least=1, less="clients have to share one",
        more="one task causes more traffic"
    )
    timeout_s: float = option(
        15, "how long a receiver may take to answer", unit="s", at_least=0.1,
        less="slow receivers get events twice", more="a silent one is noticed later"
    )
    patience_s: float = option(
        3600, "a receiver that takes nothing for this long is given up until the task ends", unit="s", at_least=0,
        less="events are late after an outage", more="a dead one is posted to for longer"
    )
    end_patience_s: float = option(
        86400, "how long the end of a task is tried to be told", unit="s", at_least=0,
        less="an outage over night hides ends", more="the same for finished tasks"
    )


@dataclass(frozen=True, slots=True)
class JournalOptions:
    """Options for the journal's size limits, retention and deduplication."""

    idempotency_window_s: float = option(
        600, "how long a repeated messageId is the same message for clients with the durability extension",
        unit="s", less="late retries run again", more="ids must stay unique for longer"
    )
    unacknowledged_s: float = option(
        60, "a dispatch that no client has seen fails after this", unit="s", at_least=1,
        less="work is dropped while a client retries", more="work runs that nobody waits for"
    )
    retention_days: float = option(
        7, "how long finished tasks are kept, 0: for ever", unit="days", less="results are gone sooner",
        more="disk: journals are as large as what agents said"
    )
    task_bytes_max: int = option(
        256 * MIB, "largest output of one task, not counting checkpoints, the client's messages and output "
        "that a later run has replaced; one that says more is stopped and fails",
        unit="bytes", at_least=1024, less="tasks with large results are stopped",
        more="an agent that never ends fills the disk"
    )
    buffered_bytes_max: int = option(
        16 * MIB, "output of one task that is held while the journal cannot be written", unit="bytes",
        at_least=1024, less="runs stop sooner during an outage", more="memory: this x running tasks"
    )
