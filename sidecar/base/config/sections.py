"""The sections of the option table, one for each component. The larger ones have modules of their own."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from sidecar.base.config.options import (
    option,
)
from sidecar.base.config.store_url import is_postgres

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
        flag="--agent", alias="agent", shape="agent", shown="found by run -- COMMAND"
    )
    endpoint: str = option(
        "", "path or URL of the agent's A2A endpoint, if its card names a wrong one or another server",
        flag="--agent-endpoint", shape="endpoint", shown="the path in the card"
    )
    binding: Literal["auto", "JSONRPC", "HTTP+JSON", "GRPC"] = option(
        "auto", "binding used to call the agent; auto detects it from the agent's card and replies",
        flag="--agent-binding"
    )
    protocol_version: Literal["auto", "1.0", "0.3"] = option(
        "auto", "A2A version used to call the agent; auto detects it from the agent's card and replies",
        flag="--agent-protocol-version"
    )
    progress_limit_s: float = option(
        1800,
        "a run that sends no event and calls no model or tool for this long is reported; if this is set, it goes "
        "to review", unit="s", at_least=1,
        less="slow but healthy runs are stopped", more="a stuck run is noticed later"
    )
    event_bytes_max: int = option(
        256 * MIB,
        "largest streamed event accepted from the agent; the limit for a whole Task is journal.task_bytes_max + 2 "
        "x front.request_bytes_max, and both limits are capped at 512MiB", unit="bytes",
        at_least=1024, less="large artifacts fail", more="one bad agent takes more memory"
    )
    connect_timeout_s: float = option(
        2, "timeout for connecting to the agent; unless it is set, a local agent with a keeper or a run has none",
        unit="s", at_least=0.05, less="a busy host looks dead", more="a dead host is noticed later"
    )
    probe_timeout_s: float = option(
        1, "how long the agent may take to answer a probe", unit="s", at_least=0.05,
        less="a busy agent looks silent", more="a silent agent is noticed later"
    )
    hang_limit_s: float = option(
        240,
        "an agent that answers no probe, sends no event, and waits for no call or command for this long is "
        "considered dead; unless this is set, computing and sleeping count as life too", unit="s", at_least=0.1,
        less="an agent that blocks in a long step is run twice", more="a stopped agent is replaced later"
    )
    absent_timeout_s: float = option(
        4,
        "how long a request waits for an unreachable agent, or for a cluster that is still starting, before it "
        "fails or, under run -- or --attach, is queued", unit="s", at_least=0.1,
        less="clients notice a restart of the agent", more="clients with a 5 s limit give up first"
    )
    start_timeout_s: float = option(
        10,
        "beyond loopback, how long the agent has after the first start to show that it authenticates callers; "
        "they get 503 meanwhile", unit="s", at_least=0.1,
        less="the sidecar exits before a slow agent is up", more="a wrong --agent is noticed later"
    )
    exit_wait_s: float = option(
        0,
        "how long the tasks of an agent that has exited wait for this sidecar to be stopped too; if it is, their "
        "runs use no attempt", unit="s",
        less="an agent that is stopped first counts as crashed", more="takeovers after a crash are later"
    )
    streams_everything: bool = option(
        False,
        "the agent's streams carry all its output, so its Task is not read after a turn that had a result; "
        "anything that is only in that Task is then lost",
    )
    omits_terminal_status: bool = option(
        False,
        "the agent ends a task by closing its stream, so a clean close after a result completes the task without "
        "proof that the agent has lived; a restart of the agent can then complete a task with part of its output",
    )
    poll_interval_ms: int = option(
        500, "interval between GetTask calls if the agent cannot stream", unit="ms", at_least=10,
        less="more load on the agent", more="events arrive later"
    )
    keep_credentials: bool = option(
        True,
        "store the caller's credentials with the task, encrypted, and send them to the agent when the client is "
        "not connected: after a takeover, or behind a gateway"
    )
    authorization_file: str = option(
        "",
        "file with an Authorization header value, read at each use; sent for a card that needs credentials, for "
        "callers that the sidecar authenticates, and about a task whose caller's credentials are not stored",
        flag="--agent-authorization-file", shown="none"
    )
    ca_file: str = option(
        "", "file with the CAs (PEM) that sign the certificate of an https agent, for HTTP and gRPC",
        flag="--agent-ca-file", shown="the system's CAs"
    )


@dataclass(frozen=True, slots=True)
class StoreOptions:
    """Options for the journal store."""

    url: str = option(
        "", "the store that holds the journals: a file, a directory, sqlite:///FILE or postgresql://USER@HOST/DATABASE",
        flag="--store", alias="store", shape="store",
        shown="sqlite:///$XDG_STATE_HOME/dhp-sidecar/journal.db"
    )
    on_failure: Literal["refuse", "bypass"] = option(
        "refuse",
        "how to handle new messages while the journal cannot be written: refuse them, or pass them to the agent "
        "unjournalled",
        less="an outage of the store stops new work",
        more="tasks started during the outage are lost if their agent dies"
    )
    bytes_max: int = option(
        0, "content of a SQLite store at which new tasks are refused, while running ones go on; 0 means no limit",
        unit="bytes", at_least=0, less="new tasks are refused sooner", more="the store may fill its disk"
    )

    @property
    def remote(self) -> bool:
        """Whether the store is a database server. A sidecar then keeps nothing on its local disk."""
        return is_postgres(self.url)


@dataclass(frozen=True, slots=True)
class LogOptions:
    """Options for logging."""

    format: Literal["auto", "json", "text"] = option(
        "auto", "log format; auto is a few plain lines on a terminal, and JSON otherwise", flag="--log-format"
    )
    level: Literal["debug", "info", "warning", "error"] = option(
        "info", "lowest level that is logged", flag="--log-level"
    )
    colour: Literal["auto", "never"] = option(
        "auto", "auto colours text on a terminal; NO_COLOR=1 means never"
    )


@dataclass(frozen=True, slots=True)
class LeaseOptions:
    """Options for session leases, which determine when a silent sidecar counts as dead."""

    ttl_ms: int = option(
        3000, "duration of a session lease, renewed every ttl / 4; a hung owner is replaced after ttl + margin",
        unit="ms", at_least=200, less="a pause of the host causes a takeover",
        more="a hung sidecar is noticed later"
    )
    margin_ms: int = option(
        300, "the owner stops at ttl - margin, others wait for ttl + margin", unit="ms", at_least=10,
        less="a slow clock causes a needless takeover", more="the owner stops writing earlier"
    )


@dataclass(frozen=True, slots=True)
class TakeoverOptions:
    """Options for taking over orphaned tasks."""

    attempts_max: int = option(
        5,
        "how many runs of one task may be lost, across all owners, before it becomes a dead letter; a run that is "
        "moved, drained, or lost while it waits for its client does not count", at_least=1,
        shown="5; 30 with run -- or --attach, of which 5 in crashes or in a row without progress",
        less="a short outage ends tasks", more="a task that kills agents kills more of them"
    )
    stagger_ms: int = option(
        200, "delay per rank before a standby claims a task: the n-th standby waits n times this long", unit="ms",
        less="standbys claim at once and lose to each other",
        more="takeover is slower if the first standby does not act"
    )
    refused_is_dead: bool = option(
        False, "treat a refused connection as proof of death; safe only if addresses are never reused"
    )


@dataclass(frozen=True, slots=True)
class QueueOptions:
    """Options for the queue of tasks that wait for the agent."""

    running_max: int = option(
        0, "the most turns that this sidecar's agent runs at once; further tasks wait in a durable queue",
        flag="--max-running", at_least=0, shown="no limit",
        less="tasks wait longer", more="the agent may be overloaded"
    )
    waiting_max: int = option(
        100_000, "the most tasks in the group's queue; further ones get status 429", at_least=0,
        less="bursts are refused", more="clients wait longer instead of being told to retry"
    )


@dataclass(frozen=True, slots=True)
class ConversationOptions:
    """Options for restoring a conversation at an agent process that has not seen its earlier turns."""

    restore: Literal["auto", "none", "replay"] = option(
        "auto",
        "how a restarted agent gets the earlier turns. none: it does not, and the task is flagged; auto: under "
        "run -- or --attach, by a replay if that repeats no effect; replay: likewise, but also for a fork, and "
        "for an agent that the sidecar does not start",
        flag="--conversation-restore"
    )
    replay_timeout_s: float = option(
        60, "how long one earlier turn may take to run again before its replay fails", unit="s",
        at_least=0.1, less="tasks with slow local tools are not replayed",
        more="a stuck agent keeps the client waiting longer"
    )


@dataclass(frozen=True, slots=True)
class FrontOptions:
    """Options for the client-facing A2A server."""

    keep_alive_s: float = option(
        2, "idle time in a stream or a recovery before a keep-alive; stock clients time out after 5 s", unit="s",
        at_least=0.05, less="more bytes on idle streams", more="clients give up during a takeover"
    )
    idle_limit_s: float = option(
        86400,
        "a task that waits this long for its client's reply is reported as idle, once, and keeps waiting; 0 "
        "disables the report", unit="s", less="people who take their time are reported",
        more="forgotten tasks pile up unseen"
    )
    request_bytes_max: int = option(
        64 * MIB, "largest request body", unit="bytes", at_least=1024, less="large inputs are refused",
        more="one client takes more memory"
    )
    connections_max: int = option(
        0,
        "open connections on each port; further ones get status 503, and near the limit idle ones are closed; 0 "
        "is one for each 32KiB of the memory budget", unit="connections",
        less="clients are refused", more="connections take memory from tasks"
    )
    body_timeout_s: float = option(
        30, "a request gets status 408 if its body pauses for this long, or falls this far behind 1 KiB a second",
        unit="s", at_least=0.1, less="uploads fail on poor networks", more="stalled uploads hold memory for longer"
    )
    reader_timeout_s: float = option(
        30, "a client is disconnected if it stops reading for this long, or falls this far behind 1 KiB a second",
        unit="s", at_least=0.1, less="clients that pause must subscribe again",
        more="stalled readers hold memory for longer"
    )
    card_key_file: str = option(
        "", "file with a private key (PEM) that signs the card served to clients; the file's name is the key id",
        flag="--front-card-key-file", shown="none"
    )
    card_signatures: Literal["auto", "leave", "resign", "strip"] = option(
        "auto",
        "how to handle the agent's own signatures when rewriting its card invalidates them; auto is resign if "
        "there is a key, else strip"
    )


@dataclass(frozen=True, slots=True)
class MemoryOptions:
    """Options for the memory budget."""

    bytes_max: int = option(
        512 * MIB,
        "memory budget for requests, answers and running tasks, on top of an idle sidecar's size; a cgroup's "
        "memory limit lowers it", unit="bytes", at_least=16 * MIB,
        less="large requests wait for each other, and get status 503 sooner", more="a larger process under load"
    )
    wait_s: float = option(
        10, "how long a request waits for room in the memory budget before it gets status 503", unit="s",
        less="short bursts are refused", more="clients time out instead of being told to retry"
    )


@dataclass(frozen=True, slots=True)
class PushOptions:
    """Options for push notifications (webhooks)."""

    allow: str = option(
        "",
        "comma-separated host names, addresses and networks (10.1.0.0/16) that may receive push notifications in "
        "addition to the public internet", shape="list", shown="none: private addresses are refused"
    )
    receivers_max: int = option(
        10, "maximum number of webhooks per task", at_least=1, less="clients have to share a webhook",
        more="one task causes more traffic"
    )
    timeout_s: float = option(
        15, "how long a webhook may take to respond", unit="s", at_least=0.1,
        less="slow receivers get events twice", more="a silent receiver is noticed later"
    )
    patience_s: float = option(
        3600, "delivery to a webhook that accepts nothing for this long is paused until the task ends", unit="s",
        at_least=0,
        less="events are late after an outage", more="a dead receiver is retried for longer"
    )
    end_patience_s: float = option(
        86400, "how long delivery of a task's final event is retried", unit="s", at_least=0,
        less="an overnight outage loses final events",
        more="a dead receiver is retried for longer after the task ends"
    )


@dataclass(frozen=True, slots=True)
class JournalOptions:
    """Options for the journal's size limits, retention and deduplication."""

    idempotency_window_s: float = option(
        600,
        "how long a retry counts as the same message: after a takeover, or with the durability extension",
        unit="s", less="late retries run again", more="ids must stay unique for longer"
    )
    unacknowledged_s: float = option(
        60, "a dispatched task that no client has seen fails after this long", unit="s", at_least=1,
        less="work is dropped while a client retries", more="tasks run although no client waits for them"
    )
    retention_days: float = option(
        7, "how long finished tasks are kept; 0 keeps them forever", unit="days",
        less="results are deleted sooner",
        more="more disk space: journals are as large as the agents' output"
    )
    task_bytes_max: int = option(
        256 * MIB,
        "largest output of one task, not counting checkpoints, the client's messages and output that a later run "
        "has replaced; a task that exceeds it is stopped and fails",
        unit="bytes", at_least=1024, less="tasks with large results are stopped",
        more="an agent that never ends fills the disk"
    )
