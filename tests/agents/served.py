"""An agent with the OpenAI provider, for real peers. Its model and its tool call the server at `OPENAI_BASE_URL`."""

import os
import urllib.request

from pydantic_ai import Agent

import quorate
from quorate.contrib.pydantic_ai import QuorateDurability

agent = Agent("openai-chat:gpt-4o", name="bot", capabilities=[QuorateDurability()])


@agent.tool_plain
def fetch(page: str) -> str:
    url = f"{os.environ['OPENAI_BASE_URL']}/{page}?{quorate.current().call_id}"
    with urllib.request.urlopen(url) as response:
        return response.read().decode()


@quorate.workflow("research")
async def research() -> str:
    return (await agent.run("go")).output


@quorate.workflow("careless")
async def careless() -> str:
    return (await agent.run("go", instructions=lambda: fetch("instructions"))).output
