"""Clients' credentials in journal entries.

``headers`` holds a request's headers, encrypted. ``digests`` holds only enough to recognise the same credentials
again. It is needed with ``agent.keep_credentials = false``, and between peers without a common key; for those it
is salted instead of encrypted.
"""

from __future__ import annotations

import secrets
import zlib
from collections.abc import Mapping
from typing import Any, Final

from bridge.a2a.auth.credentials import Credentials, Pairs, declared_names, differ_only_in_proofs, find
from bridge.a2a.protocol.routes import ROUTE
from bridge.a2a.task.journal_fold import message_of
from bridge.jsontext import write
from bridge.lifecycle import answered
from sidecar.base.errors import ConfigError, SecretUnreadable
from sidecar.base.exchange import ClientRequest
from sidecar.base.ports import AgentLink, Sealer
from sidecar.base.records import Json
from sidecar.base.responses import CALLER
from sidecar.runtime.environment import Environment

HEADERS: Final = "headers"
DIGESTS: Final = "digests"

REQUEST_BYTES_MAX = 256 << 10
"""The bytes of a larger request are not kept beside its parsed message."""

_OF_EVERY_CLIENT = frozenset({"user-agent", "a2a-extensions", "x-a2a-extensions", CALLER, ROUTE})
"""Headers that carry no credentials. If a request has no others, nothing is stored."""


class ClientCredentials:
    """Converts between a request's headers and the credential fields of journal entries.

    Args:
        sealer: encrypts what is stored.
        link: its card names the headers that carry credentials.

    Attributes:
        options: the ``agent`` settings, which say whose credentials the agent is called with.
    """

    def __init__(self, env: Environment, sealer: Sealer, link: AgentLink) -> None:
        self._env, self._link = env, link
        self.sealer, self.options = sealer, env.config.agent

    def headers_to_store(self, headers: Mapping[str, str]) -> Json:
        """Returns the entry field with a request's encrypted headers, or {} if none need storing."""
        if not self.options.keep_credentials or headers.keys() <= _OF_EVERY_CLIENT:
            return {}
        return {HEADERS: self.sealer.seal({**headers})}

    def credentials_to_store(self, headers: Mapping[str, str]) -> Json:
        """Returns the entry field by which a request's caller is recognised later."""
        stored = self.headers_to_store(headers)
        if self.options.keep_credentials and (self._env.config.shares_key or not stored):
            return stored
        credentials = self.credentials_of(headers).salted(
            "" if self._env.config.shares_key else secrets.token_hex(16)
        )
        digests = {
            "exact": sorted(credentials.exact),
            "subjects": sorted(credentials.subjects),
            "salt": credentials.salt,
        }
        return {**stored, DIGESTS: self.sealer.seal(digests) if self._env.config.shares_key else digests}

    def request_to_store(self, request: ClientRequest | None, dispatched: Json) -> Json:
        """Returns the entry field with a client's encrypted request; {} if a re-run will have to write its own."""
        if request is None or not self.options.keep_credentials or len(request.body) > REQUEST_BYTES_MAX:
            return {}
        try:
            return {"request": {"sealed": self.sealer.seal(request.to_json(write(message_of(dispatched))))}}
        except ConfigError:  # there is no key, and none can be made
            return {}

    def stored_request(self, body: Mapping[str, Any]) -> ClientRequest | None:
        """Returns the client's request in an entry; None if it was not kept or cannot be read."""
        try:
            return ClientRequest.from_json(self.sealer.unseal(body["request"]["sealed"]), write(message_of(body)))
        except (KeyError, ConfigError, SecretUnreadable, zlib.error):
            return None

    def grant_of(self, headers: Mapping[str, str]) -> answered.CredentialsAccepted:
        """Returns the record that the agent accepted a request's credentials."""
        return answered.CredentialsAccepted(self._env.clock.wall_ms(), self.credentials_to_store(headers))

    def secrets_of(self, headers: Mapping[str, str]) -> Pairs:
        """Returns the credentials among a request's headers."""
        return find(headers, declared_names(self._link.card))

    def may_be_same_caller(self, body: Mapping[str, Any], headers: Mapping[str, str]) -> bool:
        """Returns whether a request has credentials, and differs from an entry's only in its proofs."""
        first, later = self.secrets_of(self.stored_headers(body) or {}), self.secrets_of(headers)
        return bool(later) and differ_only_in_proofs(first, later)

    def credentials_of(self, headers: Mapping[str, str]) -> Credentials:
        """Returns the digests of a request's credentials."""
        return Credentials.of(self.secrets_of(headers))

    def stored_headers(self, body: Mapping[str, Any]) -> Mapping[str, str] | None:
        """Returns the request's headers in an entry; None if they were not kept or cannot be read."""
        try:
            return self.sealer.unseal(body[HEADERS]) if HEADERS in body else None
        except SecretUnreadable:
            return None

    def stored_credentials(self, body: Mapping[str, Any]) -> Credentials | None:
        """Returns the digests of the credentials in an entry; None if they are missing or unreadable."""
        try:
            if digests := body.get(DIGESTS):
                stored = digests if isinstance(digests, dict) else self.sealer.unseal(digests)
                return Credentials(frozenset(stored["exact"]), frozenset(stored["subjects"]), stored["salt"])
            if HEADERS in body:
                return self.credentials_of(self.sealer.unseal(body[HEADERS]))
        except SecretUnreadable:
            return None
        return Credentials() if self.options.keep_credentials else None


def put_in_force(body: Mapping[str, Any]) -> answered.CredentialsInForce:
    """Returns the grant after which the task runs with an entry's credentials."""
    return answered.CredentialsInForce(body[HEADERS])
