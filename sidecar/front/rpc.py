"""JSON-RPC over HTTP: requests to operations.

This file must not know how an operation is answered. The failure it prevents: a request that is no proper one
and gets no proper answer.
"""

from __future__ import annotations

from dataclasses import replace

from bridge.a2a.dialect import OPERATIONS, V03, V10, Operation
from bridge.a2a.faults import A2AFault
from bridge.a2a.legacy import METHODS
from bridge.a2a.shapes import settle_request
from sidecar.front import jsonrpc, legacy
from sidecar.front.answers import Answers
from sidecar.front.asgi import JSON, BodyTooLarge, ClientGone, Receive, Scope, Send, read_body, respond
from sidecar.front.calls import call_of, caller_of, check_version
from sidecar.front.card import CardDesk
from sidecar.front.errors import too_large, unusable
from sidecar.front.fasta2a import Fasta2aRpc
from sidecar.front.settings import FrontSettings
from sidecar.ports import Observer
from sidecar.records import Json


class JsonRpc:
    """The JSON-RPC endpoint.

    Args:
        answers: to requests that were understood.
        settings: limits.
        observer: counts and times.
        desk: for GetExtendedAgentCard.
        fasta2a: answers the requests of that library's client.
    """

    def __init__(
        self, answers: Answers, settings: FrontSettings, observer: Observer, desk: CardDesk, fasta2a: Fasta2aRpc
    ) -> None:
        self._answers = answers
        self._bytes_max = settings.request_bytes_max
        self._observer = observer
        self._desk = desk
        self._fasta2a = fasta2a

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one POST."""
        try:
            body = await read_body(scope, receive, self._bytes_max)
            request = jsonrpc.parse(body)
        except ClientGone:
            return
        except BodyTooLarge:
            answer = jsonrpc.failure(jsonrpc.NO_ID, too_large(self._bytes_max))
            await respond(send, 413, answer, (JSON, (b"connection", b"close")))
            return
        except jsonrpc.NotARequest as wrong:
            self._observer.count("front.requests", method="none")
            await respond(send, 200, jsonrpc.failure(wrong.id, wrong.fault))
            return
        if request.method in METHODS and await self._fasta2a.answered(request, len(body), scope, receive, send):
            return
        name = METHODS.get(request.method, "") if "JSONRPC" in self._desk.legacy else ""
        version, operation = (V03 if name else V10), OPERATIONS.get(name or request.method)
        self._observer.count("front.requests", method=operation.name if operation else "unknown")
        wording = legacy.rpc_wording(request.id, operation) if name and operation else jsonrpc.wording(request.id)
        try:
            if operation is None:
                raise A2AFault("MethodNotFound")
            params = await _params(operation, request, version, scope, body)
            if operation.kind == "card":
                translated = version == V10 and await self._desk.translated(
                    scope, "JSONRPC", params.get("tenant", "")
                )
                if translated:
                    await respond(send, 200, wording.before + translated + wording.after)
                else:
                    await self._extended(scope, receive, body, request.id, send)
            else:
                caller = caller_of(params, self._desk.tenant("JSONRPC", scope["path"]))
                call = call_of(scope, params, operation, len(body), caller)
                await self._answers.give(operation, replace(call, protocol=version), wording, receive, send)
        except ClientGone:
            return
        except Exception as error:  # noqa: BLE001 - a client is always answered
            await self._answers.refuse(error, wording, send)

    async def _extended(
        self, scope: Scope, receive: Receive, body: bytes | bytearray, id_text: bytes, send: Send
    ) -> None:
        status, value, answer = await self._desk.extended(scope, receive, bytes(body))
        if not isinstance(value, dict) or not {"result", "error"} & value.keys():
            raise unusable(status)
        if isinstance(value.get("result"), dict):
            wording = jsonrpc.wording(id_text)
            answer = wording.before + self._desk.rewritten(value["result"]) + wording.after
        await respond(send, 200, answer)


async def _params(
    operation: Operation, request: jsonrpc.Request, version: str, scope: Scope, body: bytes | bytearray
) -> Json:
    """The parameters of a request that says which version it is of.

    Raises:
        RpcError, A2AFault: they are none, or it says another version than its method is of.
    """
    if version == V03:
        params = await legacy.params_of_rpc(body)
        check_version(scope, V03)
        return params
    if type(request.params) is not dict:
        raise A2AFault("InvalidParams", "params must be an object")
    check_version(scope)
    return settle_request(operation.name, request.params)
