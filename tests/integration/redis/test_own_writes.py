"""The sidecar knows the keys that start-up code has written."""

import json

import pytest

from tests.frameworks.environments import python_of
from tests.integration.databases.test_own_writes import own_writes, start
from tests.integration.redis.test_node import preload_of

COMMANDS = [
    ["SET", "job:1", "failed"], ["GET", "job:2"], ["HSET", "job:3", "state", "failed"], ["LRANGE", "log", 0, -1],
    ["DEL", "job:1", "lock"], ["PUBLISH", "news", "up"], ["EVAL", "return 1", 1, "counter", "argument"], ["PING"],
]  # fmt: skip
WRITTEN = {"job:1": ["del", "set"], "job:3": ["hset"], "lock": ["del"], "counter": ["eval"]}


@pytest.mark.parametrize("language", ["python", "node"])
async def test_start_up_writes_are_known_when_the_agent_serves(local, server, language):
    if language == "python":
        source = f"import redis; r = redis.Redis.from_url({server.url!r})\n"
        await start(local, python_of("redis"), source + f"for words in {COMMANDS}: r.execute_command(*words)")
    else:
        source = f"for (const words of {json.dumps(COMMANDS)}) await shared.call(...words);"
        await start(local, "node", preload_of(local, server, server.url) + source)

    assert await own_writes(local) == {f"127.0.0.1:{server.port}#{key}": verbs for key, verbs in WRITTEN.items()}
    assert server("HGET", "job:3", "state") == "failed"
