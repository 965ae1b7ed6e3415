"""A ``PUBLISH`` happens once, unless it is progress, which needs no review."""

import socket
import threading
from contextlib import contextmanager

from sidecar.testing.processes import wait_for
from tests.integration.local.conftest import SLOW_S
from tests.integration.redis.test_moved import agent  # noqa: F401
from tests.integration.redis.test_python import payments
from tests.providers import Provider, Reply

ASKING = {"model": "m", "stream": True, "messages": [{"role": "user", "content": "hi"}]}
TOKENS = {
    "python": """
        request = urllib.request.Request(MODEL, json.dumps(ASKING).encode(), {"Content-Type": "application/json"})
        text = ""
        for line in urllib.request.urlopen(request):
            if line.startswith(b"data: {"):
                text += (token := json.loads(line[6:])["choices"][0]["delta"].get("content") or "")
                token and r.publish("chat", json.dumps({"token": token}))
        r.publish("orders", text); pay(); hold()
    """,
    "node": """
        const headers = { 'Content-Type': 'application/json' };
        const { body } = await fetch(MODEL, { method: 'POST', headers, body: JSON.stringify(ASKING) });
        const input = (await import('node:stream')).Readable.fromWeb(body);
        let text = '';
        for await (const line of (await import('node:readline')).createInterface({ input })) {
          const token = line.startsWith('data: {') && JSON.parse(line.slice(6)).choices[0].delta.content;
          if (token) text += token, await nodeRedis.publish('chat', JSON.stringify({ token }));
        }
        await shared.publish('orders', text); await pay(); await hold();
    """,
}


@contextmanager
def subscribed(server):
    """Yields a function that returns the messages which a channel has got."""
    with socket.create_connection(("127.0.0.1", server.port), SLOW_S) as connection:
        connection.sendall(b"PSUBSCRIBE *\r\n")
        replies, lines = connection.makefile(), []

        def messages(channel):
            connection.sendall(b"PING\r\n")
            lines.extend(iter(lambda: replies.readline().strip(), "pong"))
            return [
                lines[at + 6] for at, line in enumerate(lines) if line == "pmessage" and lines[at + 4] == channel
            ]

        messages("")
        yield messages


async def test_a_message_is_published_once_and_progress_may_differ(agent, server, shop):  # noqa: F811
    await agent.start()
    with subscribed(server) as messages:
        tasks = {
            "order": agent.send("order", [["PUBLISH", "orders", "tea"], ["PUBLISH", "orders", "tea"]]),
            "progress": agent.run(
                "progress",
                "r.incr('n'); r.publish('job:progress', os.getpid()); hold(); r.incr('n'); pay()",
                "await shared.incr('n'); await shared.publish('job:progress', process.pid); await hold();"
                "await shared.incr('n'); await pay();",
            ),
            "other-order": agent.run(
                "other-order",
                "r.publish('refunds', os.getpid()); hold()",
                "await nodeRedis.publish('refunds', `${process.pid}`); await hold();",
            ),
        }
        await agent.local.kill_agent(*tasks.values())

        assert (await agent.local.review(tasks.pop("other-order")))["call"].endswith("#PUBLISH")
        assert await agent.ends(tasks) == dict.fromkeys(tasks, "completed")
        assert (messages("orders"), len(messages("refunds"))) == (["tea", "tea"], 1)
    assert (payments(shop), server("GET", "n")) == (["order", "progress"], "2")


async def test_a_message_in_flight_needs_a_review(agent, server):  # noqa: F811
    await agent.start()
    server("CLIENT", "PAUSE", 600_000, "WRITE")
    task = agent.run(
        "cut", "note('hold'); r.publish('orders', 1)", "note('hold'); await shared.publish('orders', 1);"
    )
    await wait_for(lambda: "cmd=publish" in server("CLIENT", "LIST"), SLOW_S)
    await agent.local.kill_agent(task)
    server("CLIENT", "UNPAUSE")

    assert (await agent.local.review(task))["call"].endswith("#PUBLISH")


def streaming(agent, model):  # noqa: F811
    code = agent.with_names(TOKENS, MODEL=f"{model.url}/v1/chat/completions", ASKING=ASKING)
    return agent.run("tokens", code, code)


async def test_tokens_need_no_review_and_the_whole_answer_is_published_once(agent, server, shop):  # noqa: F811
    await agent.start()
    with Provider(lambda _: Reply("One tea, please")) as model, subscribed(server) as messages:
        task = streaming(agent, model)
        await agent.local.kill_agent(task)

        assert await agent.ends({"tokens": task}) == {"tokens": "completed"}
        assert (messages("orders"), len(model.log)) == (["One tea, please"], 1)
    assert payments(shop) == ["tokens"]


async def test_the_tokens_of_a_cut_answer_need_no_review(agent, server, shop):  # noqa: F811
    is_killed = threading.Event()

    def cut():
        is_killed.wait(SLOW_S)
        raise ConnectionResetError

    replies = iter([Reply("One tea, please", midway=cut), Reply("A coffee for me")])
    await agent.start()
    with Provider(lambda _: next(replies)) as model, subscribed(server) as messages:
        task = streaming(agent, model)
        await wait_for(lambda: messages("chat"), SLOW_S)
        with agent.down():
            is_killed.set()

        assert await agent.ends({"tokens": task}) == {"tokens": "completed"}
        assert (messages("orders"), len(messages("chat")) >= 3) == (["A coffee for me"], True)
    assert payments(shop) == ["tokens"]
