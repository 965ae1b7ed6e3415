"""A deployment for each ``auth.mode``: its files, its options and five callers' credentials."""

from __future__ import annotations

import time
from typing import NamedTuple

from sidecar.base.net.certs import Authority
from sidecar.relay.front.auth.tokens import add_key
from tests.integration.support.callers import Credentials
from tests.integration.support.issuer import AUDIENCE, Issuer, bearer

CALLERS = OWNER, RENEWED, OTHER, NOBODY, EXPIRED = (
    "owner", "owner with a new token", "other caller", "no token", "expired token",
)  # fmt: skip


class Mode(NamedTuple):
    """A mode's sidecar options, the credentials of ``CALLERS`` in that order, the agents' arguments and the CA."""

    options: dict
    credentials: list
    agent: tuple = ()
    ca: object = None
    separates: bool = True


def by_agent(directory):
    issuer = Issuer()
    signed = (issuer.token(), issuer.token(), issuer.token("bob"), None, issuer.token(exp=time.time() - 5))
    credentials = [Credentials(bearer(each) if each else {}) for each in signed]
    return Mode({}, credentials, ("--keys", issuer.publish(directory / "keys.json")))


def by_jwt(directory):
    mode = by_agent(directory)
    options = {"auth__issuer": Issuer().name, "auth__audience": AUDIENCE, "auth__jwks_url": mode.agent[1]}
    return Mode(options, mode.credentials)


def by_token(directory):
    file = directory / "keys"
    keys = [add_key(str(file), name) for name in ("alice", "alice", "bob", "alice")]
    file.write_text("\n".join(file.read_text().splitlines()[:-1]))  # keys do not expire, but are revoked
    headers = [*map(bearer, keys[:3]), {}, bearer(keys[3])]
    return Mode({"auth__token_file": file}, [*map(Credentials, headers)])


def by_mtls(directory):
    def written(name, pair):
        (file := directory / f"{name}.pem").write_bytes(pair.cert + pair.key)
        return file

    hosts, callers = Authority.create("hosts"), Authority.create("callers")
    (ca := directory / "hosts-ca.pem").write_bytes(hosts.pair.cert)
    (client_ca := directory / "callers-ca.pem").write_bytes(callers.pair.cert)
    pairs = [*map(callers.issue, ("alice", "alice", "bob")), None, callers.issue("alice", days=0)]
    options = {
        "tls__cert_file": written("host", hosts.issue("host", ["127.0.0.1"])), "tls__ports": "a2a,grpc",
        "tls__ca_file": ca, "tls__client_ca_file": client_ca,
    }  # fmt: skip
    return Mode(options, [Credentials({}, each and written(n, each)) for n, each in enumerate(pairs)], ca=ca)


def by_header(_):
    # A proxy leaves the header empty when a session has expired.
    users = [{"X-Forwarded-User": name} for name in ("alice", "alice", "bob", "")]
    headers = [users[0] | bearer("old"), users[1] | bearer("new"), users[2], {}, users[3]]
    return Mode({"auth__trusted_proxies": "127.0.0.1"}, [*map(Credentials, headers)])


def by_none(directory):
    return Mode({}, by_agent(directory).credentials, separates=False)


MODES = {
    "agent": by_agent,
    "jwt": by_jwt,
    "token": by_token,
    "mtls": by_mtls,
    "header": by_header,
    "none": by_none,
}
