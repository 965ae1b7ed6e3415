"""An agent with users: it authenticates each request, and keeps each task for the user who made it."""

from __future__ import annotations

import asyncio
import json
from dataclasses import dataclass, field
from typing import Any
from uuid import uuid4

from tests.integration.support.raw_agent import Exchange
from tests.integration.support.scripted import CANCELED, COMPLETED, INPUT_REQUIRED, NOT_FOUND, WORKING

Json = dict[str, Any]
CHALLENGE = 'Bearer realm="users"'
ANONYMOUS = "anonymous"


@dataclass
class Users:
    """A script for ``RawAgent``. A message says "ask", "work" (until canceled), "bad" (refused) or anything else.

    Attributes:
        tokens: the user of each accepted value of ``header``; None if the agent does not authenticate.
        header: where the credentials are.
        separates: the methods in which another user's task is not found; None for all.
        admits_anonymous: a request without credentials is served.
        refusal: 401, 403, or 200 for a JSON-RPC error.
        may_cancel: the users who may cancel; None for all.
        tasks: the user and the Task, by id.
        heard: the method, the credentials and the message (or None) of each request.
    """

    tokens: dict[str, str] | None
    header: str = "authorization"
    separates: set[str] | None = None
    admits_anonymous: bool = False
    refusal: int = 401
    may_cancel: set[str] | None = None
    tasks: dict[str, tuple[str, Json]] = field(default_factory=dict)
    heard: list[tuple[str, str, Json | None]] = field(default_factory=list)

    def messages(self) -> list[tuple[str, str]]:
        """The text and the credentials of each message."""
        return [(said["parts"][0]["text"], token) for _, token, said in self.heard if said]

    def calls(self, method: str) -> list[str]:
        """The credentials of each call of a method."""
        return [token for called, token, _ in self.heard if called == method]

    async def __call__(self, exchange: Exchange) -> None:
        method, params, token = (
            exchange.rpc["method"],
            exchange.rpc["params"],
            exchange.headers.get(self.header, ""),
        )
        said = params.get("message")
        self.heard.append((method, token, said))
        anonymous = self.tokens is None or (self.admits_anonymous and not token)
        user = ANONYMOUS if anonymous else (self.tokens or {}).get(token)
        if user is None:
            await self._refuse(exchange, self.refusal)
            return
        separates = self.separates is None or method in self.separates
        own = {id_: task for id_, (maker, task) in self.tasks.items() if maker == user or not separates}
        named = said.get("taskId") if said else params.get("id") or params.get("taskId")
        if method == "ListTasks":
            await exchange.answer(exchange.frame({"tasks": [*own.values()], "totalSize": len(own)}))
        elif named and named not in own:
            await exchange.answer(exchange.frame(error=NOT_FOUND))
        elif said:
            await self._message(exchange, user, said, own.get(named))
        elif method == "CancelTask" and user not in (self.may_cancel or {user}):
            await self._refuse(exchange, 403)
        elif method == "SubscribeToTask":
            await self._stream(exchange, own[named])
        else:
            if method == "CancelTask":
                own[named]["status"] = {"state": CANCELED}
            await exchange.answer(exchange.frame(own[named] if method.endswith("Task") else {}))

    async def _message(self, exchange: Exchange, user: str, said: Json, task: Json | None) -> None:
        text = said["parts"][0]["text"]
        if text == "bad":
            await exchange.answer(exchange.frame(error={"code": -32602, "message": "not that"}))
            return
        if task is None:
            task = {"id": str(uuid4()), "contextId": said.get("contextId") or str(uuid4()), "history": []}
            self.tasks[task["id"]] = user, task
        task["history"].append(said)
        task["status"] = {"state": {"ask": INPUT_REQUIRED, "work": WORKING}.get(text, COMPLETED)}
        if text == "ask":
            task["status"]["message"] = {"messageId": "q", "role": "ROLE_AGENT", "parts": [{"text": "which?"}]}
        if exchange.rpc["method"] == "SendStreamingMessage":
            await self._stream(exchange, task)
            return
        while task["status"]["state"] == WORKING and b"returnImmediately" not in exchange.body:
            await asyncio.sleep(0.02)
        await exchange.answer(exchange.frame({"task": task}))

    async def _stream(self, exchange: Exchange, task: Json) -> None:
        await exchange.head()
        await exchange.event({"task": {**task, "status": {"state": WORKING}}})
        while task["status"]["state"] == WORKING:
            await asyncio.sleep(0.02)
        ids = {"taskId": task["id"], "contextId": task["contextId"]}
        await exchange.event({"statusUpdate": {**ids, "status": task["status"]}})
        await exchange.end()

    async def _refuse(self, exchange: Exchange, status: int) -> None:
        body = json.dumps({"detail": "who are you?"}).encode()
        if status == 200:
            body = exchange.frame(error={"code": -32001, "message": "Unauthorized"})
        challenge = {"WWW_Authenticate": CHALLENGE} if status == 401 else {}
        await exchange.head(status, "application/json", Content_Length=str(len(body)), **challenge)
        await exchange.write(body)
        exchange.whole = True
