"""A Redis URL in ``--record-repeatable`` covers its database, and no other."""

import pytest

from sidecar.testing.processes import wait_for
from tests.integration.local.conftest import SLOW_S
from tests.integration.redis.test_python import send, start


@pytest.mark.parametrize("database", [0, pytest.param(1, marks=pytest.mark.matrix)])
async def test_a_url_declares_its_database(local, server, shop, database):
    await start(local, "--record-repeatable", f"redis://ann:secret@127.0.0.1:{server.port}/{database}")
    task = send(local, server, shop, "url", "r.incr('n'); note('hold'); result = r.brpop('reply')")
    await wait_for(lambda: "cmd=brpop" in server("CLIENT", "LIST"), SLOW_S)
    await local.kill_agent(task)
    if database:
        assert "BRPOP" in (await local.review(task))["call"]
    else:
        await wait_for(lambda: len(local.noted("hold")) == 2, SLOW_S)
        server("RPUSH", "reply", 7)
        assert (await local.result(task), server("GET", "n")) == ("(b'reply', b'7')", "1")
