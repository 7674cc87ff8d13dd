"""Build bulk requests and count their results."""

from collections import Counter
from collections.abc import Mapping
from datetime import datetime
from typing import Any

import msgspec

from quorate.api import bulk as bulk_api
from quorate.api.bulk import BulkAction, BulkResultInfo, BulkSummaryInfo, BulkTrailerInfo
from quorate.client.protocol.filters import EventFilters

DEFAULT_LIMIT = 100_000
MAX_PROBLEMS = 100
_REQUEST_FIELDS = ("all", "limit", "cursor")


class BulkFilters(EventFilters, total=False):
    """Selects the tasks for a bulk action, together with the fields of `EventFilters`.

    Attributes:
        parent: ID of the task that created the task.
        root: ID of the task's ancestor that has no parent itself.
        reason: Reason why the task is waiting, such as "quota" or "paused".
        error: Type of the task's last error.
        search: Case-sensitive text in the handler name, idempotency key, last error or first 16 KiB of arguments.
        submitted_before: Upper bound on the submission time.
        submitted_after: Lower bound on the submission time.
        ended_before: Upper bound on the end time.
        ended_after: Lower bound on the end time.
        ids: Task IDs.
        all: Must be true if no filter is given, to confirm that all tasks are meant.
        limit: Maximum number of tasks to process. Defaults to 100,000.
        cursor: The cursor of an earlier report, from which to continue.
    """

    parent: str
    root: str
    reason: str
    error: str
    search: str
    submitted_before: datetime | str
    submitted_after: datetime | str
    ended_before: datetime | str
    ended_after: datetime | str
    ids: list[str]
    all: bool
    limit: int
    cursor: str


class BulkReport(msgspec.Struct, frozen=True):
    """The result of a bulk action, summed over all the requests that it needed.

    Attributes:
        matched: Number of tasks processed.
        done: Number of tasks for which the action succeeded.
        refused: Number of tasks for which it was rejected.
        unknown: Number of tasks for which the outcome is unknown.
        problems: The first 100 results that did not succeed.
        cursor: Position from which to continue, if the action stopped early.
        stopped: Reason for stopping early, such as "limit". Otherwise empty.
    """

    matched: int
    done: int
    refused: int
    unknown: int
    problems: tuple[BulkResultInfo, ...] = ()
    cursor: str | None = None
    stopped: str = ""


class BulkTally:
    """Counts the per-task results of a bulk action as they arrive.

    The server sends totals at the end of its response, but those are lost if the connection breaks.
    """

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._problems: list[BulkResultInfo] = []

    @property
    def matched(self) -> int:
        return self._counts.total()

    def add(self, result: BulkResultInfo) -> None:
        self._counts[result.outcome] += 1
        if result.outcome != "done" and len(self._problems) < MAX_PROBLEMS:
            self._problems.append(result)

    def report(self, cursor: str | None, stopped: str) -> BulkReport:
        counts = self._counts
        return BulkReport(
            self.matched, counts["done"], counts["refused"], counts["unknown"], tuple(self._problems), cursor, stopped
        )


def build_bulk_request(action: BulkAction, filters: Mapping[str, Any], **arguments: Any) -> dict[str, Any]:
    """Build the body of `POST /v1/tasks/bulk` from `BulkFilters` and the arguments of the action."""
    options = {name: filters[name] for name in _REQUEST_FIELDS if filters.get(name)}
    selector = {name: value for name, value in filters.items() if name not in _REQUEST_FIELDS and value is not None}
    return {"action": action, "filter": selector, "limit": DEFAULT_LIMIT, **options, **arguments}


def decode_bulk_line(line: bytes) -> BulkResultInfo | BulkSummaryInfo:
    """Decode the result for one task, or the summary that ends the response."""
    if line.startswith(b'{"summary"'):
        return bulk_api.APPLY.decode_as(line, BulkTrailerInfo).summary
    return bulk_api.APPLY.decode(line)
