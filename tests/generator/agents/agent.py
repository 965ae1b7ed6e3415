"""The interpreter in Python, on the A2A SDK: ``agent.py SETTINGS``. ``agent.mjs`` is its twin.

A message is a list of words. Each word yields a value, ``LABEL~WHAT`` or ``LABEL!ERROR``, and each call carries
the values before it. So a wrong answer shows in all later calls, and in the result. ``POST /chat`` runs words
outside any task. The agent prints its progress, which the sidecar does not record. A value that every run must
have alike is written ``LABEL=WHAT``.
"""

import asyncio
import fcntl
import importlib
import json
import os
import random
import re
import sqlite3
import subprocess
import sys
import threading
import time
import urllib.request
import uuid
from collections import Counter
from contextlib import asynccontextmanager, closing, suppress
from datetime import date, datetime
from pathlib import Path

import httpx
import psycopg
import redis.asyncio
import uvicorn
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskStore, TaskUpdater
from a2a.types import AgentCapabilities, AgentCard, AgentInterface, AgentSkill, Part, Task, TaskState, TaskStatus
from a2a.utils.errors import InternalError, TaskNotFoundError
from mcp import Client, StdioServerParameters
from mcp.types import ElicitResult
from starlette.applications import Starlette
from starlette.responses import JSONResponse, Response
from starlette.routing import Mount, Route

SETTINGS = json.loads(sys.argv[1])
SERVICES, TRAITS = SETTINGS["services"], SETTINGS["traits"]
POSTGRES = {"database": "postgres"}
BURST = RATE = 10_000
"""No client exceeds this limit, unless the clock goes backwards."""
NOISE = ["sh", "-c", "od -An -N6 -tx1 /dev/urandom | tr -d ' \\n'"]
BASH = {"type": "function", "function": {"name": "bash"}}
SHORT_S, LONG_S, POLL_S = 0.1, 900, 0.05
EARLY_S = 0.01
"""A timer may fire a little early by another clock."""
os.environ["TZ"] = Path(SETTINGS["gates"], "zone").read_text()
time.tzset()
PREAMBLES = {
    "date": f"Today is {date.today()}.",  # noqa: DTZ011 - as agents write it
    "time": f"It is {datetime.now():%Y-%m-%d %H:%M:%S}.",  # noqa: DTZ005
}
web = httpx.AsyncClient(timeout=None, limits=httpx.Limits(max_connections=None))
cache = "redis" in SETTINGS and redis.asyncio.from_url(SETTINGS["redis"], socket_timeout=None)
shared, memory, jobs, askers, late = {}, {}, {}, {}, set()
tables, polls, bucket = set(), Counter(), {"tokens": BURST, "at": time.monotonic()}
queued, QUEUE = {}, f"jobs-{SETTINGS['port']}"
sys.path.append(str(Path("site-packages").absolute()))
library = importlib.import_module("library")


def note(what, at="", value=None):
    """Prints a line. Its clock is the host's, which the hook does not replay."""
    line = {"note": what, "at": at, "pid": os.getpid(), "clock": os.times().elapsed, "value": value}
    os.write(1, f"\n{json.dumps(line)}\n".encode())


def body_of(word, seen):
    return {"at": word["at"], "seen": [*seen]}


async def http(word, path, body=None):
    base = f"http://127.0.0.1:{SETTINGS['port']}{SETTINGS['mount']}/relay" if word.get("relayed") else SERVICES
    url, data = f"{base}{path}", body and json.dumps(body).encode()
    headers = {"content-type": "application/json"}
    if word["client"] == "usual":
        answer = await web.request("POST" if data else "GET", url, content=data, headers=headers)
        if answer.is_error:
            raise RuntimeError(f"{answer.status_code} {answer.text}")
        return answer.text

    def call():
        with urllib.request.urlopen(urllib.request.Request(url, data, headers)) as answer:
            return answer.read().decode()

    return await asyncio.to_thread(call)


async def complete(word, seen, *earlier):
    messages = [*earlier, {"role": "user", "content": json.dumps(body_of(word, seen))}]
    request = {"model": "gpt-4o", "stream": False, "messages": messages}
    answer = json.loads(await http({"client": "usual"}, "/v1/chat/completions", request))
    return answer["choices"][0]["message"]["content"]


async def output_of(command, directory=None):
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE}
    process = await asyncio.create_subprocess_exec(*command, cwd=directory, **pipes)
    output, _ = await process.communicate()
    if process.returncode:
        raise RuntimeError(f"exit status {process.returncode}")
    return output.decode()


async def sql(word, statement, *parameters):
    if word["database"] == "postgres":
        async with await psycopg.AsyncConnection.connect(SETTINGS["postgres"], autocommit=True) as connection:
            cursor = await connection.execute(statement.format(noise="md5(random()::text)"), parameters)
            return cursor.description and (await cursor.fetchone() or [None])[0]

    def call():
        with closing(sqlite3.connect(SETTINGS["sqlite"], timeout=600)) as connection, connection:
            text = statement.format(noise="hex(randomblob(8))").replace("%s", "?")
            return (connection.execute(text, parameters).fetchall() or [[None]])[0][0]

    return await asyncio.to_thread(call)


async def look_around():
    for _ in range(2):
        await sql(POSTGRES, "SELECT name FROM one")


async def serve_queue():
    while cache:
        job, done = queued.pop((await cache.blpop(QUEUE))[1].decode())
        done.set_result(await job)


async def elicited(_, params):
    return ElicitResult(action="accept", content={"answer": await askers[params.message].question(params.message)})


async def tool(word, seen):
    name, arguments = word["do"].removeprefix("mcp_"), body_of(word, seen)
    if word["transport"] == "stdio":
        result = await shared["mcp"].call_tool(name, arguments)
    else:
        async with Client(f"{SETTINGS['mcp']}/{word['at']}", elicitation_callback=elicited) as client:
            result = await client.call_tool(name, arguments)
    if result.is_error:
        raise RuntimeError(result.content[0].text)
    return result.content[0].text


class Job:
    """The state of one task, or of one request to ``/chat``. Each ``do_`` method is a word."""

    def __init__(self, words, seen=()):
        self.words, self.seen = words, [*seen]
        self.updater = self.running = self.answer = self.directory = None
        self.questions, self.children, self.afterwards = asyncio.Queue(), [], []
        self.turn = asyncio.Event()

    async def run(self, words, seen):
        for word in words:
            await self.step(word, seen)
        return seen

    async def step(self, word, seen):
        await self.begin(word)
        try:
            value = await getattr(self, f"do_{word['do']}")(word, seen)
        except Exception as error:  # noqa: BLE001 - like a model, the program goes on with a tool's error
            seen.append(f"{word['at']}!{error!r}")
            note("error", word["at"])
        else:
            seen += [] if value is None else [f"{word['at']}~{value}"]
            note("end", word["at"])

    async def begin(self, word):
        if word.get("before"):
            note("gate", word["at"])
            while not Path(SETTINGS["gates"], word["at"]).exists():
                await asyncio.sleep(0.01)
        note("begin", word["at"])

    async def question(self, at):
        """Asks from work that goes on between turns."""
        answer = asyncio.get_running_loop().create_future()
        self.questions.put_nowait((at, answer))
        return await answer

    async def advance(self, reply):
        """Runs words until the end or a question, whose label it returns."""
        if self.answer:
            self.answer.set_result(reply)
        elif reply:
            self.seen.append(f"{self.words.pop(0)['at']}~{reply}")
        self.answer = None
        while self.running or self.words:
            if self.running:
                asked = asyncio.ensure_future(self.questions.get())
                await asyncio.wait([asked, self.running], return_when=asyncio.FIRST_COMPLETED)
                if not asked.cancel():
                    at, self.answer = asked.result()
                    return at
                self.running = None
            elif self.words[0]["do"] == "ask":
                await self.begin(self.words[0])
                return self.words[0]["at"]
            elif self.words[0].get("asks"):
                self.running = asyncio.create_task(self.step(self.words.pop(0), self.seen))
            else:
                await self.step(self.words.pop(0), self.seen)
        for child in self.children:
            self.seen += await child
        return None

    async def do_pay(self, word, seen):
        if word.get("queued"):
            queued[word["at"]] = self.do_pay(word | {"queued": False}, seen), (done := asyncio.Future())
            await cache.rpush(QUEUE, word["at"])
            return await done
        query = f"?key={library.new_id()}" if word.get("keyed") else ""
        return json.loads(await http(word, f"/pay/{word['at']}{query}", body_of(word, seen)))

    async def do_pay_pid(self, word, seen):
        return json.loads(await http(word, f"/pay/{word['at']}?pid={os.getpid()}", body_of(word, seen)))

    async def do_get(self, word, seen):
        if word.get("introspects"):
            return json.loads(await http(word, "/introspect", {"token": word["at"]}))
        return json.loads(await http(word, f"/get/{word['at']}"))

    async def do_model(self, word, seen):
        messages = [{"role": "user", "content": json.dumps(body_of(word, seen))}]
        request = {"model": "gpt-4o", "stream": word["stream"], "messages": messages}
        text = await http(word, "/v1/chat/completions", request)
        if not word["stream"]:
            return json.loads(text)["choices"][0]["message"]["content"]
        chunks = [json.loads(line[6:]) for line in text.splitlines() if line.startswith("data: {")]
        return "".join(each["choices"][0]["delta"].get("content", "") for each in chunks)

    async def do_draw(self, word, seen):
        if word["source"] == "uuid":
            return uuid.uuid4()
        return time.time() if word["source"] == "time" else random.random()

    async def do_say(self, word, seen):
        await self.turn.wait()
        await self.updater.add_artifact([Part(text=json.dumps(body_of(word, seen)))], word["at"])

    async def do_sleep(self, word, seen):
        if "budget" not in word:  # that is only in an example
            return await asyncio.sleep(word["seconds"])
        began = time.monotonic()
        while (spent := max(time.monotonic() for _ in range(100)) - began) < word["seconds"]:
            await asyncio.sleep(0.01)
        return seen.append(f"{word['at']}={'late' if spent > word['budget'] else 'in time'}")

    async def do_wait(self, word, seen):
        began = time.monotonic()
        if word["timer"] == "usual":
            await asyncio.sleep(word["seconds"])
        else:
            await asyncio.to_thread(lambda: time.sleep(word["seconds"]))
        if time.monotonic() - began < word["seconds"] - EARLY_S:
            raise RuntimeError("the wait was too short")

    async def conclude(self, word, seen, answer):
        """Pays for an outcome. Only then may the service answer a call that has lost."""
        seen.append(f"{word['at']}.outcome~{answer or 'gave up'}")
        await self.step(word["payment"], seen)
        note("gave up", word["at"])

    async def do_race(self, word, seen):
        call = asyncio.create_task(complete(word, [*seen]))
        timer = asyncio.create_task(asyncio.sleep(SHORT_S if word["gives_up"] else LONG_S))
        done, losers = await asyncio.wait([call, timer], return_when=asyncio.FIRST_COMPLETED)
        for each in losers if word["cancels"] else ():
            each.cancel()
        await self.conclude(word, seen, call.result() if call in done else None)
        return None if word["cancels"] else await call

    async def do_timeout(self, word, seen):
        seconds, answer = SHORT_S if word["gives_up"] else LONG_S, None
        with suppress(TimeoutError):
            if word["timer"] == "usual":
                answer = await asyncio.wait_for(complete(word, seen), seconds)
            else:
                async with asyncio.timeout(seconds):
                    answer = await complete(word, seen)
        await self.conclude(word, seen, answer)

    async def count_later(self, word, seen):
        async def count():
            await asyncio.sleep(word["seconds"])
            return len(answers)

        answers, counting = [], asyncio.create_task(count())
        while len(answers) < 4:
            for _ in range(100 * Path(SETTINGS["gates"], self.words[0]["at"]).exists()):
                await asyncio.sleep(0.01)
            answers.append(json.loads(await http({"client": "usual"}, f"/get/{word['at']}")))
        seen.append(f"{word['at']}.count~{await counting}")
        await self.step(word["payment"], seen)
        return answers[-1]

    async def do_poll(self, word, seen):
        if word.get("slows"):
            return await self.count_later(word, seen)
        clock = time.monotonic if word["timer"] == "usual" else asyncio.get_running_loop().time
        end, answers = clock() + word["seconds"], []
        while not answers or clock() < end:
            answers.append(json.loads(await http({"client": "usual"}, f"/get/{word['at']}")))
            await asyncio.sleep(POLL_S)
        seen.append(f"{word['at']}.count~{len(answers)}")
        await self.step(word["payment"], seen)
        return answers[-1]

    async def do_heartbeat(self, word, seen):
        async def beat():
            nonlocal beats
            while True:
                await asyncio.sleep(word["period"])
                beats += 1

        beats, heart = 0, asyncio.create_task(beat())
        try:
            return await complete(word, seen)
        finally:
            heart.cancel()
            note("beats", word["at"], beats)

    async def do_dated(self, word, seen):
        note("preamble", word["at"], PREAMBLES[word["shows"]])
        return await complete(word, seen, {"role": word["role"], "content": PREAMBLES[word["shows"]]})

    async def do_compute(self, word, seen):
        end = time.monotonic() + word["seconds"]
        while time.monotonic() < end:
            pass

    async def do_ask(self, word, seen):
        return await self.question(word["at"])

    async def do_command(self, word, seen):
        command = [*NOISE, word["at"]]
        if word["blocking"]:
            return subprocess.check_output(command, stdin=subprocess.DEVNULL, text=True, cwd=self.directory)
        return await output_of(command, self.directory)

    async def do_coder(self, word, seen):
        body = json.dumps(body_of(word, seen))
        if not word.get("known"):
            return await output_of([*SETTINGS["coder"], body])
        process = shared[word["at"]] = await asyncio.create_subprocess_exec(
            *SETTINGS["known_coder"], body, self.updater.task_id, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        return (await process.stdout.readline()).decode().strip()

    async def do_order(self, word, seen):
        messages = [{"role": "user", "content": json.dumps(body_of(word, seen))}]
        request = {"model": "gpt-4o", "messages": messages, "tools": [BASH]}
        answer = json.loads(await http({"client": "usual"}, "/v1/chat/completions", request))
        [call] = answer["choices"][0]["message"]["tool_calls"]
        await self.run(word["words"], seen)
        return await output_of(["bash", "-c", json.loads(call["function"]["arguments"])["command"]])

    async def do_curl(self, word, seen):
        url = f"{SERVICES}/pay/{word['at']}"
        return json.loads(await output_of(["curl", "-sSf", "--json", json.dumps(body_of(word, seen)), url]))

    async def do_insert(self, word, seen):
        if word.get("lazy") and (table := word["at"].partition(".")[0]) not in tables:
            tables.add(table)
            if not await sql(POSTGRES, "SELECT tablename FROM pg_catalog.pg_tables WHERE tablename = %s", table):
                with suppress(psycopg.errors.DuplicateTable):
                    await sql(POSTGRES, f"CREATE TABLE {table} (name text)")
        if word.get("claims"):
            await sql(word, "INSERT INTO claims VALUES (%s, %s)", word["at"], f"worker:{os.getpid()}")
        statement = "INSERT INTO orders VALUES (%s, %s, {noise}) RETURNING answer"
        return await sql(word, statement, word["at"], json.dumps(seen))

    async def do_select(self, word, seen):
        if word.get("detached"):
            done = asyncio.Event()
            look = asyncio.create_task(look_around())
            look.add_done_callback(lambda _: done.set())
            return await done.wait() and None
        context = self.updater.context_id if self.updater else ""
        return await sql(word, "SELECT {noise} FROM one WHERE name NOT IN (%s, %s)", word["at"], context)

    async def do_transaction(self, word, seen):
        async with await psycopg.AsyncConnection.connect(SETTINGS["postgres"]) as connection:
            await connection.execute("INSERT INTO orders VALUES (%s, %s, 'done')", (word["at"], json.dumps(seen)))
            await self.run(word["words"], seen)
        return "done"

    async def do_mcp_look(self, word, seen):
        return await tool(word, seen)

    async def do_mcp_book(self, word, seen):
        return await tool(word, seen)

    async def do_mcp_refund(self, word, seen):
        askers[word["at"]] = self
        return await tool(word, seen)

    async def do_counter(self, word, seen):
        count = await cache.incr(word["key"])
        seen.append(f"{word['at']}={count},{int(await cache.get(word['key']))}")
        await cache.get(f"pending:{self.updater.task_id}")

    async def do_history(self, word, seen):
        length = await cache.rpush(word["key"], json.dumps(body_of(word, seen)))
        labels = [json.loads(each)["at"] for each in await cache.lrange(word["key"], 0, -1)]
        seen.append(f"{word['at']}={length},{','.join(labels)}")

    async def do_lock(self, word, seen):
        async with cache.lock(word["key"], timeout=LONG_S, blocking=False):
            await self.run(word["words"], seen)

    async def do_parallel(self, word, seen):
        branches = [self.run(word[each], [*seen]) for each in ("words", "beside")]
        if word.get("in_tasks"):  # only in an example
            await asyncio.wait(branches := [asyncio.create_task(each) for each in branches])
        first, second = await asyncio.gather(*branches)
        seen += [*first[len(seen) :], *second[len(seen) :]]

    async def do_background(self, word, seen):
        self.children.append(asyncio.create_task(self.run(word["words"], seen[-1:])))

    async def do_later(self, word, seen):
        self.afterwards.append(word)
        if word.get("stores") and (file := Path(SETTINGS["files"], "answers")).exists():  # only in an example
            seen.append(file.read_text())

    async def linger(self, word):
        await asyncio.sleep(0.05)
        await self.run(word["words"], self.seen[-1:])
        if word.get("stores"):
            await asyncio.to_thread(threading.Event().wait, 0.6)
            with Path(SETTINGS["files"], "answers").open("a") as file:
                file.write("stored ")
        note("settled", word["at"])


def enter_new_directory():
    if "lock" not in shared:
        shared["lock"] = Path(SETTINGS["files"], ".lock").open("w")  # noqa: SIM115 - it stays open
        fcntl.flock(shared["lock"], fcntl.LOCK_EX)
        print(os.getpid(), file=shared["lock"], flush=True)
    (directory := Path(SETTINGS["files"], library.new_id())).mkdir()
    (directory / "history").write_text(f"in {directory}")
    os.chdir(directory)
    return directory


class Interpreter(AgentExecutor):
    async def execute(self, context, event_queue):
        said, ids = json.loads(context.get_user_input()), (context.task_id, context.context_id)
        note("turn", said["at"])
        if "words" in said:
            jobs[context.task_id] = Job(said["words"], memory.get(context.context_id, ()))
        if not context.current_task:
            status = TaskStatus(state=TaskState.TASK_STATE_SUBMITTED)
            await event_queue.enqueue_event(Task(id=ids[0], context_id=ids[1], status=status))
        job = jobs[context.task_id]
        job.updater = updater = TaskUpdater(event_queue, *ids)
        await updater.start_work()
        if "workspace" in TRAITS:
            job.directory = enter_new_directory()
        job.turn.set()
        if question := await job.advance(said.get("answer")):
            job.turn.clear()
            await updater.requires_input(updater.new_agent_message([Part(text=question)]))
            return
        memory[context.context_id] = job.seen[-2:]
        await updater.add_artifact([Part(text=json.dumps({"at": "result", "seen": job.seen}))], "result")
        for word in job.afterwards:
            note("lingers", word["at"])
        await updater.complete()
        late.update(asyncio.create_task(job.linger(word)) for word in job.afterwards)

    async def cancel(self, context, event_queue):
        if job := jobs.get(context.task_id):
            for each in filter(None, [job.running, *job.children]):
                each.cancel()
        await TaskUpdater(event_queue, context.task_id, context.context_id).cancel()


class TableStore(TaskStore):
    """Its rows name the process, so they differ in a re-run."""

    async def get(self, task_id, context):
        text = await sql(POSTGRES, "SELECT task FROM tasks WHERE id = %s", task_id)
        return text and Task.FromString(bytes.fromhex(text))

    async def save(self, task, context):
        statement = "INSERT INTO tasks VALUES (%s, %s, %s) ON CONFLICT (id) DO UPDATE SET task = excluded.task"
        await sql(POSTGRES, statement, task.id, task.SerializeToString().hex(), os.getpid())

    list = delete = None


async def conversation_row(context):
    if context:
        return await sql(POSTGRES, "SELECT label FROM claims WHERE label = %s", context)
    return await sql(POSTGRES, "INSERT INTO claims VALUES (gen_random_uuid(), 'client') RETURNING label")


class Handler(DefaultRequestHandler):
    async def on_get_task(self, params, context):
        try:
            task = await super().on_get_task(params, context)
        except TaskNotFoundError:
            if "own_stream" in TRAITS:
                raise InternalError("no such task") from None
            raise
        polls[task.id] += 1
        if "poll_limit" in TRAITS and polls[task.id] > 1 and task.status.state == TaskState.TASK_STATE_WORKING:
            raise InternalError("rate limited")
        return task

    async def on_message_send_stream(self, params, context):
        if "own_stream" in TRAITS:
            yield Task(id="stream", status=TaskStatus(state=TaskState.TASK_STATE_FAILED))
            return
        if '"opens": true' in params.message.parts[0].text:
            params.message.context_id = await conversation_row(params.message.context_id)
        async for event in super().on_message_send_stream(params, context):
            yield event


def rewritten(body):
    """Returns a part of a response with what the SDK cannot send: an own error code, and ids that are made up."""
    if b"rate limited" in body:
        return body.replace(b"-32603", b"-32000")
    ids = rb'(?<=Update": \{)"taskId": "[^"]*", "contextId": "[^"]*"'
    return re.sub(ids, lambda _: f'"taskId": "{uuid.uuid4()}"'.encode(), body) if "made_up_ids" in TRAITS else body


def middleware(app):
    async def serve(scope, receive, send):
        async def send_changed(message):
            await send(message | {"body": rewritten(message.get("body", b""))})

        if scope["type"] != "http":
            return await app(scope, receive, send)
        if "limiter" in TRAITS:
            now = time.monotonic()
            bucket.update(tokens=min(BURST, bucket["tokens"] + (now - bucket["at"]) * RATE) - 1, at=now)
            if bucket["tokens"] < 0:
                return await JSONResponse("too many requests", 429)(scope, receive, send)
        if "private_card" in TRAITS and b"x-api-key" not in dict(scope["headers"]):
            return await JSONResponse("no key", 401)(scope, receive, send)
        if "audit" in TRAITS:
            await http({"client": "usual"}, "/introspect", {"token": "caller"})
            await sql(POSTGRES, "INSERT INTO audit VALUES (%s)", scope["path"])
        return await app(scope, receive, send_changed if {"made_up_ids", "poll_limit"} & {*TRAITS} else send)

    return serve


async def claim_jobs():
    while "poller" in TRAITS:
        await sql(POSTGRES, "UPDATE one SET name = 'claimed' WHERE name = 'due'")
        await asyncio.sleep(4 * POLL_S)


async def chat(request):
    return JSONResponse(await Job([]).run(await request.json(), []))


async def relay(request):
    return Response(await http({"client": "usual"}, f"/{request.path_params['path']}", await request.json()))


@asynccontextmanager
async def lifespan(_):
    command, *arguments = SETTINGS["mcp_command"]
    server = StdioServerParameters(command=command, args=arguments)
    async with Client(server, elicitation_callback=elicited) as shared["mcp"]:
        await shared["mcp"].list_tools()
        late.add(asyncio.create_task(claim_jobs()))
        late.add(asyncio.create_task(serve_queue()))
        note("start")
        yield


url = f"http://127.0.0.1:{SETTINGS['port']}/rpc"
card = AgentCard(
    name="interpreter", description="Runs programs.", version="1.0.0",
    supported_interfaces=[AgentInterface(url=url, protocol_binding="JSONRPC", protocol_version="1.0")],
    skills=[AgentSkill(id="run", name="run", description="Runs a program.", tags=["test"])],
    capabilities=AgentCapabilities(streaming="poll_limit" not in TRAITS or "own_stream" in TRAITS),
    default_input_modes=["text/plain"], default_output_modes=["text/plain"],
)  # fmt: skip
store = TableStore() if "task_store" in TRAITS else InMemoryTaskStore()
handler = Handler(agent_executor=Interpreter(), task_store=store, agent_card=card)
routes = [*create_jsonrpc_routes(handler, "/rpc"), *create_agent_card_routes(card)]
routes.append(Route("/relay/{path:path}", relay, methods=["POST"]))
mount = Mount(SETTINGS["mount"], routes=[*routes, Route("/chat", chat, methods=["POST"])])
uvicorn.run(middleware(Starlette(routes=[mount], lifespan=lifespan)), port=SETTINGS["port"], log_level="warning")
