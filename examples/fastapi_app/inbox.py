"""An approval inbox without a database. Run `quorate up inbox.yaml`, and then `uvicorn inbox:app`."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Annotated

from expenses import Status, approval, reimburse, status  # type: ignore[import-not-found]
from fastapi import Body, FastAPI, HTTPException, Query, Request
from fastapi.responses import FileResponse, JSONResponse

import quorate

ENDPOINTS = os.environ.get("QUORATE_ENDPOINTS", "http://127.0.0.1:8101,http://127.0.0.1:8102,http://127.0.0.1:8103")
PAGE_SIZE = 50
REFRESH_S = 3
"""The page lists the expenses at least this often, to find those that other people have submitted."""

client = quorate.AsyncClient(ENDPOINTS.split(","))


@asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[None]:
    async with client:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def get_page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("inbox.html"))


@app.get("/expenses")
async def list_expenses() -> dict[str, quorate.PublishedValue[Status]]:
    """Return the newest expenses by ID. The list of tasks includes their published values."""
    expenses = {}
    async with aclosing(client.tasks(handler=reimburse.name)) as tasks:
        async for task in tasks:
            expenses[task.id] = status.from_task(task)
            if len(expenses) == PAGE_SIZE:
                break
    return expenses


@app.post("/changes")
async def wait_for_change(versions: Annotated[dict[str, int], Body(max_length=PAGE_SIZE)]) -> None:
    """Return as soon as one of the given expenses has a higher version or has ended."""
    reads = [client.task(task_id).read(status, after=version) for task_id, version in versions.items()]
    waits = [asyncio.create_task(wait) for wait in [*reads, asyncio.sleep(REFRESH_S)]]
    try:
        await next(asyncio.as_completed(waits))
    finally:
        for wait in waits:
            wait.cancel()
        await asyncio.gather(*waits, return_exceptions=True)


@app.post("/expenses", status_code=202)
async def submit_expense(title: Annotated[str, Query(max_length=200)], cents: Annotated[int, Query(gt=0)]) -> str:
    handle = await client.submit(reimburse, title, cents)
    return handle.id


@app.post("/expenses/{task_id}/decision")
async def decide(task_id: str, approved: bool) -> None:
    # Because of the key, a repeated click has no effect, and a contradicting decision is rejected.
    try:
        await client.signal(task_id, approval, approved, key="decision")
    except quorate.RequestRejectedError as error:
        if error.status == 422:
            raise HTTPException(409, "This expense has already been decided.") from error
        raise


@app.delete("/expenses/{task_id}")
async def withdraw(task_id: str) -> None:
    await client.cancel(task_id)


@app.exception_handler(quorate.QuorateError)
async def report_error(_request: Request, error: quorate.QuorateError) -> JSONResponse:
    status_code = error.status if isinstance(error, quorate.RequestRejectedError) else 503
    return JSONResponse({"detail": str(error)}, status_code)
