"""A message is not recorded, so it counts in each round, although its connection is shared."""

from tests.frameworks.environments import python_of
from tests.integration.commands.conftest import bench  # noqa: F401
from tests.integration.gate.test_rounds import rounds
from tests.integration.local.conftest import AGENT


async def test_a_published_message_counts_for_its_round(local, server, bench):  # noqa: F811
    await local.start([python_of("redis"), AGENT[1]])
    seen = local.send(f"""
        import redis
        client = redis.Redis.from_url({server.url!r})
        for number in range(1, 4):
            post({bench.model!r}, dict(model="m", messages=[dict(role="user", content=str(number))]))
            client.incr("count") if number == 2 else client.publish("news", number)
    """)  # fmt: skip

    assert await rounds(local, seen) == {str(server.port): [1, 3]}
