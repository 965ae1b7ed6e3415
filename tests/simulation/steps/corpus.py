"""Steps of each kind, with the entries that they store and the answers that their agents get.

Each case is made in a run and then in a re-run. ``corpus.json`` has the results. It changes only with a new
format: ``python -m tests.simulation.steps.corpus`` writes it again.
"""

import asyncio
import json
import re
from base64 import urlsafe_b64encode
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

from bridge.calls.identity.keys import CallRules
from bridge.journal import Kind
from sidecar.recorder.proxy.kinds.functions import FunctionCall
from sidecar.recorder.proxy.kinds.mail import MailCall
from sidecar.recorder.proxy.kinds.redis import RedisCall
from sidecar.recorder.proxy.kinds.stdio import StdioServers
from sidecar.recorder.proxy.kinds.transactions import DatabaseSession
from sidecar.recorder.proxy.messages import Request, Response, UpstreamFailed, single_chunk
from sidecar.runtime.agent_state.runs import Run
from tests.simulation.steps.world import JSON, TASK, Command, Journal, World, config

FILE = Path(__file__).with_suffix(".json")
UUID = "7f2c1a9e-0b5d-4c3a-9e21-5d8f6a4b7c10"
FRESH = urlsafe_b64encode(json.dumps({"varying": [UUID, "2027-01-03"]}).encode()).decode()
SECRET = "sk-proj-" + "a1B2c3D4" * 5


class Hook:
    """Sends a first line, and then the lines that ``replies`` has for the start of each line of the sidecar."""

    def __init__(self, first, replies):
        self.reader, self._replies, self.heard = asyncio.StreamReader(), replies, []
        self._send(first)

    def _send(self, lines):
        for line in lines:
            self.reader.feed_data(line.encode() + b"\n") if line else self.reader.feed_eof()

    def write(self, data):
        self.heard.append(line := re.sub("fn[0-9a-f]{32}", "TOKEN", data.decode().strip()))
        self._send(next((lines for start, lines in self._replies.items() if line.startswith(start)), [""]))

    def is_closing(self):
        return False


async def function(world, *after_go, name="shop.pay", body=None, repeatable=False, replayed="k", first=(), **tags):
    body = json.dumps(body or {"state": {"arg_self": "x"}, "arg_order": f"tea {UUID} 2027-01-03"})
    call = json.dumps({"name": name, "repeatable": repeatable, "fresh": tags.get("fresh", ""), "body": body})
    hook = Hook(["c" + call, *first], {"g": after_go, "a": [replayed]})
    await FunctionCall(world.recorder, tags.get("token", "token"), (hook.reader, hook)).serve()
    return hook.heard


async def mail(world, outcome, *, name="mail", body=None, is_handed_over=True, repeatable=()):
    body = json.dumps(body or {"to": ["a@example.com"], "text": f"order {UUID}"})
    call = json.dumps({"name": name, "server": "smtp.example.com:587", "fresh": FRESH, "body": body})
    replies = {"g": ["h"], "d": [outcome]} if is_handed_over else {"g": [outcome], "d": []}
    hook = Hook(["c" + call], {**replies, "a": ["k"]})
    await MailCall(world.recorder, "token", (hook.reader, hook), CallRules(repeatable=repeatable)).serve()
    return hook.heard


async def redis(world, outcome, command=("INCR", "visits"), **members):
    asked = {"server": "cache:6379", "peer": "", "db": "0", "commands": [command], "fresh": FRESH} | members
    rows = [["get", 2, ["readonly"], 1, 1, 1] if command[0] == "GET" else ["incr", 2, ["write"], 1, 1, 1]]
    replies = {
        'x[["COMMAND"': ["r" + json.dumps({"replies": [rows]})],
        'x[["INFO","server"]]': ['r{"replies":["run_id:abc"]}'],
        'x[["INFO","server"],': ['r{"replies":["run_id:abc",[-1,1,"356a192b7913b04c",-1,"counter",[]]]}'],
    }
    hook = Hook(["c" + json.dumps(asked)], replies | {"g": [outcome], "d": [""], "a": ["k", ""]})
    await RedisCall(world.recorder, "token", (hook.reader, hook), CallRules()).serve()
    return [each for each in hook.heard if not each.startswith("x")]


async def commit(world, report, **members):
    request = {
        "op": "commit", "token": "token", "target": "sql:db:5432/shop", "database": "1", "mode": "direct",
        "summary": "INSERT INTO orders VALUES (?)", "statements": ["INSERT INTO orders VALUES (?)"], "xid": "",
        "values": [{"parameters": ["tea", UUID, "2027-01-03"]}], "fresh": FRESH, "tables": ["orders"],
    }  # fmt: skip
    hook = Hook([json.dumps(request | members)], {'{"go"': [report and json.dumps(report)]})
    await DatabaseSession(config(), world.recorder, (hook.reader, hook)).serve()
    return hook.heard


async def command(world, name):
    return [await Command(None, world, name, [1]).run()]


async def connection(world):
    if (failure := await world.recorder.replay_connection_failure("token", "api:443")) is None:
        await world.recorder.connections.note_failure("token", "api:443", timed_out=True)
    return [failure and [str(failure), failure.sent, failure.timed_out], await http(world, "GET", "/other", None)]


async def http(world, method, path, body, status=200, *, answer=None, headers=(("dhp-run", "token"),)):
    heard = []

    @asynccontextmanager
    async def send(sent):
        heard.append([sent.method, sent.path, [each for each in map(list, sent.headers) if "token" not in each]])
        if not status:
            raise UpstreamFailed("dropped", sent=True)
        yield Response(status, [JSON], single_chunk(json.dumps(answer or {"id": 1}).encode()))

    async def reply(response):
        content = b"".join([chunk async for chunk in response.body]).decode()
        heard.append([response.status, [*map(list, response.headers)], content])

    request = Request("api", method, path, f"http://api{path}", [JSON, *headers], json.dumps(body).encode())
    with suppress(UpstreamFailed):
        await world.recorder.handle(request, send, reply)
    return heard


class Relay(Hook):
    """A relay whose server gives a request these frames, a second apart. ``ID`` is the request's id."""

    def __init__(self, frames, listings):
        greeting = {"name": "Shop", "identity": "0123456789abcdef", "tasks": [], "listings": listings}
        super().__init__(["i" + json.dumps(greeting)], {})
        self._frames = frames

    def write(self, data):
        self.heard.append(re.sub(r"dhp-[0-9a-f]+-", "dhp-", data.decode().strip()))
        if data.startswith(b"s") and {"id", "method"} <= (message := json.loads(data[1:])).keys():
            frames = [LISTED] if message["method"] == "tools/list" else self._frames
            for seconds, frame in enumerate(frames, 1):
                lines = [frame.replace("ID", json.dumps(message["id"]))]
                asyncio.get_running_loop().call_later(seconds, self._send, lines)

    async def drain(self):
        pass


async def stdio(world, *frames, asks=({},), token="token", fresh="", listings=(), goes_on=False, ends=False):
    """With ``goes_on``, a re-run makes one more call. With ``ends``, the first run's server has ended by then."""
    number = world.run.number
    if number == 1:
        world.servers, world.relays = StdioServers(world.recorder), []
    world.relays.append(relay := Relay(frames, listings))
    world.work.add(asyncio.ensure_future(world.servers.serve(f"relay{number}", (relay.reader, relay))))
    for at, ask in enumerate([*asks, *([{"params": {"name": "ship"}}] if goes_on and number > 1 else [])]):
        relay._send([f"c{token} {fresh} {json.dumps(TOOL | {'id': 10 * number + at} | ask)}"])
        await asyncio.sleep(30)
    if ends:
        relay._send(["q"])
        await asyncio.sleep(1)
    return [[*each.heard] for each in world.relays]


def case(make, *arguments, **options):
    return lambda world: make(world, *arguments, **options)


RETURNED, COMMITTED = 'r{"returned":"paid"}', {"outcome": None, "failed": False}
CHAT = {"model": "m", "messages": [{"role": "user", "content": "Two teas."}]}
TOOL = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "pay"}}
PAID = 's{"jsonrpc":"2.0","id":ID,"result":{"content":[{"type":"text","text":"paid"}]}}'
LISTED = 's{"jsonrpc":"2.0","id":ID,"result":{"tools":[{"name":"pay","annotations":{"readOnlyHint":true}}]}}'
LIST = {"method": "tools/list", "params": {}}
ASKS = 's{"jsonrpc":"2.0","id":0,"method":"sampling/createMessage"}'
ANSWERS = 'ctoken  {"jsonrpc":"2.0","id":0,"result":{"model":"m"}}'
CANCELS = 'ctoken  {"jsonrpc":"2.0","method":"notifications/cancelled","params":{"requestId":ID}}'
CASES = {
    "function returns": case(function, RETURNED),
    "function with fresh values": case(function, RETURNED, fresh=FRESH),
    "function is repeatable": case(function, RETURNED, repeatable=True, name="shop.<locals>.größe"),
    "function has a credential": case(function, RETURNED, body={"api_key": SECRET, "state": {}}),
    "function has no strict JSON": case(function, RETURNED, body={"arg_x": float("nan"), "state": {}}),
    "function returns a secret": case(function, f'r{{"returned":"{SECRET}"}}'),
    "function is named like a vault": case(function, RETURNED, name="vault.read"),
    "function's result cannot be stored": case(function, 'o"it is a socket"'),
    "function's result cannot be rebuilt": case(function, RETURNED, replayed="u"),
    "function is interrupted": case(function, "i"),
    "function is given up": case(function, "n"),
    "function's caller is gone": case(function, RETURNED, first=[""]),
    "function's process dies": case(function, ""),
    "function names no run": case(function, RETURNED, token=""),
    "Redis is read": case(redis, 'r{"replies":[{"bytes":"/w=="}]}', ("GET", "flag")),
    "Redis returns a secret": case(redis, f'r{{"replies":["{SECRET}"]}}', ("GET", "key")),
    "Redis is written": case(redis, 'r{"replies":[1]}'),
    "Redis lacks a script": case(redis, 'r{"replies":[{"error":"NOSCRIPT"}]}', ("EVALSHA", "a", "0")),
    "Redis hangs up": case(redis, 'r{"failed":["ConnectionError","closed"]}'),
    "Redis's client dies": case(redis, ""),
    "mail is sent": case(mail, RETURNED),
    "mail is refused": case(mail, 'r{"raised":"SMTPDataError","refused":true}'),
    "mail is in doubt": case(mail, 'r{"raised":"SMTPServerDisconnected"}'),
    "mail's process dies": case(mail, ""),
    "mail is repeatable": case(mail, "", repeatable=["smtp.example.com"]),
    "login fails": case(mail, 'r{"raised":"x"}', name="login", body={"password": SECRET}, is_handed_over=False),
    "commit": case(commit, COMMITTED),
    "commit with an id": case(commit, COMMITTED, xid="77", wal="1 0/1", recovered="0/1"),
    "commit with rows": case(commit, COMMITTED, mode="live", rows=[["k", "[1]", ["orders"]]]),
    "commit to a cache": case(commit, None, target="sql:db/.dspy_cache/001/cache.db"),
    "commit fails": case(commit, {"outcome": {"raised": "IntegrityError"}, "failed": True}),
    "commit is not sent": case(commit, {"unsent": True}),
    "commit's process dies": case(commit, None),
    "commit of replayed statements": case(commit, COMMITTED, mode="replayed"),
    "command with an effect": case(command, "n1"),
    "connection fails": connection,
    "model call": case(http, "POST", "/chat/completions", CHAT, answer={"usage": {"prompt_tokens": 5}}),
    "read": case(http, "GET", "/orders?key=k", None),
    "effect": case(http, "POST", "/orders", {"item": "tea"}),
    "effect is rate-limited": case(http, "POST", "/orders", {"item": "tea"}, 429),
    "effect gets no answer": case(http, "POST", "/orders", {"item": "tea"}, 0),
    "effect names no run": case(http, "POST", "/orders", {"item": "tea"}, headers=()),
    "tool": case(http, "POST", "/mcp", TOOL, answer={"jsonrpc": "2.0", "id": 1, "result": {}}),
    "stdio tool": case(stdio, PAID),
    "stdio tool with fresh values": case(stdio, PAID, fresh=FRESH, asks=[{"params": {"name": "pay", "id": UUID}}]),
    "stdio tool returns an error": case(stdio, 's{"jsonrpc":"2.0","id":ID,"error":{"code":1,"message":"no"}}'),
    "stdio tool returns a secret": case(stdio, PAID.replace("paid", SECRET)),
    "stdio tool echoes its arguments' digest": case(stdio, PAID.replace("paid", "0123456789abcdef")),
    "stdio tool gives no result": case(stdio, 's{"jsonrpc":"2.0","id":ID}'),
    "stdio tool asks its client": case(stdio, ASKS, ANSWERS, PAID),
    "stdio tool is cancelled": case(stdio, CANCELS),
    "stdio tool is cancelled, and answers": case(stdio, CANCELS, PAID),
    "stdio tool outlasts its agent": case(stdio, "g", PAID),
    "stdio tool names no run": case(stdio, PAID, token=""),
    "stdio tool is listed as a read": case(stdio, PAID, asks=[LIST, {}]),
    "stdio tool is listed to the sidecar": case(stdio, PAID, listings=[TOOL | LIST]),
    "stdio read is left": case(stdio, "g", PAID, asks=[{"method": "resources/read"}]),
    "stdio task is cancelled": case(stdio, PAID, asks=[{"method": "tasks/cancel"}]),
    "stdio request has another version": case(stdio, 's{"id":ID}', asks=[{"jsonrpc": "1.0"}]),
    "stdio server ends during a call": case(stdio, "q"),
    "stdio server is continued": case(stdio, PAID, goes_on=True),
    "stdio server is lost": case(stdio, PAID, goes_on=True, ends=True),
    "stdio server of reads is lost": case(stdio, PAID, asks=[LIST, {}], goes_on=True, ends=True),
}


async def _twice(make, world):
    journal, heard = Journal(world), []
    world.start(journal)
    for number in (1, 2):
        journal.handoff.attempts = number
        run = world.run = Run(TASK, number, "token", list, journal)
        run.owner.halt = lambda _, run=run: run.detached.set()
        journal.append(Kind.BOUND, b'{"fresh":true}')
        heard.append(await make(world))
        run.detached.set()
    text = json.dumps({"heard": heard, "entries": [each.body.decode() for each in journal.log]})
    for origin in re.findall(r'origin\\":\\"(\w+)', text):  # it is random, and so is the key that is made of it
        text = re.sub(r"dhp-[\w-]{20,}", "KEY", text.replace(origin, "ORIGIN"))
    return json.loads(text)


def record(name):
    world = World(0, None)
    return world.simulate(partial(_twice, CASES[name], world))


if __name__ == "__main__":
    FILE.write_text(json.dumps({name: record(name) for name in CASES}, indent=1) + "\n")
