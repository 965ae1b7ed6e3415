"""Foreign requests: those of other users, to a route of the agent that is not A2A. Their work is no task's.

A hook asks ``GET /.dhp/foreign?peer=HOST:PORT&target=`` before such a request's first call. The answer has a
``token`` if the request is foreign, which the hook sends in place of a run's. A program that the request starts
has it as the proxy's user, between the hook's reports ``?lent=`` and ``?ended=``. An unknown token counts as none.
With ``&after=``, the hook names the token of the last foreign request on the same connection.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

from bridge.calls.identity.attribution import is_run_token, quoted_run, traces_of
from bridge.calls.identity.keys import Call
from bridge.calls.services.apis import MODELS
from sidecar.base.net.server import BoundedHttp
from sidecar.base.records import Json
from sidecar.base.util.caches import BoundedDict
from sidecar.host.agent_side.sockets import is_outsider
from sidecar.recorder.proxy.outbound.dialer import ports_dialed_from
from sidecar.recorder.proxy.steps import StepRequest
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.runs import Runs
from sidecar.runtime.environment import Environment

PREFIX, TOKENS_MAX = "fr", 20_000
SIDECAR = "sidecar"
"""The ``peer`` of the sidecar's own reads of a task or the card. Middleware's work for those is no task's."""
_ID_LENGTH_MIN = 8
_A2A_PATH = re.compile(r"/message:(send|stream)|/tasks/[^/]+:(cancel|subscribe)|\.A2AService/")


class _Outsider(NamedTuple):
    """A client that a search has found outside the agent's processes.

    Its connection stays an outsider's. But it may pass on the agent's requests once the agent has connected to the
    sidecar, so the result holds only until the sidecar accepts another connection.
    """

    peer: str
    accepted: int


class ForeignRequests:
    """Decides which requests are foreign. In doubt, a request is not."""

    def __init__(self, env: Environment, agent: LocalAgent, runs: Runs) -> None:
        self._env, self._agent, self._runs = env, agent, runs
        self._tokens = BoundedDict[str, _Outsider | None](TOKENS_MAX)
        self._open_paths: list[str] = []

    def __contains__(self, token: str) -> bool:
        return token in self._tokens

    def checked(self, token: str) -> str:
        """Returns a token, or "" if it is that of a request which has ended."""
        return "" if token.startswith(PREFIX) and token not in self else token

    @contextmanager
    def during(self, call: Call) -> Iterator[None]:
        """Notes a call that is not foreign. It may come back to the agent's server by way of another host.

        An agent may serve the same paths as its model, so a model call counts only if it goes to this sidecar.
        """
        config, url = self._env.config, urlsplit(call.context.url)
        is_to_sidecar = url.netloc == urlsplit(config.public_url).netloc or url.netloc.endswith(f":{config.port}")
        may_return = url.scheme in ("http", "https") and (is_to_sidecar or call.api not in MODELS)
        paths = [unquote(url.path).rstrip("/")] if may_return else []
        self._open_paths += paths
        try:
            yield
        finally:
            for each in paths:
                self._open_paths.remove(each)

    def _may_have_returned(self, target: str) -> bool:
        """A load balancer may remove a prefix."""
        path = target.partition("?")[0].rstrip("/")
        return any(each == path or (path and each.endswith(path)) for each in self._open_paths)

    async def answer(self, sender: str, report: Mapping[str, str]) -> Json:
        """Answers a hook. ``sender`` is the token with which another foreign request has sent this one, or ""."""
        if "target" not in report:
            self._tokens.pop(report.get("ended", ""), None)
            return {}
        if report.get("peer") == SIDECAR:  # no run repeats it, and it leaves nothing in the agent's memory
            return self._new_token()
        runs, target = self._runs, unquote(report.get("target", ""))
        # If the hook has seen no token, something may remove the headers of the tasks' own messages.
        is_unmarked = (runs.active or runs.zombies) and not self._agent.gets_tokens
        if self._env.config.offline or is_unmarked or _A2A_PATH.search(target) or self._names_task(target):
            return {}
        client = None
        if sender not in self:
            client = _Outsider(report.get("peer", ""), BoundedHttp.accepted)
            is_known = self._tokens.get(report.get("after", "")) == client
            if self._may_have_returned(target) or not (is_known or await self._is_outsider(client.peer)):
                return {}
        self._agent.process.note_irreplaceable("")
        return self._new_token(client)

    def _new_token(self, client: _Outsider | None = None) -> Json:
        self._tokens[token := PREFIX + secrets.token_hex(16)] = client
        return {"token": token}

    async def _is_outsider(self, peer: str) -> bool:
        host, _, port = peer.rpartition(":")
        if not port.isdecimal():
            return False
        side, end = self._env.agent_side, (host.strip("[]").removeprefix("::ffff:"), int(port))
        return await side.ask_or(False, is_outsider, side.tree, end, self._env.config.port, ports_dialed_from(end))

    def covers(self, request: StepRequest) -> bool:
        """Whether a call is a foreign request's. A handler may also send what a task has left for it."""
        call, runs = request.call, self._runs
        if request.function not in self or self._env.config.offline:  # no call leaves a test
            return False
        if any(stated or is_run_token(trace) for trace, stated in traces_of(request.evidence, call.body)):
            return False
        if not call.effect.guarded:
            return True
        messages = [each.messages() for each in runs.active.values()]
        messages += [each.messages for each in runs.zombies.values() if each.token not in runs.closed]
        is_quoting = any(quoted_run({"run": each}, call.body) for each in messages)
        return not (is_quoting or self._names_task(request.path + request.content.decode("latin-1")))

    def _names_task(self, text: str) -> bool:
        return any(len(each) >= _ID_LENGTH_MIN and each in text for each in self._task_ids())

    def _task_ids(self) -> Iterator[str]:
        runs = self._runs
        for run in runs.active.values():
            yield run.task
            if run.journal is not None and run.journal.handoff.bound:
                yield run.journal.handoff.bound.get("task") or ""
        for zombie in (each for each in runs.zombies.values() if each.token not in runs.closed):
            yield from (zombie.task, zombie.agent_task or "")
