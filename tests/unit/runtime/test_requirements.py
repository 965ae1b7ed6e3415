"""Which forgotten options a group notices, and which work its owners accept from other processes."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from sidecar.cluster.requirements import RequirementExchange
from sidecar.config import load
from sidecar.errors import PeerUnavailable, RequirementUnmet
from sidecar.runtime.requirements import GroupRequirement

JWT = {"auth.mode": "jwt"}
HEADER = {"auth.mode": "header"}
CERTIFICATES = {"tls.cert_file": "host.pem", "tls.client_ca_file": "ca.pem"}


class Store(set):
    async def put_value(self, name, _):
        self.add(name)

    async def value_names(self, prefix):
        return {each.removeprefix(prefix) for each in self}


async def started(store, options, keys=(b"key",)):
    requirement = GroupRequirement(load(options, {}), store, lambda: keys, lambda: "g")
    await requirement.refresh()
    return requirement


@pytest.mark.parametrize(
    ("group", "process", "missing"),
    [
        ({}, {"auth.mode": "none"}, "other than none"),
        (JWT, {}, "auth.mode=jwt"),
        (JWT, {"insecure": "true"}, "auth.mode=jwt"),
        (JWT, HEADER, "auth.mode=jwt"),
        (JWT | {"auth.algorithms": "ES256"}, JWT, "without RS256"),
        (JWT | {"auth.forward_credentials": "true"}, JWT, "forward_credentials"),
        (HEADER | {"auth.header": "X-Login"}, HEADER, "auth.header=x-login"),
        (CERTIFICATES, {"tls.cert_file": "host.pem"}, "client certificates"),
        (CERTIFICATES, {"host": "10.0.0.1", "insecure": "true"}, "client certificates"),
        (CERTIFICATES, {"host": "10.0.0.1"}, ""),  # it serves only an agent that authenticates
        (CERTIFICATES, JWT, ""),
        (CERTIFICATES | JWT, JWT, ""),  # the sidecars admit only gateways
        (JWT, JWT | {"auth.algorithms": "RS256,ES256,EdDSA"}, ""),
        (JWT, {"auth.mode": "none", "auth.revision": "1"}, ""),
    ],
)
@pytest.mark.parametrize("gateway", ["true", "false"])
async def test_a_process_that_checks_less_than_its_group_is_refused(group, process, missing, gateway):
    await started(store := Store(), group)
    before = {*store}
    problem = (await started(store, process | {"gateway": gateway})).problem
    assert (missing in problem, bool(problem)) == (True, bool(missing))
    assert not missing or store == before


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


async def test_an_owner_accepts_only_its_groups_proof_for_that_task_and_kind():
    store = Store()
    owner, gateway = await started(store, JWT), await started(store, JWT | {"gateway": "true"})
    others = [await started(Store(), JWT, [b"other"]), await started(Store(), HEADER), await started(Store(), {})]
    anonymous, alice = ({"group": "g", "key": {"principal": each}} for each in ("anonymous", "jwt:i#alice"))
    assert await owner.accepts("t", "input", gateway.proof("t", "input"), anonymous)
    wrong = [gateway.proof("u", "input"), gateway.proof("t", "cancel"), {"proof": 1}, {"proof": "é"}]
    for body in (*wrong, *(each.proof("t", "input") for each in others)):
        assert not await owner.accepts("t", "input", body, anonymous)
    assert await owner.accepts("t", "input", {}, alice)
    assert not await owner.accepts("t", "dispatched", {"via": {}}, alice)
    assert await owner.accepts("t", "input", {}, anonymous | {"group": "another"})
    assert [await owner.mode_needed_for(each) for each in ("anonymous", "header:a", "jwt:i#a")] == [
        "jwt",
        "jwt",
        "",
    ]
