"""Bad input for the peer port, from unauthenticated clients, wrong secrets and misbehaving peers.

A client that is not a peer must be rejected. A peer must get a response or a reason for the disconnect, so each
bad message is followed by a valid request.
"""

from __future__ import annotations

import asyncio
from random import Random
from typing import Any

import aiohttp
from msgspec.msgpack import Encoder

from bridge.consensus.quorum import Append, Claim
from bridge.consensus.session import Renewal
from bridge.journal import Draft, Fence, Kind, Tip, chain, genesis
from sidecar.base.records import AppendMetadata, Caller, KeyRow, ListQuery, SessionCard, TaskView
from sidecar.cluster.rpc import methods
from sidecar.cluster.rpc.client import PATH
from sidecar.cluster.rpc.messages import TaskCount, TaskQuery
from sidecar.cluster.transport import framing
from sidecar.cluster.transport.channel import Broken, Hello, Identity, Rejected, hello_bytes, receive_binary
from sidecar.cluster.transport.handshake import HandshakeConfig, client_handshake
from tests.malformed.mutate import ODD, RAW, changed, damaged

WITHIN_S = 30.0
PROBE = 4711
_encode = Encoder().encode

_NAMES = ("0b54c6b8-8f4a-8a5e-9f53-2f1d1c0b7a11", "no-such-task", "")
_FENCE, _DIGEST = Fence(3, "a" * 32), "0f" * 32
_CARD = SessionCard("nonsense", "b" * 32, 1, "g", "gateway", "http://127.0.0.1:9", "http://127.0.0.1:9")
_VIEW = TaskView(_NAMES[0], "", "anonymous", "c", "running", "TASK_STATE_WORKING", 5, True, b"{}")
_RIDERS = AppendMetadata(_VIEW, 3, (KeyRow("ab" * 32, 0, _NAMES[0], "cd" * 32, False),))
_AMONG = tuple(
    each for each in (*ODD, b"", b"\xff" * 32, b"x" * 70_000)
    if not (isinstance(each, int) and not -(2**63) <= each < 2**64) and not str(each).startswith(RAW)
)  # fmt: skip


def sample_requests(task: str, voter: str) -> list[tuple[methods.RpcMethod[Any, Any], Any]]:
    """One ask of each kind, as a peer makes it; none that could change a task that there is."""
    claim = (voter, Claim(_NAMES[0], _FENCE, _FENCE.session))
    begun = chain(genesis(_NAMES[0]), _FENCE, 1, [Draft(Kind.EVENT, b'{"n":1}')])
    append = Append(_NAMES[0], _FENCE, 5, _DIGEST, begun, 0)  # follows on nothing: it is never taken
    renewal, query = Renewal("nonsense", 1, "b" * 32), ListQuery("c", "TASK_STATE_WORKING", 17, 20, (3, task))
    return [
        (methods.PRE_VOTE, claim),
        (methods.CLAIM, claim),
        (methods.APPEND, (voter, append, _RIDERS)),
        (methods.READ_PREFIX, (voter, task, Tip(_FENCE, 7, _DIGEST), 3)),
        (methods.RENEW, (voter, renewal, _CARD)),
        (methods.RELEASE, (voter, renewal)),
        (methods.DELIVER, (_NAMES[0], "input", b'{"input":{}}')),
        (methods.ROW_OF, task),
        (methods.VIEW_OF, task),
        (methods.KEYS_OF, _DIGEST),
        (methods.ENTRIES_OF, (task, 0, 9, 9999)),
        (methods.LIST, TaskQuery(query, Caller(), 1 << 20)),
        (methods.TAIL, (task, 0)),
        (methods.COUNT_OF, TaskCount(query, Caller(), [voter], [voter])),
        (methods.CARD, ("g", b"")),
        (methods.BEHIND, [(task, 3)]),
        (methods.TASKS_AFTER, 0),
        (methods.SESSIONS, None),
        (methods.AT_WORK, (["b" * 32], "b" * 32, "")),
        (methods.GOSSIP, b"hello"),
        (methods.EXTENSION, ("x", b"y")),
    ]


class Nonsense:
    """Says it at one port.

    Args:
        port: of 127.0.0.1.
        secret: of its cluster.
        tasks: ids of tasks that there are.
        dice: all follows from them.

    Attributes:
        wrong: what should not have happened.
    """

    def __init__(self, port: int, secret: bytes, tasks: list[str], dice: Random) -> None:
        self._port, self._secret, self._tasks, self._dice = port, secret, tasks, dice
        self._url = f"http://127.0.0.1:{port}{PATH}"
        self._me = HandshakeConfig(Identity("nonsense", "b" * 32, 1, "gateway"), secret)
        self.wrong: list[str] = []

    async def say(self) -> None:
        """One connection."""
        way = self._dice.choice((self._no_http, self._no_hello, self._another_secret, *(self._as_peer,) * 5))
        try:
            async with asyncio.timeout(WITHIN_S):
                await way()
        except TimeoutError:
            self.wrong.append(f"peers: no end and no answer, {way.__name__}")
        except (Rejected, Broken, OSError, aiohttp.ClientError):
            pass  # turned away, as it should be

    async def _no_http(self) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", self._port)
        try:
            head = f"GET {PATH} HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: upgrade\r\n\r\n".encode()
            writer.write(
                self._dice.choice((damaged(head, self._dice), self._dice.randbytes(300), b"\x16\x03\x01"))
            )
            await writer.drain()
            if self._dice.random() < 0.1:
                while await reader.read(1 << 16):  # it is let go, whatever it waits for
                    pass
        finally:
            writer.close()

    async def _no_hello(self) -> None:
        hello = hello_bytes(Hello.of(self._me.identity, self._dice.randbytes(32)))
        async with aiohttp.ClientSession() as session, session.ws_connect(self._url) as ws:
            first = self._dice.choice((damaged(hello, self._dice), b"", self._dice.randbytes(99), b"x" * 200_000))
            await (ws.send_str("hello") if self._dice.random() < 0.1 else ws.send_bytes(first))
            while True:
                await receive_binary(ws)  # an offer, where only a name was damaged; then it waits for a proof
                await ws.send_bytes(self._dice.randbytes(50))

    async def _another_secret(self) -> None:
        async with aiohttp.ClientSession() as session, session.ws_connect(self._url) as ws:
            await client_handshake(ws, HandshakeConfig(self._me.identity, self._dice.randbytes(9)))
            self.wrong.append("peers: another secret was taken")

    async def _as_peer(self) -> None:
        async with aiohttp.ClientSession() as session, session.ws_connect(self._url) as ws:
            peer, channel = await client_handshake(ws, self._me)
            seal, before = channel._sealer.seal, b""
            for _ in range(self._dice.choice((1, 3, 10))):
                sealed = seal(self._payload(peer.identity.voter))
                odd = self._dice.random() < 0.1
                sent = self._dice.choice((damaged(sealed, self._dice), before, sealed[:30])) if odd else sealed
                await ws.send_bytes(sent)
                before = sealed
            await ws.send_bytes(seal(b"\x91" + framing.encode_request(PROBE, "row", "no-such-task")))
            inbox = framing.Reassembler()
            while not self._answered(inbox.messages(channel._opener.open(await receive_binary(ws)))):
                pass

    def _payload(self, voter: str) -> bytes:
        dice, messages = self._dice, []
        for number in range(dice.choice((1, 1, 2, 5))):
            kind, record = dice.choice(sample_requests(dice.choice((*_NAMES, *self._tasks)), voter))
            body = _lists(kind.request.pack(record))
            for _ in range(dice.choice((0, 1, 1, 2))):
                body = changed(body, dice, _AMONG)
            name = kind.name if dice.random() < 0.95 else dice.choice(("x", "Row", "", "answer"))
            messages.append(framing.encode_request(dice.randrange(PROBE) if number else PROBE + 1, name, body))
        part, unknown = _encode((7, True, b"\x94")), _encode((9, 1))
        extra = (framing.credit(1), framing.stop(1), framing.answer(1, None), part, unknown)
        messages += [dice.choice(extra)] if dice.random() < 0.1 else []
        payload = bytes((0x90 | len(messages),)) + b"".join(messages)
        return damaged(payload, dice) if dice.random() < 0.1 else payload

    def _answered(self, messages: list[framing.Message]) -> bool:
        for each in messages:
            if isinstance(each, framing.Failed) and each.code == "internal":
                self.wrong.append(f"peers: an ask failed as nobody has foreseen: {each.text}")
        return any(each.id == PROBE for each in messages)


def _lists(packed: Any) -> Any:
    return [_lists(each) for each in packed] if isinstance(packed, list | tuple) else packed
