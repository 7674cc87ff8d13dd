"""The stream of an operation in bulk, gone on with where it breaks.

Law: a line that came counts, and the next request begins behind it. As long as something comes, time is not up.

`client.bulk`: one action on everything that a filter matches.

Law: each task is done, refused or unknown for itself, and the report counts them; an answer that breaks off is gone on
with at another peer.
"""

import asyncio
import time
from collections.abc import Callable, Coroutine, Mapping
from typing import Any, Protocol, TypeVar, Unpack

import aiohttp
import msgspec

from quorate.client.core import ClientCore
from quorate.client.protocol.bulk import (
    BulkAction,
    BulkFilters,
    BulkLine,
    BulkPreview,
    BulkReport,
    End,
    Tally,
    read_bulk,
    read_preview,
    request,
)
from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.transport.http import REOPEN_PAUSE_S, HttpTransport

PATH = "/v1/tasks/bulk"


async def count(calls: HttpTransport, asked: Mapping[str, Any]) -> BulkPreview:
    body = msgspec.json.encode({**asked, "dry_run": True})
    return read_preview((await calls.send(ClientRequest("POST", PATH, Effect.READ, body=body))).body)


async def carry_out(calls: HttpTransport, asked: Mapping[str, Any], told: Callable[[BulkLine], None]) -> BulkReport:
    """told: gets each line as it comes. Raises a QuorateError if no peer would begin."""
    tally = Tally()
    limit, cursor = int(asked["limit"]), asked.get("cursor")
    until = time.monotonic() + calls.timeout_s
    stopped = ""
    while tally.matched < limit:
        more = {"cursor": cursor} if cursor else {}
        body = msgspec.json.encode({**asked, "limit": limit - tally.matched, **more})
        end: End | None = None
        try:
            async for lines in calls.stream_lines(ClientRequest("POST", PATH, Effect.SAFE, body=body)):
                for line in map(read_bulk, lines):
                    if isinstance(line, End):
                        end = line
                        continue
                    tally.take(line)
                    told(line)
                    cursor, until = line.cursor, time.monotonic() + calls.timeout_s
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            stopped = f"the connection broke: {error}"
        if end is not None:
            cursor, stopped = end.summary.cursor, end.summary.stopped
            if cursor is None or stopped == "limit":
                return tally.report(cursor, stopped)
        if time.monotonic() > until:
            return tally.report(cursor, stopped)
        await asyncio.sleep(REOPEN_PAUSE_S)
    return tally.report(cursor, "limit")


T = TypeVar("T")


class _Run(Protocol):
    def __call__(self, call: Callable[[ClientCore], Coroutine[Any, Any, T]]) -> T: ...


class AsyncBulk:
    """Raises Refused with the field, CannotConnect, NoQuorum."""

    def __init__(self, calls: HttpTransport) -> None:
        self._calls = calls

    async def preview(self, action: BulkAction, /, **what: Unpack[BulkFilters]) -> BulkPreview:
        """How many tasks the action would be carried out on, and some of them; changes nothing."""
        return await count(self._calls, request(action, {"priority": 0} if action == "priority" else {}, what))

    async def cancel(self, why: str = "", /, **what: Unpack[BulkFilters]) -> BulkReport:
        """What lives; why: shown with each task."""
        return await self._carry_out("cancel", {"reason": why}, what)

    async def retry(self, **what: Unpack[BulkFilters]) -> BulkReport:
        """A fresh round for what has failed, the oldest first."""
        return await self._carry_out("retry", {}, what)

    async def priority(self, priority: int, /, **what: Unpack[BulkFilters]) -> BulkReport:
        """Another priority, -100 to 100, for what lives."""
        return await self._carry_out("priority", {"priority": priority}, what)

    async def purge(self, **what: Unpack[BulkFilters]) -> BulkReport:
        """What has ended leaves history on every peer, and its keys are free again."""
        return await self._carry_out("forget", {}, what)

    async def _carry_out(self, action: BulkAction, said: Mapping[str, Any], what: Mapping[str, Any]) -> BulkReport:
        return await carry_out(self._calls, request(action, said, what), _nobody)


class Bulk:
    """The same for programs without an event loop."""

    def __init__(self, run: _Run) -> None:
        self._run = run

    def preview(self, action: BulkAction, /, **what: Unpack[BulkFilters]) -> BulkPreview:
        """How many tasks the action would be carried out on, and some of them; changes nothing."""
        return self._run(lambda talk: AsyncBulk(talk.transport).preview(action, **what))

    def cancel(self, why: str = "", /, **what: Unpack[BulkFilters]) -> BulkReport:
        """What lives; why: shown with each task."""
        return self._run(lambda talk: AsyncBulk(talk.transport).cancel(why, **what))

    def retry(self, **what: Unpack[BulkFilters]) -> BulkReport:
        """A fresh round for what has failed, the oldest first."""
        return self._run(lambda talk: AsyncBulk(talk.transport).retry(**what))

    def priority(self, priority: int, /, **what: Unpack[BulkFilters]) -> BulkReport:
        """Another priority, -100 to 100, for what lives."""
        return self._run(lambda talk: AsyncBulk(talk.transport).priority(priority, **what))

    def purge(self, **what: Unpack[BulkFilters]) -> BulkReport:
        """What has ended leaves history on every peer, and its keys are free again."""
        return self._run(lambda talk: AsyncBulk(talk.transport).purge(**what))


def _nobody(_line: BulkLine) -> None:
    """Nobody looks at the lines as they come."""
