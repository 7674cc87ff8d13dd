"""A FastAPI application with an embedded peer. Run it with `uvicorn main:app --workers 2`."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated, Any

from fastapi import Depends, FastAPI, HTTPException, Request

import quorate


@quorate.task("text.count_words", timeout=30)
def count_words(text: str) -> int:
    return len(text.split())


@asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[dict[str, Any]]:
    peer_id = os.environ.get("QUORATE_PEER_ID", "a")
    async with (
        quorate.Peer("cluster.yaml", peer_id, handlers=[count_words], shared=True) as peer,
        quorate.AsyncClient([peer.url]) as client,
    ):
        yield {"quorate": client}


async def get_client(request: Request) -> quorate.AsyncClient:
    client: quorate.AsyncClient = request.state.quorate
    return client


Client = Annotated[quorate.AsyncClient, Depends(get_client)]
app = FastAPI(lifespan=lifespan)


@app.post("/counts", status_code=202)
async def start_count(text: str, client: Client) -> dict[str, str]:
    handle = await client.submit(count_words, text=text)
    return {"id": handle.id}


@app.get("/counts/{task_id}")
async def get_count(task_id: str, client: Client) -> dict[str, Any]:
    try:
        task = await client.task(task_id).info()
    except quorate.NotFoundError:
        raise HTTPException(404) from None
    if task.handler != count_words.name:
        raise HTTPException(404)
    return {"state": task.state, "words": task.result}
