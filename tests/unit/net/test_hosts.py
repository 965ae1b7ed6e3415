"""The Host check that keeps rebound web pages away from loopback."""

from __future__ import annotations

import pytest

from sidecar.base.config import load
from sidecar.base.net.hosts import only_known_hosts


async def status(host, /, **flags):
    sent = []

    async def app(scope, receive, send):
        await send({"status": 200})

    async def send(message):
        sent.append(message)

    guarded = only_known_hosts(app, load(flags, {}).host_names)
    await guarded({"headers": [(b"host", host.encode())] if host is not None else []}, None, send)
    return sent[0]["status"]


@pytest.mark.parametrize(
    "host", ["localhost", "LocalHost.:80", "127.0.0.1:8470", "127.8.9.1", "[::1]:1", "app.localhost", None]
)
async def test_loopback_names_are_accepted(host):
    assert await status(host) == 200


@pytest.mark.parametrize(
    "host",
    ["evil.example", "localhost.evil.example", "127.0.0.1.evil.example:8470", "evillocalhost", "0.0.0.0", "",
     "localhost@evil.example", "evil.example/.localhost", "10.0.0.1", "[::2]"],
)  # fmt: skip
async def test_other_names_are_refused(host):
    assert await status(host) == 421


async def test_the_public_url_and_the_configured_names_are_accepted():
    flags = {"public_url": "https://Agents.example/a", "allowed_hosts": "*.corp.example, http://B:1/, fd00::1"}
    for host in ("agents.example:8443", "x.corp.example", "b", "[fd00::1]:80"):
        assert await status(host, **flags) == 200, host
    assert await status("evilcorp.example", **flags) == 421
    assert await status("anything", allowed_hosts="*") == 200


async def test_off_loopback_names_are_checked_only_if_some_are_listed():
    assert await status("service", host="10.0.0.1") == 200
    assert await status("service", host="10.0.0.1", allowed_hosts="other") == 421
