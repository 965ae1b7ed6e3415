"""The egress policy allows only the public internet, however an address is written."""

from __future__ import annotations

import pytest

from sidecar.base.errors import ConfigError
from sidecar.base.net.egress import AllowList

REFUSED = [
    "127.0.0.1", "127.8.8.8", "0.0.0.0", "10.1.2.3", "172.16.0.1", "192.168.1.1", "100.64.0.1", "169.254.169.254",
    "224.0.0.1", "255.255.255.255", "240.0.0.1", "192.0.2.1", "198.18.0.1",
    "::", "::1", "fe80::1", "fe80::1%eth0", "fc00::1", "fd00:ec2::254", "ff02::1",
    "::ffff:127.0.0.1", "::ffff:169.254.169.254", "::127.0.0.1",
    "64:ff9b::a9fe:a9fe", "64:ff9b::7f00:1", "2002:7f00:1::", "2002:a9fe:a9fe::1",
]  # fmt: skip
PUBLIC = ["1.1.1.1", "93.184.216.34", "2606:4700:4700::1111", "64:ff9b::101:101"]


@pytest.mark.parametrize("address", REFUSED)
def test_non_public_addresses_are_refused_in_every_spelling(address: str) -> None:
    assert not AllowList().address(address)


@pytest.mark.parametrize("address", PUBLIC)
def test_public_addresses_are_allowed(address: str) -> None:
    assert AllowList().address(address)


def test_an_operator_allows_networks_and_names() -> None:
    allowed = AllowList.parse(" 10.1.0.0/16, 127.0.0.1 ,[::1],Hooks.Internal, ")
    assert allowed.hosts == {"hooks.internal"}
    for address in ("10.1.9.9", "127.0.0.1", "::1", "::ffff:10.1.2.3"):
        assert allowed.address(address)
    for address in ("10.2.0.1", "127.0.0.2", "::2"):
        assert not allowed.address(address)


@pytest.mark.parametrize("text", ["10.0.0.0/33", "10.0.0.1/8", "1.2.3", "host/24", "http://x"])
def test_an_invalid_allow_list_is_refused(text: str) -> None:
    with pytest.raises(ConfigError, match=r"push\.allow: "):
        AllowList.parse(text)
