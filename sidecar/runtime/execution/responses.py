"""An agent's HTTP responses in the journal, from where any sidecar or gateway can give them to the client.

Headers and cookies are secrets, so they are encrypted. They are optional members of existing entries:

- ``error.http`` of a ``reply`` or ``answered`` entry is the response that refused a message;
- ``response`` of an ``answered`` entry is the response that accepted the message at position ``input``;
- ``cookies`` of an ``answered`` entry is the task's cookie jar.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import asdict, replace
from functools import partial
from http import HTTPStatus

from bridge.a2a.protocol.faults import error_object, http_failure_object, refusal_object
from bridge.lifecycle import answered
from bridge.lifecycle.states import GIVEN_UP
from sidecar.base.errors import ConfigError, SecretUnreadable
from sidecar.base.ports import RunEnd, Sealer
from sidecar.base.records import Json
from sidecar.base.responses import AgentResponse, CookieJar, TaskHeaders
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.credentials import ClientCredentials
from sidecar.runtime.journals.journal import OwnedJournal

log = logging.getLogger(__name__)

COOKIE_JOURNAL_INTERVAL_S = 5.0
"""Some load balancers renew their cookie with every poll; a new value is journalled at most this often."""


def seal_response(credentials: ClientCredentials, response: AgentResponse) -> Json:
    """Encodes an HTTP response for the journal: the status in plain text, the rest encrypted."""
    if not credentials.options.keep_credentials:
        response = replace(response, headers=tuple(pair for pair in response.headers if pair[0] != "set-cookie"))
    return {"status": response.status, "sealed": _seal(credentials.sealer, response.to_json())}


def error_of(end: RunEnd) -> Json:
    """Returns the JSON-RPC error for the sender of a failed request: the agent's own, or a derived one."""
    if end.refuses_caller:
        return refusal_object(end.status, f"The agent refuses the credentials: {end.detail}", end.challenge)
    if end.error is not None and (end.response is None or type(end.error.get("code")) is int):
        return end.error
    if end.response is not None and end.status != HTTPStatus.INTERNAL_SERVER_ERROR:
        return http_failure_object(end.status, end.detail, end.response.header("retry-after"))
    return error_object("InvalidAgentResponse", unusable_response(end))


def unusable_response(end: RunEnd) -> str:
    """Returns the error text for an unusable answer from the agent."""
    status = f" (HTTP status {end.status})" if end.status else ""
    return f"The agent's answer cannot be used{status}: {end.detail or end.kind.value}"


def unseal_response(sealer: Sealer, sealed: Json) -> AgentResponse:
    """Decodes the output of ``seal_response``. Returns only the status if this sidecar lacks the key."""
    return AgentResponse.from_json(_unseal(sealer, sealed.get("sealed", "")) or sealed)


class TaskResponses:
    """Journals the response headers and the cookies of one task."""

    def __init__(self, env: Environment, credentials: ClientCredentials, journal: OwnedJournal) -> None:
        self._env, self._credentials = env, credentials
        self._journal = journal
        self._jar = CookieJar(**_unseal(credentials.sealer, journal.handoff.cookies))
        self._journalled_cookies = dict(self._jar.cookies)
        self._journalled_at = float("-inf")

    def for_task(self, request: Mapping[str, str]) -> TaskHeaders:
        """Returns the headers, with the task's cookies, for a request that reads, follows or cancels it."""
        return TaskHeaders(request, self._jar, partial(self._received, self._jar, None))

    def for_message(self, request: Mapping[str, str], position: int | None, *, new_run: bool) -> TaskHeaders:
        """Returns the headers, with the task's cookies, for sending a message to the agent.

        Args:
            request: the client's request headers.
            position: the message's journal position, 0 for the first; None if no client waits for the response.
            new_run: the message begins a task at the agent, which must not be pinned to the lost run's process.
        """
        if new_run:
            self._jar = CookieJar()
        # A cookie may be a session: it must not let a caller with other credentials in.
        jar = self._jar if not position or self._jar.belongs_to(request) else CookieJar()
        return TaskHeaders(request, jar, partial(self._received, jar, position))

    def _received(self, jar: CookieJar, position: int | None, response: AgentResponse, to_message: bool) -> None:
        handoff = self._journal.handoff
        if response.status >= 300 or handoff.terminal is not None or handoff.state in GIVEN_UP:
            return
        sealed, cookies = None, None
        if to_message and jar.cookies:
            self._jar = jar
        if to_message and position is not None and response.headers:
            sealed = seal_response(self._credentials, response)
        if self._jar.cookies != self._journalled_cookies and self._env.config.agent.keep_credentials:
            now = self._env.clock.monotonic()
            if (
                to_message
                or self._jar.cookies.keys() != self._journalled_cookies.keys()
                or now - self._journalled_at > COOKIE_JOURNAL_INTERVAL_S
            ):
                self._journalled_cookies, self._journalled_at = dict(self._jar.cookies), now
                cookies = _seal(self._credentials.sealer, asdict(self._jar))
        if sealed is not None or cookies is not None:
            record = answered.HeadersReceived(position or 0, sealed, cookies)
            self._journal.write([answered.draft(record)], may_wait=True)


def _seal(sealer: Sealer, value: Json) -> str:
    try:
        return sealer.seal(value)
    except ConfigError as error:
        log.warning("the agent's response headers cannot be encrypted and are left out: %s", error)
        return ""


def _unseal(sealer: Sealer, text: str) -> Json:
    try:
        return sealer.unseal(text) if text else {}
    except (SecretUnreadable, ConfigError) as error:
        log.warning("the agent's response headers cannot be decrypted and are left out: %s", error)
        return {}
