"""Webhooks cannot reach private networks by address, name or redirect, at registration or later."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from sidecar.base.config.keys import KeyRing
from sidecar.base.net.egress import AllowList
from sidecar.base.ports import Notification
from sidecar.relay.push import HttpPushSender, Vault
from tests.integration.support.webhook import Receiver, receiving


async def working() -> bytes:
    return b'{"id":"t","contextId":"c","status":{"state":"TASK_STATE_WORKING"}}'


NOTICE = Notification("t/5", b'{"task":{"id":"t"}}', working)


@pytest.fixture
async def receiver() -> AsyncIterator[Receiver]:
    async with receiving() as receiver:
        yield receiver


@pytest.fixture
async def push_sender(tmp_path: Path) -> AsyncIterator[HttpPushSender]:
    """One that may post to the receivers here."""
    push_sender = HttpPushSender(Vault(KeyRing([], tmp_path / "key")), AllowList.parse("127.0.0.1"), 30)
    yield push_sender
    await push_sender.close()


@pytest.fixture
async def strict(tmp_path: Path) -> AsyncIterator[HttpPushSender]:
    """One that may post to the internet alone."""
    push_sender = HttpPushSender(Vault(KeyRing([], tmp_path / "key")), AllowList(), 0.5)
    yield push_sender
    await push_sender.close()


@pytest.mark.parametrize(
    "host",
    ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]", "2130706433", "0x7f.1", "127.1", "0.0.0.0", "017700000001"],
)
async def test_this_host_is_refused_however_it_is_written(
    strict: HttpPushSender, receiver: Receiver, host: str
) -> None:
    url = f"http://{host}:{receiver.port}/"
    assert await strict.examine(url) != ""
    posted = await strict.post(strict.seal({"url": url}), NOTICE)
    assert posted.problem != ""
    assert receiver.posts == []


@pytest.mark.parametrize("url", ["file:///etc/passwd", f"http://{'a' * 64}.example/"])
async def test_file_and_malformed_urls_are_refused(strict: HttpPushSender, url: str) -> None:
    assert await strict.examine(url) != ""


async def test_a_name_that_now_resolves_to_this_host_is_refused(
    strict: HttpPushSender, receiver: Receiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    means = ["93.184.216.34"]

    def lookup(host: Any, port: Any, *rest: Any, **more: Any) -> list[Any]:
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (means[0], int(port)))]

    monkeypatch.setattr(socket, "getaddrinfo", lookup)
    url = f"http://rebinding.example:{receiver.port}/"
    assert await strict.examine(url) == ""
    means[0] = "127.0.0.1"
    posted = await strict.post(strict.seal({"url": url}), NOTICE)
    assert "127.0.0.1 is not public" in posted.problem
    assert receiver.posts == []


async def test_an_operator_may_allow_a_host_regardless_of_its_address(tmp_path: Path, receiver: Receiver) -> None:
    push_sender = HttpPushSender(Vault(KeyRing([], tmp_path / "key")), AllowList.parse("localhost"), 5)
    url = f"http://localhost:{receiver.port}/"
    assert await push_sender.examine(url) == ""
    assert (await push_sender.post(push_sender.seal({"url": url}), NOTICE)).problem == ""
    assert await push_sender.examine(receiver.url) != "", "only by that name"
    await push_sender.close()


async def test_redirects_are_not_followed(push_sender: HttpPushSender, receiver: Receiver) -> None:
    async with receiving() as inside:
        receiver.status, receiver.location = 307, inside.url
        posted = await push_sender.post(push_sender.seal({"url": receiver.url}), NOTICE)
        assert posted.problem == "HTTP status 307"
        assert inside.posts == []


async def test_a_gone_response_is_final(push_sender: HttpPushSender, receiver: Receiver) -> None:
    sealed = push_sender.seal({"url": receiver.url})
    receiver.status = 410
    assert (await push_sender.post(sealed, NOTICE)).final
    receiver.status = 500
    assert not (await push_sender.post(sealed, NOTICE)).final


async def test_a_silent_receiver_times_out(tmp_path: Path, receiver: Receiver) -> None:
    receiver.delay_s = 600
    sender = HttpPushSender(Vault(KeyRing([], tmp_path / "key")), AllowList.parse("127.0.0.1"), 0.1)
    assert (await sender.post(sender.seal({"url": receiver.url}), NOTICE)).problem == "no answer within 0.1 s"
    await sender.close()


@pytest.mark.parametrize(
    "answer",
    [b"garbage\r\n\r\n", b"LINE\r\n", b"HTTP/1.1 200 OK\r\nLINE\r\n", b"HTTP/1.1 200 OK\r\nA: LINEB: c\r\n"],
)
async def test_a_non_http_response_is_reported_without_the_address(tmp_path: Path, answer: bytes) -> None:
    """Also where the receiver says the request's first line back."""

    async def garble(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        line = await reader.readline()
        await reader.readuntil(NOTICE.event)
        writer.write(answer.replace(b"LINE", line))
        writer.close()

    push_sender = HttpPushSender(Vault(KeyRing([], tmp_path / "key")), AllowList.parse("127.0.0.1"), 30)
    async with await asyncio.start_server(garble, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/SECRET?key=SECRET"
        posted = await push_sender.post(push_sender.seal({"url": url}), NOTICE)
        await push_sender.close()
    assert posted.problem
    assert "SECRET" not in posted.problem
