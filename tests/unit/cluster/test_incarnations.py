"""A voter that returns with an older incarnation of its file is detected and remembered."""

from __future__ import annotations

import asyncio

import pytest

from sidecar.cluster.transport import handshake as module
from sidecar.cluster.transport.channel import Identity, Rejected, Rejection
from sidecar.cluster.transport.handshake import Incarnations
from sidecar.errors import StoreUnavailable


class FakeKeyValue:
    """A store's small values; the first writes fail."""

    def __init__(self, failures: int = 0) -> None:
        self.values: dict[str, str] = {"life of broken": "x", "group g": "card"}
        self.failures = failures

    async def put_value(self, name: str, value: str) -> None:
        if self.failures:
            self.failures -= 1
            raise StoreUnavailable("busy")
        self.values[name] = value

    async def get_value(self, name: str) -> str | None:
        return self.values.get(name)

    async def value_names(self, prefix: str) -> set[str]:
        return {name.removeprefix(prefix) for name in self.values if name.startswith(prefix)}


def peer(life: int, session: str, voter: str = "v1") -> Identity:
    return Identity("c", session, life, voter=voter)


async def test_only_a_later_incarnation_is_accepted() -> None:
    lives = Incarnations(FakeKeyValue())
    for welcome in (peer(5, "s5"), peer(5, "s5"), peer(6, "s6"), peer(3, "s3", "v2"), peer(1, "s", "")):
        lives.record(welcome)
    for older in (peer(5, "s5"), peer(6, "another"), peer(2, "s2", "v2"), peer(3, "another", "v2")):
        with pytest.raises(
            Rejected, match="the store of c, which was already seen with a later incarnation"
        ) as refused:
            lives.record(older)
        assert refused.value.code is Rejection.OLD_COPY
    lives.record(peer(7, "s7"))
    lives.record(peer(0, "again", ""))  # a peer without a store has no state to lose


async def test_incarnations_are_remembered_despite_store_failures(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "RETRY_S", 0.001)
    store = FakeKeyValue(failures=3)
    lives = Incarnations(store)
    keeping = asyncio.create_task(lives.run_forever())
    lives.record(peer(5, "s5"))
    await asyncio.sleep(0)
    lives.record(peer(6, "s6"))
    async with asyncio.timeout(30):
        while store.values.get("life of v1") != "6 s6":
            await asyncio.sleep(0.001)
    keeping.cancel()
    later = Incarnations(store)
    await later.load()
    later.record(peer(6, "s6"))
    with pytest.raises(Rejected):
        later.record(peer(5, "s5"))
    later.record(peer(1, "s1", "broken"))
