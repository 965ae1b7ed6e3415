"""The agent's last known card, saved in the store so that the sidecar can start while the agent is down.

The card gives the A2A paths and the default group name. Messages accepted before the agent first answers must
already carry the group, or no standby would take them over.
"""

from __future__ import annotations

import logging
from typing import Protocol

from bridge.a2a.cards.source import default_group, is_real
from bridge.jsontext import parse, write
from bridge.lifecycle.groups import agent_name, differs_only_in_command, group_of_command, is_same_card
from bridge.lifecycle.queue import label
from sidecar.base.errors import StoreError
from sidecar.base.ports import AgentLink, KeyValue, QueueIndex, WorkScan
from sidecar.runtime.concurrency import read_with_retry
from sidecar.runtime.environment import Environment
from sidecar.runtime.sessions import OwnLease, PeerDirectory

log = logging.getLogger(__name__)


def group_card_key(group: str) -> str:
    """Returns the store key of a group's card."""
    return f"group {group}"


def listing_key(group: str, callers: str = "") -> str:
    """Returns the store key that says whether a group's agent answers ListTasks for a kind of caller.

    Without ``callers``, the key says only that such answers are noted for the group. Releases up to 0.6.0 did not.
    """
    return f"lists {callers} in {group}"


def _cardless_group(env: Environment, lease: OwnLease, link: AgentLink) -> str:
    """Returns the default group of an agent without a card. Nothing shows that another host has the same agent."""
    config = env.config
    host = f" on {lease.name}" if config.store.remote or config.peer_urls or config.join else ""
    return f"unnamed-{config.program or link.endpoint}{host}"


class CardStorage(KeyValue, QueueIndex, WorkScan, Protocol):
    """The store operations that ``CardStore`` uses."""


class CardStore:
    """Saves and loads the local agent's card, and sets the session's group from it."""

    def __init__(self, env: Environment, lease: OwnLease, link: AgentLink, store: CardStorage) -> None:
        self._env, self._lease, self._link, self._store = env, lease, link, store
        self._recalled = False
        # Many hosts share a database, and the same address may be a different agent on each.
        self._key = f"card {link.endpoint}" + (f" of {lease.name}" if env.config.store.remote else "")

    async def load(self) -> None:
        """Loads the saved card, which is used until the agent serves its own.

        Raises:
            StoreError: the store cannot be read.
        """
        card = await read_with_retry(lambda: self._store.get_value(self._key))
        if card is not None:
            self._link.card = parse(card)
            self._recalled = not (self._lease.group or self._env.config.gateway)
            if self._recalled:
                self._take_name()
                self._lease.presumed_group = self._lease.group if await read_with_retry(self._is_unused) else ""

    async def _is_unused(self) -> bool:
        """Whether the group is this command's alone, and no task of an earlier process needs it."""
        group = self._lease.group
        if agent_name(group) == group:
            return False
        queue = await self._store.queue_size(label(group))
        return not ((queue and queue.length) or await self._store.handoffs_at_work())

    async def may_lack_card(self) -> bool:
        """Returns whether the agent may be served without a card, which is not so if its group has one.

        A sidecar that authenticates callers serves A2A only at the paths of a card.
        """
        card = await read_with_retry(lambda: self._store.get_value(group_card_key(self._lease.group)))
        return self._env.config.auth.mode == "agent" and not (card and is_real(parse(card)))

    def was_read(self) -> None:
        """Sets the group from the first card that the agent itself serves, unless a group is configured."""
        if self._link.card is not None and (self._recalled or not self._lease.group):
            self._take_name()
            self._recalled = not (self._link.ready and is_real(self._link.card))

    async def save(self) -> None:
        """Saves the card for the next start and for gateways."""
        card = write(self._link.card).decode()
        try:
            if not self._env.config.gateway:
                await self._store.put_value(listing_key(self._lease.group), "noted")
            await self._store.put_value(self._key, card)
            await self._store.put_value(group_card_key(self._lease.group), card)
        except StoreError as error:
            log.warning("could not store the agent's card: %s", error)

    def _take_name(self) -> None:
        if not is_real(self._link.card):
            self._lease.group = _cardless_group(self._env, self._lease, self._link)
            return
        config, name = self._env.config, default_group(self._link.card or {})
        is_unrelated = config.command and "store.url" not in config.explicit
        self._lease.group = group_of_command(name, config.program, config.port) if is_unrelated else name


class Predecessors:
    """Finds the groups that this agent had under other commands, or before its card. Raises ``StoreError``."""

    def __init__(
        self, env: Environment, lease: OwnLease, peers: PeerDirectory, link: AgentLink, store: KeyValue
    ) -> None:
        self._lease, self._peers, self._link, self._store = lease, peers, link, store
        self._cardless = _cardless_group(env, lease, link)

    async def include(self, group: str) -> bool:
        """Returns whether a group has no live sidecar, and had this one's card and port."""
        if group == self._cardless != self._lease.group:
            return True
        is_presumed = bool(group) and group == self._lease.presumed_group != self._lease.group
        if not (is_presumed or differs_only_in_command(group, self._lease.group)):
            return False
        others = (row for row in self._peers.alive(await self._peers.recent()) if row.name != self._lease.name)
        if any(row.group == group for row in others):
            return False
        card = await self._store.get_value(group_card_key(group))
        return is_presumed or (card is not None and is_same_card(parse(card), self._link.card or {}))

    async def all(self) -> list[str]:
        """Returns all such groups."""
        names = await self._store.value_names(group_card_key(""))
        return [group for group in sorted(names) if await self.include(group)]
