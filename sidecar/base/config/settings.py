"""``Config``: the options that belong to no section, the sections, and the values that follow from them."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Literal
from urllib.parse import urlsplit

from bridge.calls.stored.ledger import FILES_TARGET
from sidecar.base.config.callers import AuthOptions, LimitOptions
from sidecar.base.config.options import (
    Option,
    authority,
    is_loopback,
    option,
    table,
)
from sidecar.base.config.paths import SQLITE
from sidecar.base.config.recording import ChildOptions, RecordOptions
from sidecar.base.config.sections import (
    AgentOptions,
    ConversationOptions,
    FrontOptions,
    JournalOptions,
    LeaseOptions,
    LogOptions,
    MemoryOptions,
    PushOptions,
    QueueOptions,
    StoreOptions,
    TakeoverOptions,
)
from sidecar.base.config.store_url import redacted
from sidecar.base.config.tls import TlsOptions
from sidecar.base.config.workspace import WorkspaceOptions
from sidecar.base.net.tls import TlsFiles
from sidecar.base.util.users import User, find_user

# The formatter is off to keep the table compact.
# fmt: off


@dataclass(frozen=True, slots=True)
class Config:
    """All validated settings of one sidecar. Created by ``load``."""

    agent: AgentOptions = field(default_factory=AgentOptions)
    attach: str = option(
        "", "directory through which a separately run agent attaches, to be protected as under run --; in a "
        "container, a volume at /dhp", flag="--attach", shown="none"
    )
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
        "file with the keys for what is stored encrypted, one per line: the first encrypts, all "
        "decrypt; must be the same for sidecars that take over from each other", flag="--secret-key-file",
        shown="the cluster's secret, else a random one stored beside the store"
    )
    encrypt_content: bool = option(
        False,
        "encrypt all content in the store with secret_key_file; the store then stays encrypted, and losing the "
        "key loses its tasks", flag="--encrypt-content"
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
    unrecorded: Literal["auto", "rerun", "review"] = option(
        "auto", "what follows the loss of a run that used something unrecorded: auto waits for an operator if a "
        "re-run would repeat it, and without run -- or --attach is rerun; rerun runs the task again with a "
        "notice; review always waits, also if the run was not observed", flag="--unrecorded"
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
    def attaches(self) -> bool:
        """Whether the agent's keeper connects by itself. A gateway ignores a shared file's option."""
        return bool(self.attach) and not (self.gateway or self.command)

    @property
    def attach_path(self) -> Path:
        """The directory of ``attach``."""
        return Path(self.attach).expanduser().absolute()

    @property
    def role(self) -> str:
        """The sidecar's role: "gateway", "standby" or "sidecar"."""
        if self.gateway:
            return "gateway"
        return "standby" if self.join else "sidecar"

    @property
    def has_keeper(self) -> bool:
        """Whether the agent is to run below a keeper, so that all of its work is recorded."""
        return bool(self.command) or self.attaches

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
    def guards_repeats(self) -> bool:
        """Whether an unrecorded write happens again only after a review."""
        is_auto = self.unrecorded == "auto" and self.has_keeper and self.recording and not self.observes
        return is_auto or self.reviews_unrecorded

    @property
    def max_running(self) -> int:
        """The limit on the local agent's turns, or 0. A gateway has no agent."""
        return 0 if self.gateway else self.queue.running_max

    @property
    def restore_mode(self) -> str:
        """``conversation.restore`` as it applies. Only a keeper is certain to see each start of the agent."""
        mode = self.conversation.restore
        is_watched = self.has_keeper and self.recording and (self.has_kills or not self.offline)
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
        wanted = self.record.routes or self.record.hosts or self.has_keeper
        return bool(wanted) and not (self.gateway or self.record.disabled)

    @property
    def stores_requests(self) -> bool:
        """Whether a recorded call's request is stored."""
        return bool(self.record.requests or self.has_keeper) and not self.record.no_requests

    def records(self, target: str) -> bool:
        """Returns whether the calls to a recording's target, which is a route or a host, are recorded."""
        if target == FILES_TARGET:
            return self.saves_files
        return self.recording and self.record.covers(target, every_host=self.has_keeper)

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
        if self.attaches:
            kept_out |= {"record.directory": Path(self.record.directory)} if self.record.directory else {}
            kept_out |= {"the directory of --attach": self.attach_path}
        return self.workspace.path_for(context, kept_out, follows_links=not self.attaches)

    @property
    def exposed(self) -> bool:
        """Whether other machines reach the agent with no check by the sidecar, and without ``insecure``."""
        ports = map(self.tls_of, ("a2a", "grpc") if self.grpc_port else ("a2a",))
        certified = all(each is not None and each.require_certificate for each in ports)
        return not (is_loopback(self.host) or self.insecure or self.auth.by_sidecar or certified)

    @property
    def has_local_clients(self) -> bool:
        """Whether an attached agent's card sends clients to loopback, as to a container's published port."""
        return self.attaches and is_loopback(urlsplit(self.public_url).hostname or "")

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
        return (self.host, self.public_url, *self.allowed_hosts.replace(",", " ").split())

    @property
    def peer_urls(self) -> tuple[str, ...]:
        """The configured peer URLs. They may include this sidecar's own, except with ``join``."""
        has_peers = self.peers or self.pair or self.join
        return tuple(has_peers.split(",")) if has_peers else ()


# fmt: on
OPTIONS: tuple[Option, ...] = table(Config)
