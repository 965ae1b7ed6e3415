"""Validation of cluster options."""

from __future__ import annotations

import pytest

from sidecar.config import load, validate_for_run
from tests.unit.test_config import AGENT, HOME, SECRET, refusal


def test_who_joins_has_no_vote() -> None:
    joined = {"gateway": "true", "name": "a", "join": "http://10.0.0.1:8473", "cluster_secret": SECRET}
    config = validate_for_run(load(joined, HOME))
    assert (config.peer_urls, config.peers) == (("http://10.0.0.1:8473",), "")
    assert config.peer_host == "0.0.0.0"
    assert "a sidecar is either a voter or a non-voter" in refusal({**joined, "peers": "http://10.0.0.1:8473"})
    assert "--pair and --join" in refusal({**joined, "pair": "http://10.0.0.1:8473,http://10.0.0.2:8473"})
    assert "no cluster secret to authenticate" in refusal(
        {k: v for k, v in joined.items() if k != "cluster_secret"}
    )
    standby = validate_for_run(load({"name": "b", "join": "http://127.0.0.1:1", **AGENT}, HOME))
    assert (standby.peer_host, standby.gateway) == ("127.0.0.1", False)
    assert "--peer-port" in refusal({**joined, "peer_port": "8470"})


@pytest.mark.parametrize("kind", ["peers", "pair", "join"])
def test_what_no_peer_could_take_is_not_accepted_from_anybody(kind: str) -> None:
    name = "front.request_bytes_max"
    load({name: "65MiB"}, HOME)
    among = {kind: "http://127.0.0.1:1,http://127.0.0.1:2"}
    load({**among, name: "64MiB"}, HOME)
    assert name in (told := refusal({**among, name: "65MiB"}))
    assert "peers accept at most 67,108,864 bytes" in told
