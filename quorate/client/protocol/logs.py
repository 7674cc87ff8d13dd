"""Read all log lines of a task by paging through its attempts, and optionally keep polling for new ones."""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final

from quorate.api.logs import AttemptLogInfo, TaskLogsInfo

POLL_INTERVAL_S: Final = 0.5

FetchLogs = Callable[[dict[str, int | None]], Awaitable[TaskLogsInfo]]
"""Calls the logs endpoint of one task with the given query parameters."""


async def read_logs(
    fetch: FetchLogs, sleep: Callable[[float], Awaitable[None]], attempt: int | None, *, follow: bool
) -> AsyncIterator[list[AttemptLogInfo]]:
    """Yield each line once, and each change of an attempt's status to one that has no lines."""
    positions: dict[int, int] = {}
    statuses: dict[int, str] = {}
    while True:
        overview = await fetch({"attempt": attempt, "tail": 0})
        for summary in overview.attempts:
            number, part = summary.attempt, summary
            while part.status == "available" and positions.get(number, 0) < summary.last_line:
                (part,) = (await fetch({"attempt": number, "after_line": positions.get(number, 0)})).attempts
                if not part.lines:
                    break
                positions[number] = part.lines[-1].number
                yield [part]
            if part.status == "empty" and part.running and follow:
                continue  # The attempt may still log something.
            if part.status not in ("available", statuses.get(number)):
                yield [part]
            statuses[number] = part.status
        if not follow or overview.has_ended or (attempt is not None and not overview.attempts[0].running):
            return
        await sleep(POLL_INTERVAL_S)
