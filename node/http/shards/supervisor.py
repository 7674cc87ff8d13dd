"""Runs the background tasks of a sharded peer, which no caller awaits."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import structlog

RESTART_DELAY_S: Final = 2.0

log = structlog.get_logger("quorate.peer")


def start_supervised(run: Callable[[], Awaitable[None]], name: str) -> asyncio.Task[None]:
    """Start a task that calls `run` until it returns. An exception is logged and does not end the task."""

    async def supervise() -> None:
        while True:
            try:
                return await run()
            except Exception:
                log.exception("shards.internal_error", operation=name, retry_in_s=RESTART_DELAY_S)
            await asyncio.sleep(RESTART_DELAY_S)

    return asyncio.create_task(supervise(), name=name)
