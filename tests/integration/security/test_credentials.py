"""Credentials reach an agent that authenticates every request and otherwise answers 401."""

from __future__ import annotations

import uuid
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import jwt
import pytest

from tests.integration.support.agents import free_port
from tests.integration.support.raw_agent import Exchange, RawAgent
from tests.integration.support.scripted import (
    CANCELED,
    COMPLETED,
    INPUT_REQUIRED,
    NOT_FOUND,
    WORKING,
    answer,
    status,
    stream,
    task,
)
from tests.integration.support.stage import RAW_PATH, V1, SidecarProcess, Stage, message, wait_for

TOKEN, NEW = (f"Bearer {jwt.encode({'sub': 'me', 'n': n}, 'k' * 32)}" for n in (1, 2))
MINE = {"Authorization": TOKEN}
CHALLENGE = 'Bearer realm="agents"'
AUTH_REQUIRED = "TASK_STATE_AUTH_REQUIRED"

Json = dict[str, Any]


class Guarded:
    """The agent.

    Attributes:
        accepts: the only header that it takes.
        heard: method and credentials of every request.
        play: what it does when it is satisfied.
    """

    def __init__(self, play: Callable[[Exchange, str], Awaitable[None]]) -> None:
        self.accepts = MINE["Authorization"]
        self.heard: list[tuple[str, str]] = []
        self.play = play

    async def __call__(self, exchange: Exchange) -> None:
        said = exchange.headers.get("authorization", "")
        self.heard.append((exchange.rpc["method"], said))
        if said != self.accepts:
            refusal = b"who are you?"
            await exchange.head(401, "text/plain", WWW_Authenticate=CHALLENGE, Content_Length=str(len(refusal)))
            await exchange.write(refusal)
            exchange.whole = True
        else:
            params = exchange.rpc["params"]
            await self.play(
                exchange, params["message"].get("taskId") or "" if "message" in params else params["id"]
            )

    def refused(self) -> list[tuple[str, str]]:
        """What it was asked without the right credentials, except whether it needs any."""
        return [each for each in self.heard if each[1] != self.accepts and each != ("GetTask", "")]


_begun: set[str] = set()
_completed: set[str] = set()


async def _works(exchange: Exchange, named: str) -> None:
    """Start a task and work until canceled; ask a question first if the message requests one."""
    method = exchange.rpc["method"]
    if method == "CancelTask":
        await answer(task(CANCELED, id=named)["task"])(exchange)
    elif method == "GetTask" and named not in _begun:
        await answer(error={"code": -32001, "message": "Task not found"})(exchange)
    elif method == "GetTask":
        await answer(task(COMPLETED if named in _completed else WORKING, id=named)["task"])(exchange)
    elif named:
        _completed.add(named)
        await stream(status(COMPLETED, taskId=named))(exchange)
    else:
        _begun.add(mine := str(uuid.uuid4()))
        asks = b'"ask"' in exchange.body
        more = [status(INPUT_REQUIRED, "which?", taskId=mine)] if asks else []
        await stream(task(WORKING, id=mine), *more, end=asks)(exchange)


async def _finishes(exchange: Exchange, named: str) -> None:
    if exchange.rpc["method"] == "GetTask":
        await answer(error=NOT_FOUND)(exchange)
    else:
        await stream(task(WORKING, id=(mine := named or str(uuid.uuid4()))), status(COMPLETED, taskId=mine))(
            exchange
        )


async def _state(stage: Stage, at: SidecarProcess, task_id: str, token: str, method: str = "GetTask") -> str:
    asked = {"jsonrpc": "2.0", "id": 1, "method": method, "params": {"id": task_id}}
    response = await stage.web.post(at.url + "/rpc", json=asked, headers={**V1, "Authorization": token})
    return str(response.json()["result"]["status"]["state"])


async def _asked_for_credentials(stage: Stage, task_id: str) -> None:
    async def suspended() -> bool:
        return "suspended" in await stage.kinds(task_id)

    await wait_for(suspended)


async def test_a_standby_goes_on_with_the_credentials_of_the_client(stage: Stage) -> None:
    first, second = Guarded(_works), Guarded(_finishes)
    async with RawAgent(second) as other:
        async with RawAgent(first) as agent:
            a, b = stage.sidecar(agent.url), stage.sidecar(other.url)
            await stage.ready()
            seen = stage.stream(a, "SendStreamingMessage", message("go"), **MINE)
            await wait_for(lambda: seen.task_id)
        await seen.ended()
        assert seen.completed
        assert second.heard
        assert second.refused() == []
        assert await _state(stage, b, seen.task_id, TOKEN) == COMPLETED
    await stage.verify()


async def test_a_task_whose_token_expired_waits_for_a_new_one_and_continues(stage: Stage) -> None:
    first, second = Guarded(_works), Guarded(_finishes)
    second.accepts = NEW
    async with RawAgent(second) as other:
        async with RawAgent(first) as agent:
            a, b = stage.sidecar(agent.url), stage.sidecar(other.url)
            await stage.ready()
            seen = stage.stream(a, "SendStreamingMessage", message("go"), **MINE)
            await wait_for(lambda: seen.task_id)

        await _asked_for_credentials(stage, seen.task_id)
        asked = len(second.heard)
        assert asked == 1, "it is not tried again and again"
        again = stage.stream(b, "SendStreamingMessage", message("here", taskId=seen.task_id), Authorization=NEW)
        await again.ended()
        await seen.ended()
        assert seen.completed
        assert {said for method, said in second.heard[asked:] if method != "GetTask"} == {NEW}
    await stage.verify()


async def test_credentials_that_come_while_there_is_no_agent_wait_for_one(stage: Stage) -> None:
    """A gateway takes them in; it has nobody to ask, and what its client has seen of the task stays."""
    first, second, port = Guarded(_works), Guarded(_finishes), free_port()
    second.accepts = NEW
    gateway = stage.gateway(agent__absent_timeout_s=0.5)
    gateway.rpc_path = RAW_PATH
    async with RawAgent(second, port=port):
        async with RawAgent(first) as agent:
            a, b = stage.sidecar(agent.url), stage.sidecar(f"http://127.0.0.1:{port}")
            await stage.ready()
            seen = stage.stream(a, "SendStreamingMessage", message("go"), **MINE)
            await wait_for(lambda: seen.task_id)

        await _asked_for_credentials(stage, seen.task_id)
        assert await _state(stage, gateway, seen.task_id, NEW) == AUTH_REQUIRED
        for each in (a, b):
            each.kill()
    again = stage.stream(gateway, "SendStreamingMessage", message("here", taskId=seen.task_id), Authorization=NEW)

    async def given_up() -> bool:
        return (await stage.kinds(seen.task_id)).count("orphaned") == 2

    await wait_for(given_up)
    assert await _state(stage, gateway, seen.task_id, NEW) == AUTH_REQUIRED
    async with RawAgent(second, port=port):
        b.start()
        await again.ended()
        assert await _state(stage, gateway, seen.task_id, NEW) == COMPLETED
    await stage.verify()


@pytest.mark.parametrize("own", [True, False])
async def test_an_operator_can_disable_storing_credentials(stage: Stage, tmp_path: Path, own: bool) -> None:
    """Then the sidecar's own credentials speak for a client that is not there, if it has any."""
    (file := tmp_path / "token").write_bytes(b"\xef\xbb\xbfBearer sidecar\r\n")
    first, second = Guarded(_works), Guarded(_finishes)
    second.accepts = "Bearer sidecar"
    options: Json = {"agent__keep_credentials": "false"}
    if own:
        options["agent__authorization_file"] = str(file)
    async with RawAgent(second) as other:
        async with RawAgent(first) as agent:
            a, _ = stage.sidecar(agent.url, **options), stage.sidecar(other.url, **options)
            await stage.ready()
            seen = stage.stream(a, "SendStreamingMessage", message("go"), **MINE)
            await wait_for(lambda: seen.task_id)

        async def stands() -> bool:
            return ("completed" if own else "suspended") in await stage.kinds(seen.task_id)

        await wait_for(stands)
        assert {said for method, said in second.heard if method != "GetTask"} == {"Bearer sidecar" if own else ""}
    await stage.verify()


@pytest.mark.parametrize("version", ["1.0", "0.3"])
async def test_a_client_sees_a_refusal_of_the_extended_card(stage: Stage, version: str) -> None:
    """Whether its request is passed on, or put into the agent's words."""
    place = {"url": "http://agent.invalid/rpc", "protocolBinding": "JSONRPC", "protocolVersion": version}
    card: Json = {"supportedInterfaces": [place], "capabilities": {"extendedAgentCard": True}}
    async with RawAgent(Guarded(_works), **card) as agent:
        a = stage.sidecar(agent.url)
        await stage.ready()
        asked = {"jsonrpc": "2.0", "id": 7, "method": "GetExtendedAgentCard", "params": {}}
        response = await stage.web.post(a.url + "/rpc", json=asked, headers=V1)
        assert (response.status_code, response.headers["www-authenticate"]) == (401, CHALLENGE)
