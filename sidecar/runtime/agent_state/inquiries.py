"""Questions to an agent with a caller's credentials, to learn what the agent allows that caller.

A run is known only to the agent that has it, and often only that agent's own sidecar can reach it. Gateways and
other hosts therefore send their question to that sidecar. Question and reply are encrypted with the sidecars'
shared key, so no client can ask, and no reply can be forged. Peers without a secret use the asked sidecar's
session nonce instead, which clients do not see either.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from bridge.a2a.auth.access import AgentTask, Answer, TaskAccess, answer_of_failure, tasks_in
from bridge.a2a.protocol.faults import refusal_object
from sidecar.base.errors import AgentError, RpcError, SecretUnreadable, StoreError
from sidecar.base.ports import AgentLink, EndKind, RunEnd, Sealer
from sidecar.base.records import Json, SessionRow
from sidecar.base.responses import AgentResponse
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.environment import Environment
from sidecar.runtime.sessions import OwnLease, PeerDirectory

TIMEOUT_S = 5.0
PAGES_MAX = 10

Post = Callable[[str, bytes], Awaitable[bytes]]
"""Sends a question to the sidecar at a URL and returns its reply. Raises ``AgentError``."""


class Question(NamedTuple):
    """An A2A request, with the agent's ids and a caller's headers. A list is read for up to ``pages`` pages."""

    method: str
    params: Json
    headers: Mapping[str, str]
    pages: int = 1


@dataclass(frozen=True, slots=True)
class Reply:
    """The agent's response to a question, without any content of a task.

    Attributes:
        answer: its meaning.
        tasks: the tasks that it shows, by the agent's ids.
        error: its JSON-RPC error, or the one that stands for its HTTP refusal.
        response: its HTTP failure.
    """

    answer: Answer
    tasks: Mapping[str, AgentTask] = field(default_factory=dict)
    error: Json = field(default_factory=dict)
    response: AgentResponse | None = None

    @classmethod
    def of_failure(cls, end: RunEnd) -> Reply:
        """Returns the reply for a request that the agent did not answer with a result."""
        error = end.error or {}
        if end.refuses_caller:
            error = refusal_object(end.status, f"The agent refuses the credentials: {end.detail}", end.challenge)
        return cls(answer_of_failure(end.status, end.error), error=error, response=end.response)

    def raise_if_refused(self) -> None:
        """Raises the agent's error as its caller should get it, if the agent has refused the caller."""
        if self.answer is Answer.REFUSED:
            raise RpcError.of(self.error).with_response(self.response)


NO_REPLY = Reply(Answer.SILENT)


def in_tenant(tenant: str, **params: object) -> Json:
    """Returns a request's parameters, with the tenant if there is one."""
    return {**params, "tenant": tenant} if tenant else params


async def query_local_agent(link: AgentLink, question: Question) -> Reply:
    """Asks this sidecar's agent."""
    method, params, headers, pages = question
    tasks: dict[str, AgentTask] = {}
    try:
        async with asyncio.timeout(TIMEOUT_S):
            for _ in range(pages):
                result = await link.call(method, params, headers)
                if isinstance(result, RunEnd):
                    return _too_large(params) if result.kind is EndKind.TOO_LARGE else Reply.of_failure(result)
                tasks |= tasks_in(result)
                if not result.get("nextPageToken"):
                    break
                params = {**params, "pageToken": str(result["nextPageToken"])}
    except (AgentError, TimeoutError):
        return NO_REPLY
    return Reply(Answer.FOUND, tasks)


def _too_large(params: Json) -> Reply:
    """Returns the reply for a result above the size limit: the agent has shown the task, at least."""
    return Reply(Answer.FOUND, {params["id"]: AgentTask("", ())}) if "id" in params else Reply(Answer.MISSING)


class Inquiries:
    """Asks the agents of a group.

    Args:
        post: reaches other sidecars.
        sealer: uses the sidecars' shared key. It may open a reply with any older one, since that needs a nonce.
        for_questions: likewise, with only the keys that authenticate a request.
        sealer_of: returns a sealer for a secret.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, lease: OwnLease, peers: PeerDirectory, agent: LocalAgent, post: Post,
        sealer: Sealer, for_questions: Sealer, sealer_of: Callable[[str], Sealer],
    ) -> None:  # fmt: skip
        self._env, self._lease, self._peers, self._agent = env, lease, peers, agent
        self._post, self._sealer_of = post, sealer_of
        self._shared_sealer, self._for_questions = sealer, for_questions

    async def query(self, question: Question, task: TaskAccess, *, anywhere: bool = False) -> Reply:
        """Asks the agent that has a task's run or, if that is silent, another one of the task's group.

        Args:
            question: the question.
            task: says where the run is.
            anywhere: the question is only whether the credentials are valid, so the nearest agent will do.
        """
        local = self._agent.link.ready and task.group in ("", self._lease.group)
        local_first = local and (anywhere or task.endpoint in ("", self._agent.endpoint))
        if (
            local_first
            and (reply := await query_local_agent(self._agent.link, question)).answer is not Answer.SILENT
        ):
            return reply
        for sidecar in await self._sidecars(task):
            if (reply := await self._query_sidecar(sidecar, question)).answer is not Answer.SILENT:
                return reply
        return await query_local_agent(self._agent.link, question) if local and not local_first else NO_REPLY

    async def answer(self, sealed: bytes) -> bytes:
        """Answers another sidecar's question.

        Raises:
            SecretUnreadable: it does not come from a sidecar that has the key.
        """
        vault = self._sealer(self._lease.session, self._for_questions)
        inquiry = vault.unseal(sealed.decode("ascii", "replace")).get("inquiry")
        if not isinstance(inquiry, list):
            raise SecretUnreadable("the encrypted value is not a question")
        nonce, *question = inquiry
        reply = (
            await query_local_agent(self._agent.link, Question(*question)) if self._agent.link.ready else NO_REPLY
        )
        tasks = {id_: [each.context, [*each.messages]] for id_, each in reply.tasks.items()}
        response = reply.response and reply.response.to_json()
        return vault.seal({nonce: [reply.answer.value, tasks, reply.error, response]}).encode()

    async def _sidecars(self, task: TaskAccess) -> list[SessionRow]:
        """Returns up to two other sidecars with a ready agent, the one that has the run first."""
        try:
            sessions = await self._peers.live_sessions()
        except StoreError:
            sessions = self._peers.alive(self._peers.known)
        group = task.group or self._lease.group
        ready = [
            row for row in sessions if row.ready and row.group == group and row.session != self._lease.session
        ]
        return sorted(ready, key=lambda row: row.name != task.host)[:2]

    def _sealer(self, session: str, shared: Sealer) -> Sealer:
        return shared if self._env.config.shares_key else self._sealer_of(session)

    async def _query_sidecar(self, sidecar: SessionRow, question: Question) -> Reply:
        vault, nonce = self._sealer(sidecar.session, self._shared_sealer), secrets.token_hex(16)
        sealed = vault.seal({"inquiry": [nonce, *question._replace(headers={**question.headers})]})
        with suppress(AgentError, SecretUnreadable, TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                text = await self._post(sidecar.url, sealed.encode())
            if reply := vault.unseal(text.decode("ascii", "replace")).get(nonce):
                answer, shown, error, response = reply
                tasks = {id_: AgentTask(context, tuple(messages)) for id_, (context, messages) in shown.items()}
                return Reply(Answer(answer), tasks, error, response and AgentResponse.from_json(response))
        return NO_REPLY
