"""Holds this process to its group's requirement for authentication (``bridge.a2a.auth.requirements``).

A process that lacks a required check serves no callers. An owner also checks what other processes hand it through
the store, because those may lack its options.
"""

from __future__ import annotations

import asyncio
import hmac
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from bridge.a2a.auth import requirements as rules
from bridge.a2a.auth.requirements import Declaration, Requirement
from bridge.entries import DispatchedBody
from sidecar.base.config import Config
from sidecar.base.config.callers import AuthOptions
from sidecar.base.errors import ConfigError, RequirementUnmet, StoreError
from sidecar.base.ports import KeyValue
from sidecar.base.records import Json
from sidecar.base.util.background import wait_for_event

log = logging.getLogger(__name__)

REQUIRES = "requires "
"""A declaration is stored as a name with this prefix, so concurrent writers cannot overwrite each other."""

PROOF = "proof"
READ_EVERY_S, STARTING_S = 1.0, 0.1


def checks_of(config: Config) -> frozenset[str]:
    """Returns the checks that a configuration makes, and that a process with fewer options would omit."""
    auth, checks = config.auth, set[str]()
    if auth.mode != "none":
        checks.add(rules.NOT_NONE)
    if auth.by_sidecar:
        checks |= {rules.BY_SIDECAR, rules.MODE + auth.mode}
        if auth.forward_credentials:
            checks.add("auth.forward_credentials")
    elif (a2a := config.tls_of("a2a")) is not None and a2a.require_certificate:
        checks.add(rules.CLIENT_CERTIFICATES)
    if auth.mode == "header":
        checks.add(f"auth.header={auth.header.lower()}")
    if auth.mode == "jwt":
        refused = {*AuthOptions().algorithms.split(",")} - {*auth.algorithms.split(",")}
        checks |= {f"auth.algorithms without {each}" for each in refused}
        checks |= {f"auth.jwt.require for the claim {each}" for each in auth.jwt.claims}
    if config.operator_token_file:
        checks |= rules.OF_OPERATORS
    elif config.cluster_secret:
        checks.add(rules.OPERATOR_LOGIN)
    return frozenset(checks)


async def _complete(_force: bool) -> bool:
    return True


class GroupRequirement:
    """Declares this process's checks, and compares them with those that the store's groups require.

    Args:
        store: holds the declarations.
        keys: returns keys derived from those that the group shares, the current one first.
        group: returns this process's group; "" while it is unknown.

    Attributes:
        declarations: the encoded declarations that are known, and apply whether or not they are stored yet.
        query_peers: in a cluster, fetches the other hosts' declarations, again if its argument is true. Returns
            whether the cluster has been heard since the start.
        peers_are_silent: some were connected at the last query, and none of them has confirmed its declarations.
    """

    def __init__(
        self, config: Config, store: KeyValue, keys: Callable[[], Sequence[bytes]], group: Callable[[], str]
    ) -> None:
        self._config, self._store, self._keys, self._group = config, store, keys, group
        self._checks = self._satisfies = checks_of(config)
        if config.auth.by_sidecar or config.exposed:  # if exposed, the agent is known to authenticate
            self._satisfies |= {rules.CLIENT_CERTIFICATES}
        self.declarations: frozenset[str] = frozenset()
        self.query_peers: Callable[[bool], Awaitable[bool]] = _complete
        self.peers_are_silent = False
        self._required: dict[str, Requirement] = {}
        self._problems: dict[str, str] = {}
        self._declared_for = ""
        self._announced_for: str | None = None
        self._synced = False
        self._due = asyncio.Event()

    @property
    def problem(self) -> str:
        """Why this process may serve no callers, or ""."""
        return self._problem(self._group())

    @property
    def operators_problem(self) -> str:
        """Why this process may serve no operators, or ""."""
        return rules.unmet_for_operators(self._required, self._checks)

    @property
    def authenticates(self) -> bool:
        """Whether this process or any group of the store authenticates callers."""
        return rules.authenticates(self._required, self._checks)

    def needs_certificates(self) -> bool:
        """Returns whether the group requires client certificates, and this process demands none."""
        required = self._required.get(self._group(), Requirement())
        return rules.CLIENT_CERTIFICATES in required.checks - self._checks

    @property
    def is_declared(self) -> bool:
        """Whether the group has a requirement."""
        return self._group() in self._required

    @property
    def closed_groups(self) -> list[str]:
        """The other groups of the store whose tasks this process may not serve."""
        own = self._group()
        return [name for name, each in self._required.items() if name != own and each.unmet(self._satisfies)]

    async def check(self) -> None:
        """Raises RequirementUnmet unless callers may be served. During a cluster's start, it asks peers first."""
        is_announced = await self.announce()
        is_restarting = self.is_declared and not self._synced  # it may answer from its own store
        if self.peers_are_silent and not (is_announced or is_restarting):
            raise RequirementUnmet("This process's peers have yet to confirm what its group requires; ask again")
        if self.problem:
            raise RequirementUnmet("This process lacks options that its group requires; its /readyz names them")

    # --- declarations -----------------------------------------------------------------------------------------

    async def load(self) -> set[str]:
        """Reads and applies the stored declarations, and returns them. Raises StoreError."""
        stored = await self._store.value_names(REQUIRES)
        self.add(stored)
        return stored

    async def refresh(self, *, requery_peers: bool = False) -> None:
        """Reads the declarations, adds this process's own once its group is known, and stores the new ones.

        Raises:
            StoreError: they could not be read. A failed write is left to the next call.
        """
        self._synced = await self.query_peers(requery_peers)
        stored = await self.load()
        if self._synced and (group := self._group()) and group != self._declared_for:
            own, self._declared_for = self._own(group), group
            self.add([own.encode()] if own else [])
        with suppress(StoreError):
            for each in self.declarations - stored:
                await self._store.put_value(REQUIRES + each, "")

    async def announce(self) -> bool:
        """Gives peers this process's declaration, once, and returns whether that is done.

        Tasks wait for it, because they may outlive this process.
        """
        group, declared_for = self._group(), self._declared_for
        if group != self._announced_for:
            with suppress(StoreError):
                await self.refresh()
                if self._declared_for != declared_for:
                    await self.query_peers(False)
                if self._synced and not self.peers_are_silent:
                    self._announced_for = group
        return group == self._announced_for

    def add(self, declarations: Iterable[str]) -> None:
        """Applies encoded declarations at once. ``run_forever`` stores them."""
        if (known := self.declarations.union(declarations)) != self.declarations:
            self.declarations, self._required, self._problems = known, rules.requirements_of(known), {}
            self._due.set()

    def group_changed(self) -> None:
        """Causes a refresh at once."""
        self._due.set()

    async def run_forever(self) -> None:
        """Follows the store until cancelled. A process that has met the requirement stays up for its tasks.

        Raises:
            ConfigError: this process has never met it.
        """
        contacted, logged = False, ""
        while True:
            self._due.clear()
            with suppress(StoreError):  # the last known requirement stands
                await self.refresh()
            if self._synced:
                await self.announce()
            problem = self.problem
            if problem and self._synced and not contacted:
                raise self._refusal()
            if problem != logged and contacted:
                log.error("%s", f"all callers are refused: {self._refusal()}" if problem else "callers are served")
            contacted, logged = contacted or (self._synced and self.is_declared and not problem), problem
            await wait_for_event(self._due, READ_EVERY_S if self._synced else STARTING_S)

    def _refusal(self) -> ConfigError:
        """Returns ``problem`` as an error for the operator."""
        revision = self._required.get(self._group(), Requirement()).revision + 1
        return ConfigError(
            self.problem,
            "give every sidecar and gateway of a group the same auth options and key; to change the requirement "
            f"on purpose, add --auth-revision {max(revision, 1)}",
        )

    def _own(self, group: str) -> Declaration | None:
        config = self._config
        key = "" if config.auth.mode == "none" else next(iter(self._fingerprints()), "")
        own = Declaration(group, config.auth.revision, tuple(sorted(self._checks)), key)
        required = self._required.get(group, Requirement())
        lacking = required._replace(checks=required.checks - (self._satisfies - self._checks))
        return rules.declaration_for(own, lacking, gateway=config.gateway)

    def _problem(self, group: str) -> str:
        if group not in self._problems:
            required, gateway = self._required.get(group, Requirement()), self._config.gateway
            replaces = self._config.auth.revision > max(required.revision, 0)
            unmet = [] if replaces else required.unmet(self._satisfies, self._fingerprints() if gateway else None)
            text = f"group {group} requires what this {'gateway' if gateway else 'sidecar'} lacks: "
            self._problems[group] = text + "; ".join(unmet) if unmet else ""
        return self._problems[group]

    def _fingerprints(self) -> list[str]:
        try:
            return [hmac.digest(key, b"fingerprint", "sha256")[:8].hex() for key in self._keys()]
        except ConfigError:  # the key file cannot be created
            return []

    # --- work that one process hands to another ---------------------------------------------------------------

    def proof(self, task: str, kind: str) -> Json:
        """Returns the field which shows an owner that the caller behind a dispatch or inbox item was verified."""
        auth = self._config.auth
        return {PROOF: _mac(self._keys()[0], auth.mode, task, kind)} if auth.by_sidecar else {}

    async def mode_needed_for(self, principal: str) -> str:
        """Returns the required mode if a new task may not have this creator, else ""."""
        if await self._holds(lambda: self._in_force(self._group()).admits(principal)):
            return ""
        return min(self._in_force(self._group()).modes, default="other than agent or none")

    async def accepts(self, task: str, kind: str, body: Mapping[str, Any], dispatched: DispatchedBody) -> bool:
        """Returns whether an owner may act on a dispatch or an inbox item.

        Earlier releases add no proof. They keep a caller to the tasks of its own principal, so without one the
        task's creator must be authenticated. A gateway's dispatch always needs one: gateways are upgraded first.

        ``kind`` is ``dispatched``, or the inbox item's kind.

        Raises:
            StoreError: the requirement cannot be read.
        """
        return await self._holds(lambda: self._is_proven(task, kind, body, dispatched))

    async def _holds(self, test: Callable[[], bool]) -> bool:
        """Fails a test only against a fresh requirement, since the known one may just have been lifted."""
        if test():
            return True
        await self.refresh(requery_peers=True)
        return test()

    def _is_proven(self, task: str, kind: str, body: Mapping[str, Any], dispatched: DispatchedBody) -> bool:
        required = self._in_force(dispatched.get("group") or self._group())
        if rules.BY_SIDECAR not in required.checks:
            return True
        if PROOF not in body:
            return "via" not in body and required.admits(dispatched["key"]["principal"])
        modes, presented = required.modes or {self._config.auth.mode}, str(body[PROOF]).encode()
        proofs = (_mac(key, mode, task, kind) for key in self._keys() for mode in modes)
        return any(hmac.compare_digest(presented, each.encode()) for each in proofs)

    def _in_force(self, group: str) -> Requirement:
        """Returns a group's requirement. This process's own checks count until it has declared them."""
        required = self._required.get(group, Requirement())
        pending = group == self._group() and group != self._declared_for
        return required._replace(checks=required.checks | self._checks) if pending else required


def _mac(key: bytes, mode: str, task: str, kind: str) -> str:
    return hmac.digest(key, f"{mode} {kind} {task}".encode(), "sha256")[:16].hex()
