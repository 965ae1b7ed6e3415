"""A published agent behind an a2a-sdk executor: ``coding_agent.py NAME PORT [CLI]``.

It works in the directory ``WORKSPACE``, in which ``{context}`` stands for the id of the conversation.
With the directory ``SESSIONS``, it notes there the agent's session, and resumes that in later tasks.
With ``SESSIONS=memory``, it keeps that note in its memory.
"""

import asyncio
import json
import os
import signal
import sys
from pathlib import Path
from subprocess import PIPE

import uvicorn
from a2a.helpers import new_task_from_user_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import AgentCapabilities, AgentCard, AgentInterface, Part
from starlette.applications import Starlette

IN_MEMORY = [None]


def session(new=None):
    """Stores the id of the only conversation's session, if one is given, and returns it."""
    if "SESSIONS" not in os.environ:
        return None
    if os.environ["SESSIONS"] == "memory":
        IN_MEMORY[0] = new or IN_MEMORY[0]
        return IN_MEMORY[0]
    file = Path(os.environ["SESSIONS"], "session")
    if new:
        file.write_text(new)
    return file.read_text() if file.exists() else None


async def claude(prompt, directory):
    from claude_agent_sdk import ClaudeAgentOptions, query

    options = ClaudeAgentOptions(
        cwd=directory,
        setting_sources=[],
        allowed_tools=["Bash", "Read", "Edit"],
        system_prompt={"type": "preset", "preset": "claude_code"},
        resume=session(),
    )
    last = [each async for each in query(prompt=prompt, options=options)][-1]
    session(last.session_id)
    return last.result


async def output_of_cli(arguments, prompt, directory, env=None):
    command = [sys.argv[3], *arguments]
    process = await asyncio.create_subprocess_exec(*command, cwd=directory, env=env, stdin=PIPE, stdout=PIPE)
    output, _ = await process.communicate(prompt.encode())
    if process.returncode:
        raise RuntimeError(f"{sys.argv[1]} ended with status {process.returncode}: {output[-1000:]}")
    return output.decode()


async def codex(prompt, directory):
    resume = ["resume", session(), "-"] if session() else []
    output = await output_of_cli(["exec", "--json", "--cd", directory, *resume], prompt, directory)
    session(json.loads(output.splitlines()[0])["thread_id"])
    items = [json.loads(line).get("item", {}) for line in output.splitlines()]
    return [each["text"] for each in items if each.get("type") == "agent_message"][-1]


async def deepagents(prompt, directory):
    from deepagents import create_deep_agent
    from deepagents.backends import LocalShellBackend
    from langchain_openai import ChatOpenAI

    backend = LocalShellBackend(root_dir=directory, virtual_mode=False)
    agent = create_deep_agent(ChatOpenAI(model="gpt-4o"), backend=backend)
    return (await agent.ainvoke({"messages": [("user", prompt)]}))["messages"][-1].content


async def gemini(prompt, directory):
    os.environ["PATH"] = f"{Path(sys.argv[4]).parent}:{os.environ['PATH']}"  # it needs a newer Node.js
    resume = ["--resume", session()] if session() else []
    output = json.loads(await output_of_cli(["--yolo", "-o", "json", *resume, "-p", prompt], "", directory))
    session(output["session_id"])
    return output["response"]


async def mini(prompt, directory):
    from minisweagent.agents.default import DefaultAgent
    from minisweagent.config import get_config_from_spec
    from minisweagent.environments.local import LocalEnvironment
    from minisweagent.models.litellm_textbased_model import LitellmTextbasedModel

    config = get_config_from_spec("default.yaml")
    model = LitellmTextbasedModel(model_name="openai/gpt-4o", **config["model"])
    agent = DefaultAgent(model, LocalEnvironment(cwd=directory, **config["environment"]), **config["agent"])
    return (await asyncio.to_thread(agent.run, prompt))["submission"]


async def opencode(prompt, directory):
    arguments = ["run", "--format", "json", "--title", "Task", "--dir", directory]
    arguments += ["--session", session()] if session() else []
    # Two processes that start together can fail on a shared database, so each workspace gets its own.
    own = os.environ | {"OPENCODE_DB": f"{Path(directory).name}.db"}
    env = own if "{context}" in os.environ["WORKSPACE"] else None
    events = [*map(json.loads, (await output_of_cli(arguments, prompt, directory, env)).splitlines())]
    session(events[0]["sessionID"])
    return [each["part"]["text"] for each in events if each["type"] == "text"][-1]


async def pi(prompt, directory):
    arguments = ["--print", "--provider", "fake", "--model", "coder", *["--continue"] * ("SESSIONS" in os.environ)]
    return await output_of_cli(arguments, prompt, directory)


async def qwen(prompt, directory):
    os.environ["PATH"] = f"{Path(sys.argv[4]).parent}:{os.environ['PATH']}"  # it needs a newer Node.js
    return await output_of_cli(["--yolo", "--auth-type", "openai"], prompt, directory)


async def unlisted(prompt, directory):
    resume = ["--continue"] * bool(session())
    output = await output_of_cli([*sys.argv[4:], prompt, *resume], "", directory)
    session("newest")
    return output


class Executor(AgentExecutor):
    async def execute(self, context, event_queue):
        task = new_task_from_user_message(context.message)
        await event_queue.enqueue_event(task)
        updater = TaskUpdater(event_queue, task.id, task.context_id)
        directory = os.environ["WORKSPACE"].format(context=task.context_id)
        answer = await globals()[sys.argv[1]](context.get_user_input(), directory)
        await updater.add_artifact([Part(text=answer)], name="result")
        await updater.complete()

    async def cancel(self, context, event_queue):
        await TaskUpdater(event_queue, context.task_id, context.context_id).cancel()


class Handler(DefaultRequestHandler):
    async def on_get_task(self, params, context):
        """Stops the process before it shows a result, if the test wants to kill it there."""
        task = await super().on_get_task(params, context)
        if task and task.artifacts and (Path.home() / "stop-before-result").exists():
            signal.raise_signal(signal.SIGSTOP)
        return task


port = int(sys.argv[2])
interface = AgentInterface(url=f"http://127.0.0.1:{port}/rpc", protocol_binding="JSONRPC", protocol_version="1.0")
card = AgentCard(
    name="coder", description="Edits code.", version="1", default_input_modes=["text"],
    default_output_modes=["text"], capabilities=AgentCapabilities(streaming=True),
    supported_interfaces=[interface],
)  # fmt: skip
handler = Handler(agent_executor=Executor(), task_store=InMemoryTaskStore(), agent_card=card)
app = Starlette(routes=[*create_agent_card_routes(card), *create_jsonrpc_routes(handler, "/rpc")])
uvicorn.run(app, host="127.0.0.1", port=port)
