"""Has an effect with each client that its message names, and then asks a model: ``agent.py PORT``."""

import asyncio
import os
import sys
from pathlib import Path

import boto3
import google.auth
import requests
import uvicorn
from a2a.helpers import new_task_from_user_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import AgentCard
from google.auth.transport.requests import AuthorizedSession
from google.oauth2.credentials import Credentials
from starlette.applications import Starlette


def send(name, profile=None):
    boto3.Session(profile_name=profile).client("sqs").send_message(QueueUrl="orders", MessageBody=name)


def publish(name, credentials):
    url = "https://pubsub.googleapis.com/v1/projects/shop/topics/orders:publish"
    AuthorizedSession(credentials).post(url, json={"MessageBody": name}).raise_for_status()


def rotating(name):
    """It keeps the newest refresh token, so a new process begins with another."""
    file, url = Path(os.environ["HOME"], "refresh"), "https://oauth2.googleapis.com/token"
    own = Credentials(
        None, file.read_text(), token_uri=url, client_id="shop", client_secret="fake", scopes=["all"]
    )
    publish(name, own)
    file.write_text(own.refresh_token)


CLIENTS = {
    "web-identity": lambda name: send(name, "pod"),
    "container": send,
    "metadata": lambda name: publish(name, google.auth.default()[0]),
    "rotating": rotating,
}


class Executor(AgentExecutor):
    async def execute(self, context, event_queue):
        await event_queue.enqueue_event(new_task_from_user_message(context.message))
        for name in context.get_user_input().split():
            await asyncio.to_thread(CLIENTS[name], name)
        await asyncio.to_thread(requests.post, "https://api.openai.com/v1/chat/completions", json={"messages": []})
        await TaskUpdater(event_queue, context.task_id, context.context_id).complete()

    async def cancel(self, context, event_queue):
        await TaskUpdater(event_queue, context.task_id, context.context_id).cancel()


interface = {
    "url": f"http://127.0.0.1:{sys.argv[1]}/rpc",
    "protocol_binding": "JSONRPC",
    "protocol_version": "1.0",
}
card = AgentCard(
    name="sender", description="Sends.", version="1", supported_interfaces=[interface],
    capabilities={"streaming": True}, default_input_modes=["text/plain"], default_output_modes=["text/plain"],
)  # fmt: skip
handler = DefaultRequestHandler(agent_executor=Executor(), task_store=InMemoryTaskStore(), agent_card=card)
routes = [*create_jsonrpc_routes(handler, "/rpc"), *create_agent_card_routes(card)]
uvicorn.run(Starlette(routes=routes), port=int(sys.argv[1]), log_level="warning")
