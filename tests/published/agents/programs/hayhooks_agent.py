"""A Haystack agent behind Hayhooks' A2A server. It remembers no earlier task."""

import shutil
import sys
from pathlib import Path

from hayhooks import BasePipelineWrapper, async_streaming_generator
from haystack.components.agents import Agent
from haystack.components.generators.chat import OpenAIChatGenerator
from haystack.dataclasses import ChatMessage
from haystack.tools import create_tool_from_function
from shop import PORT, pay


class PipelineWrapper(BasePipelineWrapper):
    def setup(self):
        self.agent = Agent(chat_generator=OpenAIChatGenerator(), tools=[create_tool_from_function(pay)])

    async def run_chat_completion_async(self, model: str, messages: list[dict], body: dict):
        arguments = {"messages": [ChatMessage.from_openai_dict_format(each) for each in messages]}
        return async_streaming_generator(pipeline=self.agent, pipeline_run_args=arguments)


if __name__ == "__main__":
    from hayhooks.cli import hayhooks_cli

    Path("pipelines/clerk").mkdir(parents=True, exist_ok=True)
    shutil.copy(__file__, "pipelines/clerk/pipeline_wrapper.py")
    sys.argv[1:] = ["a2a", "run", "--host", "127.0.0.1", "--port", str(PORT), "--pipelines-dir", "pipelines"]
    hayhooks_cli()
