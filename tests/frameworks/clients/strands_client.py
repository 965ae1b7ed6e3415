"""Strands' ``A2AAgent``. Its user ends with the result's message."""

import asyncio
import sys
from pathlib import Path

from strands.agent.a2a_agent import A2AAgent


async def ask(url, text):
    result = await A2AAgent(url).invoke_async(text)
    return "".join(block.get("text", "") for block in result.message["content"])


Path("answer.txt").write_text(asyncio.run(ask(*sys.argv[1:3])))
