"""Which forgotten options a group notices, and which work its owners accept from other processes."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from sidecar.base.config import load
from sidecar.base.errors import PeerUnavailable, RequirementUnmet
from sidecar.cluster.requirements import RequirementExchange
from sidecar.runtime.requirements import GroupRequirement

JWT = {"auth.mode": "jwt"}
HEADER = {"auth.mode": "header"}


class Store(set):
    async def put_value(self, name, _):
        self.add(name)

    async def value_names(self, prefix):
        return {each.removeprefix(prefix) for each in self}


async def started(store, options, keys=(b"key",)):
    requirement = GroupRequirement(load(options, {}), store, lambda: keys, lambda: "g")
    await requirement.refresh()
    return requirement


async def test_peers_have_the_declaration_before_the_first_caller_is_served():
    requirement, sent = GroupRequirement(load(HEADER, {}), Store(), lambda: [b"key"], lambda: "g"), []

    async def query_peers(_again):
        sent.append(requirement.declarations)
        return len(sent) > 1

    requirement.query_peers = query_peers
    await requirement.refresh()  # the cluster has not formed
    await requirement.check()
    assert "auth.mode=header" in str(sent[-1])
    sent.clear()
    await requirement.check()
    assert not sent


@pytest.mark.parametrize("answered", [0, 1], ids=["to learn", "to declare"])
async def test_a_newcomer_serves_nobody_while_an_exchange_fails(answered):
    requirement = GroupRequirement(load({}, {}), Store(), lambda: [b"key"], lambda: "g")
    peer, nothing = SimpleNamespace(identity=SimpleNamespace(session="b")), b"\x90"
    replies = [nothing] * answered + [PeerUnavailable("too slow"), nothing, nothing]
    link = Mock(peer=peer, is_self=False, call=AsyncMock(side_effect=replies))
    requirement.query_peers = RequirementExchange(requirement, lambda: [link], lambda: True, votes=False).exchange
    with pytest.raises(RequirementUnmet, match="yet to confirm"):
        await requirement.check()
    await requirement.check()


async def test_a_revision_that_stays_in_a_file_lifts_only_once():
    store, lifting = Store(), {"auth.revision": "1"}
    for options in (JWT, lifting, JWT):
        assert not (await started(store, options)).problem
    assert "auth.mode=jwt" in (await started(store, lifting)).problem


async def test_gateways_pass_through_every_step_of_a_key_rotation():
    store, steps = Store(), [(b"old",), (b"old", b"new"), (b"new", b"old"), (b"new",)]
    for keys in steps:
        assert not (await started(store, JWT | {"gateway": "true"}, keys)).problem
        await started(store, JWT, keys)
    assert "key at rest" in (await started(store, JWT | {"gateway": "true"}, [b"other"])).problem
