"""Additions to the example for real peers. Its tool `track_parcel` calls the server at `OPENAI_BASE_URL`."""

import asyncio
import os
import urllib.request

import quorate
from examples.agent import assistant, shop


def fetch(url: str) -> str:
    with urllib.request.urlopen(url) as response:
        body: bytes = response.read()
    return body.decode()


async def read_delivery(order: str) -> str:
    return await asyncio.to_thread(fetch, f"{os.environ['OPENAI_BASE_URL']}/{order}?{quorate.current().call_id}")


shop.read_delivery = read_delivery


@quorate.workflow("careless")
async def careless() -> None:
    await assistant.agent.run("go")
