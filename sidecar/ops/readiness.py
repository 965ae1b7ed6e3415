"""Every way of not being ready: its cause, and the operator's next step."""

from __future__ import annotations

from typing import NamedTuple

from bridge.protection import HOW_TO_ATTACH, NOT_ATTACHED


class NotReady(NamedTuple):
    """One reason of ``/readyz``."""

    cause: str
    step: str


class Conditions(NamedTuple):
    """The problems that a sidecar's parts report; each is "" if there is none.

    Attributes:
        role: ``gateway``, ``launcher`` (the agent has a keeper) or ``sidecar``.
        agent, card, issuer, requirement, exposure: of the parts that serve callers.
        draining: the sidecar is handing its tasks over.
        replaced: its name, if a newer process has taken it.
        renewal, cluster, store: of the parts that make tasks durable.
        counting: the sidecar has yet to find out whether its agent has a free slot.
        peers: what to do about the peers that are not connected, or None without a cluster.
    """

    role: str = "sidecar"
    agent: str = ""
    card: str = ""
    issuer: str = ""
    requirement: str = ""
    exposure: str = ""
    draining: bool = False
    replaced: str = ""
    renewal: str = ""
    cluster: str = ""
    store: str = ""
    counting: bool = False
    peers: str | None = None


_AGENT = {
    "gateway": "start a sidecar of the group and its agent, and check that --group and the store are theirs",
    "launcher": "wait for the agent; if it does not come up, read its output and the advice in the log",
    "sidecar": "start the agent, or correct --agent; dhp-sidecar doctor --agent URL examines it",
}
_CARD = "if this lasts, correct the agent's card; dhp-sidecar doctor --agent URL examines it"
_ISSUER = (
    "check that this host reaches the issuer, and --auth-issuer, --auth-jwks-url, HTTPS_PROXY and SSL_CERT_FILE"
)
_REQUIREMENT = "restart it with the group's auth options and key, or change the requirement with --auth-revision"
_EXPOSURE = "start the agent and have it refuse requests without credentials, or choose another --auth-mode"
_DRAINING = "wait until it has stopped; after dhp-sidecar drain, restart it"
_REPLACED = "stop this process, or restart it with another --name"
_STORE = "check the store's disk or database server and the log; the sidecar continues by itself once it can write"
_CLUSTER = "dhp-sidecar cluster show lists the members and their problems"
_COUNTING = NotReady(
    "the agent's running tasks and the queue are being counted", "wait; if this lasts, the log says what fails"
)


def reasons(now: Conditions) -> list[NotReady]:
    """Returns why clients should not be routed to a sidecar. A cause precedes its consequences."""
    of_store = _STORE if now.peers is None or now.store else now.peers or _CLUSTER
    candidates = (
        (now.agent, f"no agent: {now.agent}", HOW_TO_ATTACH if now.agent == NOT_ATTACHED else _AGENT[now.role]),
        (not now.agent and now.card, now.card, _CARD),
        (now.issuer, now.issuer, _ISSUER),
        (now.requirement, now.requirement, _REQUIREMENT),
        (not now.requirement and now.exposure, now.exposure, _EXPOSURE),
        (now.draining, "draining", _DRAINING),
        (now.replaced, f"another sidecar named {now.replaced} has started: stop one of them", _REPLACED),
        (now.cluster, f"the cluster cannot accept work on this host: {now.cluster}", now.peers or _CLUSTER),
        (now.store, f"the store cannot be written: {now.store}", _STORE),
        (not now.replaced and now.renewal, f"the session cannot be renewed: {now.renewal}", of_store),
    )
    found = [NotReady(cause, step) for applies, cause, step in candidates if applies]
    return [_COUNTING] if now.counting and not found else found  # the others hold the count up
