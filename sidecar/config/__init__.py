"""The option table: every setting with its default, its meaning and the cost of a smaller or larger value.

The dataclasses here are the single source for flags, ``DHP_SIDECAR_*`` variables, TOML
keys, ``--help`` and docs/reference/options.md. A flag overrides a variable, a variable the file, and the file
the default.
Other modules take their settings from ``Config``, not from the environment.
"""

from __future__ import annotations

import errno
import logging
import re
import secrets
import tomllib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from hashlib import sha256
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

from bridge.calls.ledger import FILES_TARGET
from sidecar.config.callers import AuthOptions, LimitOptions
from sidecar.config.options import (
    Option,
    authority,
    build,
    from_env,
    from_file,
    is_loopback,
    option,
    parse,
    table,
    with_scheme,
)
from sidecar.config.paths import SIDECAR_FILE, SQLITE, state_home
from sidecar.config.recording import ChildOptions, RecordOptions
from sidecar.config.secret_files import MAKE_ONE, SECRET_LEAST, read_secret, read_secrets
from sidecar.config.store_url import is_postgres, redacted
from sidecar.config.tls import TlsOptions
from sidecar.config.workspace import WorkspaceOptions
from sidecar.errors import ConfigError, StoreError
from sidecar.net.egress import AllowList
from sidecar.net.tls import TlsFiles
from sidecar.util.host import boot_id, network_id
from sidecar.util.text_files import BOM, decoded
from sidecar.util.users import User, find_user

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# The sections of the option table, one for each component. ``load`` builds and validates them.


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
        1800, "a run goes to review if it sends no event and calls no model or tool for this long", unit="s",
        at_least=1,
        less="slow but healthy runs are stopped", more="a stuck run is noticed later"
    )
    event_bytes_max: int = option(
        256 * MIB,
        "largest streamed event accepted from the agent; the limit for a whole Task is journal.task_bytes_max + 2 "
        "x front.request_bytes_max, and both limits are capped at 512MiB", unit="bytes",
        at_least=1024, less="large artifacts fail", more="one bad agent takes more memory"
    )
    connect_timeout_s: float = option(
        2, "timeout for connecting to the agent", unit="s", at_least=0.05, less="a busy host looks dead",
        more="a dead host is noticed later"
    )
    probe_timeout_s: float = option(
        1, "how long the agent may take to answer a probe", unit="s", at_least=0.05,
        less="a busy agent looks silent", more="a silent agent is noticed later"
    )
    hang_limit_s: float = option(
        240,
        "an agent that answers no probe, sends no event, and waits for no call or command for this long is "
        "considered dead", unit="s", at_least=0.1,
        less="an agent that blocks in a long step is run twice", more="a stopped agent is replaced later"
    )
    absent_timeout_s: float = option(
        4,
        "how long a request waits for an unreachable agent, or for a cluster that is still starting, before it "
        "fails or, under run --, is queued", unit="s", at_least=0.1,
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
        shown="5; 30 with run -- COMMAND, of which 5 in crashes",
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

    restore: Literal["auto", "none", "transcript", "replay"] = option(
        "auto",
        "how a restarted agent gets the earlier turns. none: it does not, and the task is flagged; auto: under "
        "run --, by a replay if that repeats no effect; transcript: as text before the message; replay: by a "
        "replay, or else a transcript",
        flag="--conversation-restore"
    )
    transcript_bytes_max: int = option(
        64 << 10, "largest transcript; the oldest turns are left out first", unit="bytes", at_least=1024,
        less="the agent remembers less", more="longer prompts, which may exceed the model's context"
    )
    replay_timeout_s: float = option(
        60, "how long one earlier task may take to run again before its replay fails", unit="s",
        at_least=0.1, less="tasks with slow local tools are not replayed",
        more="a stuck agent keeps the client waiting longer"
    )


@dataclass(frozen=True, slots=True)
class FrontOptions:
    """Options for the client-facing A2A server."""

    keep_alive_s: float = option(
        2, "idle time on a stream before a keep-alive comment is sent; stock clients time out after 5 s", unit="s",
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
        "how long a repeated messageId counts as the same message, for clients that use the durability extension",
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
    buffered_bytes_max: int = option(
        16 * MIB, "how much output of one task is buffered while the journal cannot be written", unit="bytes",
        at_least=1024, less="runs stop sooner during an outage",
        more="more memory: this much for each running task"
    )


# -----------------------------------------------------------------------------------------------------------------
# The complete configuration: loading and validation.


LAUNCHED_ATTEMPTS_MAX = 30
WILDCARDS = ("0.0.0.0", "::", "[::]")  # noqa: S104 - compared, not bound
AUTHENTICATE = "choose an --auth-mode, listen on 127.0.0.1, or pass --insecure if the network is trusted"

# The formatter is off to keep the table compact.
# fmt: off


@dataclass(frozen=True, slots=True)
class Config:
    """All validated settings of one sidecar. Created by ``load``."""

    agent: AgentOptions = field(default_factory=AgentOptions)
    user: str = option(
        "", "run the agent's command as NAME or UID[:GID], who cannot reach the store; the sidecar must be root",
        flag="--user", shown="the sidecar's"
    )
    host: str = option("127.0.0.1", "address to listen on for clients and for the control port", flag="--host")
    port: int = option(8470, "port for A2A clients; 0 picks a free port", flag="--port", shape="port")
    public_url: str = option(
        "", "address that clients use; published in the agent card", flag="--public-url", shape="url",
        shown="http://HOST:PORT, or https with TLS"
    )
    allowed_hosts: str = option(
        "",
        "names that a request's Host header may have besides loopback names and the host of --public-url, "
        "separated by commas; *.example.com and * are patterns", flag="--allowed-hosts", shape="list",
        shown="none on loopback, else any"
    )
    gateway: bool = option(
        False, "run without an agent and serve clients only; the group's other sidecars run the tasks",
        flag="--gateway"
    )
    name: str = option(
        "", "this sidecar's name; a newer process with the same name replaces the older one", flag="--name",
        shown="random, stored beside the store for this port"
    )
    group: str = option(
        "",
        "sidecars of one group take over each other's tasks; required for a gateway if the store has several "
        "groups",
        flag="--group", shown="the agent card's name"
    )
    mode: Literal["durable", "observe"] = option(
        "durable",
        "observe journals everything, but never runs a task again and never withholds a message from the agent",
        flag="--mode"
    )
    store: StoreOptions = field(default_factory=StoreOptions)
    control_port: int = option(
        8472, "port for probes, /metrics, operators' orders, the console and the worker API; 0 disables it",
        flag="--control-port", shape="port"
    )
    notify: str = option(
        "", "webhook, such as Slack's, to which each review and dead letter is posted; other users can read a "
        "flag, so prefer the variable or the file", flag="--notify", shape="webhook", shown="none", secret=True
    )
    console_url: str = option(
        "", "address at which operators reach the control port, for the links of --notify", flag="--console-url",
        shape="url", shown="the control port's own"
    )
    grpc_port: int = option(
        8474, "port for gRPC clients, opened if the agent's card offers gRPC; 0 disables it", flag="--grpc-port",
        shape="port"
    )
    public_grpc: str = option(
        "", "address that gRPC clients use; published in the agent card", flag="--public-grpc", shape="address",
        shown="the host of --public-url with the port of --grpc-port"
    )
    peers: str = option(
        "", "comma-separated peer-port URLs of the cluster's voters; give every voter the same list",
        flag="--peers", shape="urls", shown="none: journals are kept only in the store"
    )
    pair: str = option(
        "",
        "for two hosts, instead of --peers: both peer-port URLs, comma-separated and the same on both hosts; each "
        "host keeps a copy of the other's tasks", flag="--pair", shape="urls", shown="none"
    )
    join: str = option(
        "",
        "the cluster's --peers list, for a gateway or standby that joins without a vote; it stores no journals "
        "and reads from the voters", flag="--join", shape="urls", shown="none"
    )
    peer_port: int = option(
        8473, "port for the cluster's other sidecars; 0 picks a free port", flag="--peer-port", shape="port"
    )
    peer_host: str = option(
        "", "address to listen on for peers", flag="--peer-host",
        shown="127.0.0.1 if all peers are on this machine, else 0.0.0.0"
    )
    cluster_secret: str = option(
        "", "secret shared by all sidecars of the cluster; prefer --cluster-secret-file", in_file=False,
        secret=True
    )
    cluster_secret_file: str = option(
        "", "file with the cluster's secret", flag="--cluster-secret-file", shown="none"
    )
    cluster_secret_fallback_file: str = option(
        "", "file with further secrets, one per line, that peers may use while the cluster's secret is rotated",
        flag="--cluster-secret-fallback-file", shown="none"
    )
    secret_key_file: str = option(
        "",
        "file with the keys for clients' stored credentials and webhooks, one per line: the first encrypts, all "
        "decrypt; must be the same for sidecars that take over from each other", flag="--secret-key-file",
        shown="the cluster's secret, else a random one stored beside the store"
    )
    operator_token_file: str = option(
        "",
        "file with the operators' tokens, one per line, reloaded when it changes; every order then needs one, and "
        "other hosts can use the control port with it", flag="--operator-token-file",
        shown="only this user on this host"
    )
    config: str = option("", "TOML file with any of these options", flag="--config", shown="none", in_file=False)
    insecure: bool = option(
        False,
        "allow listening on a non-loopback address although neither the sidecar nor the agent authenticates "
        "callers, and let anyone read /cluster",
        flag="--insecure"
    )
    unrecorded: Literal["rerun", "review"] = option(
        "rerun", "what follows the loss of a run that used something unrecorded, or was not observed: rerun runs "
        "the task again with a notice; review waits for an operator", flag="--unrecorded"
    )
    drain_s: float = option(
        25, "how long a stopping sidecar waits for its tasks to finish before it hands them over", unit="s",
        less="more tasks move at each stop", more="stops take longer; keep it below the supervisor's kill timeout"
    )
    auth: AuthOptions = field(default_factory=AuthOptions)
    limits: LimitOptions = field(default_factory=LimitOptions)
    tls: TlsOptions = field(default_factory=TlsOptions)
    log: LogOptions = field(default_factory=LogOptions)
    lease: LeaseOptions = field(default_factory=LeaseOptions)
    takeover: TakeoverOptions = field(default_factory=TakeoverOptions)
    queue: QueueOptions = field(default_factory=QueueOptions)
    conversation: ConversationOptions = field(default_factory=ConversationOptions)
    front: FrontOptions = field(default_factory=FrontOptions)
    memory: MemoryOptions = field(default_factory=MemoryOptions)
    journal: JournalOptions = field(default_factory=JournalOptions)
    push: PushOptions = field(default_factory=PushOptions)
    record: RecordOptions = field(default_factory=RecordOptions)
    children: ChildOptions = field(default_factory=ChildOptions)
    workspace: WorkspaceOptions = field(default_factory=WorkspaceOptions)
    command: tuple[str, ...] = field(default=(), repr=False)
    """The agent's command, if the sidecar starts the agent itself (``run -- COMMAND``)."""
    has_kills: bool = field(default=False, repr=False)
    """The agent of an ``offline`` sidecar is killed, so its sessions and conversations are restored."""
    offline: bool = field(default=False, repr=False)
    """Whether no call of the agent may leave (``dhp-sidecar test``)."""
    explicit: frozenset[str] = field(default=frozenset(), compare=False, repr=False)
    """The names of the options that a flag, a variable or the file has set."""

    @property
    def program(self) -> str:
        """Identifies ``command`` in the working directory, whichever ports it is given; "" without a command."""
        arguments = [re.sub(r"\b\d{4,5}\b", "", each) for each in self.command]
        return sha256(ascii([str(Path.cwd()), arguments]).encode()).hexdigest()[:8] if arguments else ""

    @property
    def agent_user(self) -> User:
        """The account of ``user``. Raises ``ConfigError`` if it cannot be used."""
        return find_user(self.user)

    @property
    def secret_files(self) -> list[str]:
        """The files with the sidecar's keys and its operators' tokens."""
        files = (self.secret_key_file, self.cluster_secret_file, self.operator_token_file, self.tls.key_file)
        return [*filter(None, files)]

    @property
    def store_path(self) -> Path:
        """The file of a store that is not remote."""
        return Path(self.store.url.removeprefix("sqlite:///"))

    @property
    def store_shown(self) -> str:
        """The store for logs: without secrets, and with an absolute path."""
        return redacted(self.store.url) if self.store.remote else SQLITE + str(self.store_path.absolute())

    @property
    def observes(self) -> bool:
        """Whether the sidecar is in observe mode: it journals, but never takes over, hands over or reruns."""
        return self.mode == "observe"

    @property
    def reviews_unrecorded(self) -> bool:
        """Whether a re-run that may repeat something unrecorded waits for an operator."""
        return self.unrecorded == "review" and not self.observes

    @property
    def max_running(self) -> int:
        """The limit on the local agent's turns, or 0. A gateway has no agent."""
        return 0 if self.gateway else self.queue.running_max

    @property
    def restore_mode(self) -> str:
        """``conversation.restore`` as it applies. Only the start of a launched agent is certain to be seen."""
        mode = self.conversation.restore
        is_watched = self.command and self.recording and (self.has_kills or not self.offline)
        return "none" if self.observes or (mode == "auto" and not is_watched) else mode

    @property
    def restores(self) -> bool:
        """Whether an agent that has lost a conversation is given its earlier turns again."""
        return self.restore_mode != "none"

    @property
    def shares_key(self) -> bool:
        """Whether the other sidecars can decrypt this one's data. Peers on one machine need no secret."""
        return not self.peer_urls or bool(self.cluster_secret or self.secret_key_file)

    @property
    def dead_after_s(self) -> float:
        """How long a session may be silent before it counts as dead."""
        return (self.lease.ttl_ms + self.lease.margin_ms) / 1000

    @property
    def recording(self) -> bool:
        """Whether the recording proxy runs. A gateway has no agent, so it ignores a shared file's routes."""
        wanted = self.record.routes or self.record.hosts or self.command
        return bool(wanted) and not (self.gateway or self.record.disabled)

    @property
    def stores_requests(self) -> bool:
        """Whether a recorded call's request is stored."""
        return bool(self.record.requests or self.command) and not self.record.no_requests

    def records(self, target: str) -> bool:
        """Returns whether the calls to a recording's target, which is a route or a host, are recorded."""
        if target == FILES_TARGET:
            return self.saves_files
        return self.recording and self.record.covers(target, every_host=bool(self.command))

    @property
    def saves_files(self) -> bool:
        """Whether a directory is part of each task. A gateway runs no task, and observe mode repeats none."""
        return bool(self.workspace.directory) and not (self.gateway or self.observes)

    def workspace_for(self, context: str) -> Path:
        """Returns a conversation's directory, which must hold neither the store nor a secret of the sidecar.

        Raises:
            ConfigError: see ``WorkspaceOptions.path_for``.
        """
        kept_out = {f"the secret in {each}": Path(each) for each in self.secret_files}
        kept_out |= {} if self.store.remote else {"the store's directory": self.store_path.parent}
        return self.workspace.path_for(context, kept_out)

    @property
    def exposed(self) -> bool:
        """Whether other machines reach the agent with no check by the sidecar, and without ``insecure``."""
        ports = map(self.tls_of, ("a2a", "grpc") if self.grpc_port else ("a2a",))
        certified = all(each is not None and each.require_certificate for each in ports)
        return not (is_loopback(self.host) or self.insecure or self.auth.by_sidecar or certified)

    def tls_of(self, port: str) -> TlsFiles | None:
        """Returns the TLS files of the a2a, grpc, control or peer port, or None if it does not use TLS."""
        return self.tls.as_server(port, self.auth.mode)

    @property
    def grpc_address(self) -> str:
        """The ``host:port`` that gRPC clients call."""
        return self.public_grpc or authority(urlsplit(self.public_url).hostname or "", self.grpc_port)

    @property
    def host_names(self) -> tuple[str, ...]:
        """The names, besides those of loopback, that a request's ``Host`` header may have; ``*`` for any."""
        if not self.allowed_hosts and not is_loopback(self.host):
            return ("*",)
        return (self.host, self.public_url, *filter(None, self.allowed_hosts.split(",")))

    @property
    def peer_urls(self) -> tuple[str, ...]:
        """The configured peer URLs. They may include this sidecar's own, except with ``join``."""
        has_peers = self.peers or self.pair or self.join
        return tuple(has_peers.split(",")) if has_peers else ()


# fmt: on
OPTIONS: tuple[Option, ...] = table(Config)


def load(flags: Mapping[str, str], env: Mapping[str, str], command: Sequence[str] = ()) -> Config:
    """Loads the configuration from flags, the environment, and the TOML file that either one names.

    Args:
        flags: dotted option names and the text given on the command line.
        env: the environment: ``DHP_SIDECAR_*``, ``NO_COLOR``, and the variables that paths contain.
        command: the agent's command, for ``run -- COMMAND``.

    Raises:
        ConfigError: an unknown name, an invalid value, or an unreadable file.
    """
    overrides, rows = from_env(OPTIONS, env), {row.name: row for row in OPTIONS}
    overrides |= {name: parse(rows[name], text, rows[name].flag, env) for name, text in flags.items()}
    path = str(overrides.get("config", ""))
    content = read_toml(Path(path)) if path else {}
    found: dict[str, Any] = {"store.url": default_store(env)}
    found["workspace.state_directory"] = str(state_home(env) / "dhp-sidecar" / "workspaces")
    if command:  # a kill costs every task of the one process an attempt; see ``CrashGuard``
        found["takeover.attempts_max"] = LAUNCHED_ATTEMPTS_MAX
    if env.get("NO_COLOR"):
        found["log.colour"] = "never"
    settings = {**from_file(OPTIONS, content, path, env), **overrides}
    values = {**found, **settings, "command": tuple(command), "explicit": frozenset(settings)}
    return _validate(_with_schemes(build(Config, values)))


def _with_schemes(config: Config) -> Config:
    """Completes the sidecars' addresses with the scheme of their ports."""

    def peers(urls: str) -> str:
        return ",".join(dict.fromkeys(with_scheme(each, config.tls.scheme("peer")) for each in urls.split(",")))

    scheme = "https" if re.match(r"[^/]*:443(?:/|\Z)", config.public_url) else config.tls.scheme("a2a")
    public_url = with_scheme(config.public_url, scheme)
    scheme = "https" if re.match(r"[^/]*:443(?:/|\Z)", config.console_url) else config.tls.scheme("control")
    config = replace(config, console_url=with_scheme(config.console_url, scheme).removesuffix("/console"))
    return replace(
        config, public_url=public_url, peers=peers(config.peers), pair=peers(config.pair), join=peers(config.join)
    )


def default_store(env: Mapping[str, str]) -> str:
    """Returns the default store URL, in the XDG state directory."""
    return SQLITE + str(state_home(env) / "dhp-sidecar" / SIDECAR_FILE)


def read_toml(path: Path) -> dict[str, Any]:
    """Parses a configuration file.

    Raises:
        ConfigError: it cannot be read, or is not TOML.
    """
    try:
        return tomllib.loads(decoded(path.read_bytes()))
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from error
    except ValueError as error:
        raise ConfigError(f"{path} is not valid TOML: {error}") from error


def validate_for_run(config: Config) -> Config:
    """Validates the settings that a running sidecar needs, and fills in its name and peer settings.

    Raises:
        ConfigError: the settings cannot work, for example no agent, or a public listener that anyone may use.
    """
    if config.gateway and config.agent.url:
        raise ConfigError("a gateway has no agent, but --agent is set", "remove --gateway or --agent")
    if config.gateway and config.command:
        raise ConfigError("a gateway has no agent, but a command is given", "remove --gateway or the command")
    if not (config.gateway or config.agent.url or config.command):
        raise ConfigError(
            "no agent is configured",
            "end with -- COMMAND, give --agent http://HOST:PORT or set DHP_SIDECAR_AGENT; --gateway needs none",
        )
    if config.exposed and config.auth.mode == "none":
        raise ConfigError(
            f"host {config.host} is reachable from other machines and callers are not authenticated", AUTHENTICATE
        )
    if config.host in WILDCARDS and not config.public_url:
        also = "; beyond loopback, callers must also be authenticated unless --insecure is given"
        raise ConfigError(
            f"clients cannot call the wildcard address {config.host}",
            f"set --public-url to the address that clients use{also if config.exposed else ''}",
        )
    for url in (config.agent.url, config.agent.endpoint):
        if urlsplit(url).netloc == f"{config.host}:{config.port}":
            raise ConfigError(
                f"the agent URL {url.partition('?')[0]} is this sidecar's own address",
                "give the agent another port",
            )
    _check_user(config)
    config.record.upstreams()
    config.record.recorded_hosts()
    config.record.excepted_hosts()
    config.record.rules()
    _check_workspace(config)
    config.tls.check(config.auth.mode, config.agent.ca_file)
    if config.tls.leaves_grpc_open and config.grpc_port:
        log.warning("the gRPC port stays closed: it cannot demand client certificates unless --tls-ports names it")
        config = replace(config, grpc_port=0)
    config = replace(config, cluster_secret=_strong_cluster_secret(config))
    if config.store.remote and config.peer_urls:
        raise ConfigError(
            "--peers, --pair and --join replicate SQLite files and cannot be combined with a Postgres store",
            "remove them: sidecars that share a database find each other through it",
        )
    if config.store.remote and config.store.bytes_max:
        raise ConfigError(
            "store.bytes_max limits SQLite files and cannot be combined with a Postgres store",
            "remove it, and watch the database server's disk",
        )
    if not config.name:
        remote, port = config.store.remote, config.port
        name = listener_name(config.host, port) if remote else persistent_name(config.store_path, port)
        config = replace(config, name=name)
    return _ready_for_peers(config) if config.peer_urls else config


def _check_user(config: Config) -> None:
    if config.user and not config.command:
        raise ConfigError("--user applies only to an agent that the sidecar starts", "end with -- COMMAND")
    if config.agent_user.is_other and config.peer_urls and not cluster_secret(config):
        raise ConfigError("with --user, the agent could pass for a peer", "give --cluster-secret-file")


def _check_workspace(config: Config) -> None:
    if config.saves_files:
        config.workspace_for("context")
        if config.store.on_failure == "bypass":
            raise ConfigError(
                "--workspace cannot keep unjournalled tasks out of its directory", "set store.on_failure to refuse"
            )


def cluster_secret(config: Config) -> str:
    """Returns the cluster secret from its option or its file; "" if neither is set.

    Raises:
        ConfigError: both are set, or the file cannot be read.
    """
    secret = config.cluster_secret
    if config.cluster_secret_file:
        if secret:
            raise ConfigError(
                "the cluster's secret is given twice", "set either the variable or the file, not both"
            )
        secret = read_secret(config.cluster_secret_file, "--cluster-secret-file")
    return secret


def fallback_secrets(config: Config) -> list[str]:
    """Returns the secrets of ``cluster_secret_fallback_file``, however short."""
    return read_secrets(config.cluster_secret_fallback_file, "--cluster-secret-fallback-file", 1)


def peer_secrets(config: Config) -> tuple[bytes, ...]:
    """Returns the secrets that a peer may prove, the preferred one first. ``config`` is validated for a run."""
    configured = [config.cluster_secret, *(each for each in fallback_secrets(config) if len(each) >= SECRET_LEAST)]
    # Release 0.1 takes a byte order mark for a part of the secret.
    return tuple(dict.fromkeys(text.encode() for each in configured for text in (each, each.removeprefix(BOM))))


def _strong_cluster_secret(config: Config) -> str:
    secret = cluster_secret(config)
    if secret and len(secret) < SECRET_LEAST:
        raise ConfigError(
            f"the cluster's secret has {len(secret)} characters, at least {SECRET_LEAST} are needed",
            f"{MAKE_ONE}; what the short one has encrypted stays readable with --cluster-secret-fallback-file",
        )
    if fallback_secrets(config) and not secret:
        raise ConfigError("there are fallback secrets, but no cluster secret", "give --cluster-secret-file too")
    return secret


def _ready_for_peers(config: Config) -> Config:
    local = all(is_loopback(urlsplit(url).hostname or "") for url in config.peer_urls)
    secret = config.cluster_secret
    if not secret and not local:
        raise ConfigError(
            "some peers are on other machines and there is no cluster secret to authenticate them",
            "give every sidecar the same secret: DHP_SIDECAR_CLUSTER_SECRET_FILE or DHP_SIDECAR_CLUSTER_SECRET",
        )
    host = config.peer_host or ("127.0.0.1" if local else "0.0.0.0")  # noqa: S104 - authenticated
    if not secret and not is_loopback(host):
        raise ConfigError(
            f"peer_host {host} is reachable from other machines and there is no cluster secret",
            "set --cluster-secret-file, or listen for peers on 127.0.0.1",
        )
    return replace(config, peer_host=host)


def listener_name(host: str, port: int) -> str:
    """Returns a name that survives a restart without a file: it is derived from the address listened on.

    Only one process of a network namespace can listen there, whereas host names may repeat.
    """
    identity = secrets.token_hex()
    with suppress(OSError):
        identity = f"{boot_id()} {network_id()} {host} {port or identity}"
    return f"sidecar-{sha256(identity.encode()).hexdigest()[:12]}"


def persistent_name(store: Path, port: int) -> str:
    """Returns the sidecar's generated name, which is persisted in a file beside the store.

    There is one file per port: two sidecars on one store must not share a name, or the newer would replace the
    older. Port 0 does not identify a sidecar, so its name is not persisted; nor is it on a full disk.

    Raises:
        StoreError: the store's directory cannot be used.
        ConfigError: the file is not valid text.
    """
    fresh, path = f"sidecar-{secrets.token_hex(4)}", store.with_name(f"{store.name}-{port}.name")
    if port == 0:
        return fresh
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        stored = path.read_text(encoding="utf-8").strip() if path.exists() else ""
        if not stored:
            path.touch(mode=0o600)
            path.write_text(fresh, encoding="utf-8")
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):  # a sidecar must start on a full disk, to serve reads
            return fresh
        raise StoreError(
            f"the directory of the store {store} cannot be used: {error}",
            "give this user write access to it, or use another --store",
        ) from error
    except UnicodeDecodeError as error:
        raise ConfigError(
            f"{path} does not contain a valid sidecar name: {error}", "delete it, or give --name"
        ) from error
    return stored or fresh


def _validate(config: Config) -> Config:
    if config.max_running and (config.observes or config.store.on_failure == "bypass"):
        other = "--mode observe" if config.observes else "store.on_failure=bypass"
        raise ConfigError(f"--max-running cannot hold with {other}, which holds no message back", "remove one")
    AllowList.parse(config.push.allow)
    if (config.agent.binding, config.agent.protocol_version) == ("GRPC", "0.3"):
        raise ConfigError("the sidecar cannot call an agent over gRPC with A2A 0.3", "use another --agent-binding")
    if config.lease.margin_ms * 2 >= config.lease.ttl_ms:
        raise ConfigError(
            f"lease.margin_ms {config.lease.margin_ms} is too large for lease.ttl_ms {config.lease.ttl_ms}",
            "the margin must be less than half of the ttl",
        )
    taken: dict[int, str] = {}
    for name in ("port", "control_port", "grpc_port", *(("peer_port",) if config.peer_urls else ())):
        port: int = getattr(config, name)
        if port and port in taken:
            flag = f"--{name.replace('_', '-')}"
            raise ConfigError(f"{taken[port]} and {name} are both {port}", f"give {flag} another port")
        taken[port] = name
    if config.recording and (port := config.record.port) and port in taken:
        raise ConfigError(f"{taken[port]} and record.port are both {port}", "give --record-port another port")
    if config.join and (config.peers or config.pair):
        raise ConfigError(
            f"--{'peers' if config.peers else 'pair'} and --join are both given: a sidecar is either a voter or a "
            "non-voter",
            "remove --join if this sidecar is one of the listed addresses; otherwise keep only --join",
        )
    if config.peers and config.pair:
        raise ConfigError("--peers and --pair are both given", "three hosts or more need --peers, two need --pair")
    if config.pair and (count := len(config.peer_urls)) != 2:
        raise ConfigError(
            f"--pair needs 2 addresses but names {count}",
            "list both hosts' peer ports; use --peers for three or more hosts",
        )
    if config.peer_urls and config.front.request_bytes_max > PEERS_TAKE_BYTES:
        text = f"front.request_bytes_max is too large: peers accept at most {PEERS_TAKE_BYTES:,} bytes per request"
        raise ConfigError(text, "set it to 64MiB or less")
    return config
