"""Updates reach every member by rumour or anti-entropy, and invalid messages change nothing."""

from typing import Any

import pytest

from bridge.errors import BridgeError
from tests.unit.bridge.gossip.circle import alone, ping


@pytest.mark.parametrize(
    "value",
    [
        None,
        ping("a") | {"v": 2},
        ping("a") | {"to": "you"},
        ping("a") | {"cluster": "other"},
        ping("a") | {"owned": [["t"]]},
        ping("a") | {"told": [[None]]},
        ping("a") | {"seq": "1"},
    ],
)
def test_a_bad_message_changes_nothing(value: Any) -> None:
    me = alone()
    before = (me.me, me.members.all(), me.members.buckets.root, me.owners.active(), me.due_ms)
    with pytest.raises(BridgeError):
        me.receive(value, 0, 1)
    assert (me.me, me.members.all(), me.members.buckets.root, me.owners.active(), me.due_ms) == before
    assert me.tick(1, 1) == []
