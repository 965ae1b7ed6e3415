"""Google ADK's ``RemoteA2aAgent``. Its user ends with the last text that is not marked as a thought."""

import asyncio
import sys
from pathlib import Path

from google.adk.agents.remote_a2a_agent import AGENT_CARD_WELL_KNOWN_PATH, RemoteA2aAgent
from google.adk.runners import InMemoryRunner
from google.genai.types import Content, Part


async def ask(url, text):
    agent = RemoteA2aAgent(name="remote", agent_card=url + AGENT_CARD_WELL_KNOWN_PATH)
    runner = InMemoryRunner(agent, app_name="tests")
    session = await runner.session_service.create_session(app_name="tests", user_id="user")
    message, answer = Content(role="user", parts=[Part(text=text)]), ""
    async for event in runner.run_async(user_id="user", session_id=session.id, new_message=message):
        if event.error_message:
            raise RuntimeError(event.error_message)
        if event.content:
            answer = "".join(part.text or "" for part in event.content.parts if not part.thought) or answer
    await agent.cleanup()
    return answer


Path("answer.txt").write_text(asyncio.run(ask(*sys.argv[1:3])))
