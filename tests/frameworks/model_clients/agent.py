"""An A2A agent that calls APIs with their real clients, and knows nothing of the sidecar.

    python agent.py PORT PLAIN_URL SECURE_URL CA_FILE LIFE

A message names a scenario, which yields the answers that it gets. Each is one artifact and one line of output.
In life 0 the agent stops at ``GATE``, where the test kills it.
"""

import asyncio
import json
import os
import sys

import anthropic
import boto3
import httpx
import mcp
import openai
import requests
import stripe
import uvicorn
from a2a.helpers import new_task_from_user_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import AgentCapabilities, AgentCard, AgentInterface, AgentSkill, Part
from botocore.config import Config
from google import genai
from google.oauth2.credentials import Credentials
from starlette.applications import Starlette

PORT, PLAIN, SECURE, CA_FILE = sys.argv[1:5]
LIFE = int(sys.argv[5])
KEY = "sk-test-credential-0123456789"
MESSAGES = [{"role": "user", "content": "hello"}]
GATE = object()

for provider in ("OPENAI", "ANTHROPIC", "GOOGLE_GEMINI", "GOOGLE_VERTEX"):  # or a client would call the real one
    assert os.environ[f"{provider}_BASE_URL"].startswith("http://127.0.0.1:")


def say(line):
    print(line, flush=True)  # noqa: T201


def chat(client, model="m"):
    return client.chat.completions.create(model=model, messages=MESSAGES).choices[0].message.content


def chat_stream(client, model="m"):
    chunks = client.chat.completions.create(model=model, messages=MESSAGES, stream=True)
    return "".join(choice.delta.content or "" for each in chunks for choice in each.choices)


def genai_calls(client):
    yield client.models.generate_content(model="m", contents="hello").text
    yield "".join(each.text for each in client.models.generate_content_stream(model="m", contents="hello"))


def mcp_client(path="sse", mode="legacy"):
    return mcp.Client(f"{os.environ['DHP_RECORD_MCP_URL']}/{path}/mcp", mode=mode)


async def call_tool(client, name, **arguments):
    for _ in range(LIFE):  # so that the requests of the two lives get different ids
        await client.list_tools()
    return (await client.call_tool(name, arguments)).content[0].text


def bedrock_client():
    client = boto3.client(
        "bedrock-runtime", "eu-west-1", endpoint_url=SECURE, aws_access_key_id="AKIATEST",
        aws_secret_access_key=KEY, config=Config(retries={"total_max_attempts": 1}),
    )  # fmt: skip
    client.meta.events.register("before-sign", sign_accept_encoding)
    return client


def sign_accept_encoding(request, **_):
    request.headers["Accept-Encoding"] = "gzip"


def converse_stream(client, model):
    events = client.converse_stream(modelId=model, messages=[{"role": "user", "content": [{"text": "hello"}]}])
    return "".join(
        each["contentBlockDelta"]["delta"]["text"] for each in events["stream"] if "contentBlockDelta" in each
    )


# The scenarios. They may block the event loop only briefly, so the synchronous ones run in a thread.


def models_and_http():
    gpt, claude = openai.OpenAI(api_key=KEY), anthropic.Anthropic(api_key=KEY)
    yield chat(gpt)
    yield chat_stream(gpt)
    yield chat_stream(gpt)
    yield gpt.responses.create(model="m", input="hello").output_text
    events = gpt.responses.create(model="m", input="hello", stream=True)
    yield "".join(each.delta for each in events if each.type == "response.output_text.delta")
    yield gpt.audio.transcriptions.create(model="m", file=("a.wav", b"\xff\x00")).text
    yield claude.messages.create(model="m", messages=MESSAGES, max_tokens=9).content[0].text
    with claude.messages.stream(model="m", messages=MESSAGES, max_tokens=9) as stream:
        yield stream.get_final_text()
    yield from genai_calls(genai.Client(api_key=KEY))
    yield httpx.get(f"{PLAIN}/weather", params={"city": "Oslo"}).text
    yield httpx.post(f"{SECURE}/pay", json={"amount": 1}).text
    yield requests.post(f"{SECURE}/pay", data={"amount": 2}).text
    yield requests.post(f"{PLAIN}/files", files={"file": ("a.bin", b"\xff\x00")}).text
    yield GATE


def vertex():
    os.environ.update(GOOGLE_CLOUD_PROJECT="p", GOOGLE_CLOUD_LOCATION="l")
    credentials = Credentials(f"ya29.{KEY}-{LIFE}")
    yield from genai_calls(genai.Client(vertexai=True, credentials=credentials))
    os.environ["GOOGLE_GENAI_USE_VERTEXAI"] = "true"  # as load_dotenv does
    yield from genai_calls(genai.Client(credentials=credentials))
    yield GATE


def slow_effect():
    yield requests.post(f"{SECURE}/slow", json={"amount": 5}).text


def slow_stream():
    yield chat_stream(openai.OpenAI(api_key=KEY), "slow")


def bedrock():
    client = bedrock_client()
    answer = client.converse(modelId="arn:a/b", messages=[{"role": "user", "content": [{"text": "hello"}]}])
    yield answer["output"]["message"]["content"][0]["text"]
    yield converse_stream(client, "m")
    events = client.invoke_model_with_response_stream(modelId="m", body=json.dumps({"messages": MESSAGES}))["body"]
    yield "".join(json.loads(each["chunk"]["bytes"]).get("delta", {}).get("text", "") for each in events)
    yield GATE


def charge(account):
    stripe.ca_bundle_path = CA_FILE  # like the bundle that it ships, this has the server's CA and not the proxy's
    client = stripe.StripeClient(KEY, base_addresses={"api": SECURE})
    paid = client.v1.payment_intents.create({"amount": 5, "currency": "eur"}, {"stripe_account": account})
    return f"{paid.on_behalf_of} {paid.client_secret}"


def stripe_accounts():
    yield charge("acct_a")
    yield GATE
    yield charge("acct_b")


def stripe_accounts_in_any_order():
    first, second = ("acct_b", "acct_a") if LIFE else ("acct_a", "acct_b")
    yield charge(first)
    yield GATE
    yield charge(second)


async def mcp_transports():
    for path, mode in (("sse", "legacy"), ("json", "legacy"), ("sse", "auto")):
        async with mcp_client(path, mode) as client:
            yield await call_tool(client, "pay", how=f"{path} {mode}")
    yield GATE


async def mcp_cart():
    async with mcp_client() as client:
        yield await call_tool(client, "add", item="apple")
        yield GATE
        yield await call_tool(client, "check_out")


async def steps(name, *arguments):
    scenario = globals()[name](*arguments)
    if hasattr(scenario, "__aiter__"):
        async for step in scenario:
            yield step
    else:
        while step := await asyncio.to_thread(next, scenario, None):
            yield step


class Caller(AgentExecutor):
    async def execute(self, context, event_queue):
        await event_queue.enqueue_event(new_task_from_user_message(context.message))
        task = TaskUpdater(event_queue, context.task_id, context.context_id)
        await task.start_work()
        say("begins")
        async for step in steps(*context.get_user_input().split()):
            if step is not GATE:
                say(f"got {step}")
                await task.add_artifact([Part(text=step)])
            elif not LIFE:
                say("at the gate")
                await asyncio.Event().wait()
        await task.complete()

    async def cancel(self, context, event_queue):
        await TaskUpdater(event_queue, context.task_id, context.context_id).cancel()


interface = AgentInterface(url=f"http://127.0.0.1:{PORT}/", protocol_binding="JSONRPC", protocol_version="1.0")
card = AgentCard(
    name="caller", description="calls every API", version="1", supported_interfaces=[interface],
    capabilities=AgentCapabilities(streaming=True), default_input_modes=["text"], default_output_modes=["text"],
    skills=[AgentSkill(id="call", name="call", description="calls every API", tags=["test"])],
)  # fmt: skip
handler = DefaultRequestHandler(Caller(), InMemoryTaskStore(), card)
app = Starlette(routes=[*create_agent_card_routes(card), *create_jsonrpc_routes(handler, "/")])
uvicorn.run(app, port=int(PORT), log_level="warning")
