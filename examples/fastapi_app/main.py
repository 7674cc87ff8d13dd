"""A FastAPI application with an embedded peer. Run it with `uvicorn main:app --workers 2`."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from fastapi import FastAPI, Request, Response

import quorate


@quorate.task("text.count_words", timeout=30)
def count_words(text: str) -> int:
    return len(text.split())


@asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[None]:
    peer_id = os.environ.get("QUORATE_PEER_ID", "a")
    async with quorate.Peer("cluster.yaml", peer_id, handlers=[count_words], shared=True):
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/counts", status_code=202)
async def start_count(text: str, delay: float = 0) -> dict[str, str]:
    handle = await count_words.options(delay=delay).asubmit(text)
    return {"id": handle.id}


@app.get("/counts/{task_id}")
async def get_count(task_id: str) -> dict[str, Any]:
    task = await count_words.ahandle(task_id).info()
    return {"state": task.state, "words": task.result}


@app.delete("/counts/{task_id}")
async def cancel_count(task_id: str) -> dict[str, bool]:
    return {"cancelled": await count_words.ahandle(task_id).cancel()}


@app.exception_handler(quorate.NotFoundError)
async def report_unknown_task(_request: Request, _error: quorate.NotFoundError) -> Response:
    return Response(status_code=404)
