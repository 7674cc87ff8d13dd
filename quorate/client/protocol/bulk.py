"""One action on many tasks: what is asked, and what is told of each.

Law: read tolerantly, count by lines: a stream that breaks off has told what it has told.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Literal, TypedDict

import msgspec

from quorate.scheduling.model.task import State

BulkAction = Literal["cancel", "retry", "priority", "forget"]
LIMIT = 100_000
PROBLEMS_KEPT = 100


class BulkFilters(TypedDict, total=False):
    """Which tasks, and how many at most. An empty filter needs `all=True`."""

    namespace: str
    queue: str
    state: State | str
    handler: str
    labels: Mapping[str, str]
    group: str
    schedule: str
    reason: str
    error: str
    submitted_before: datetime | str
    submitted_after: datetime | str
    ended_before: datetime | str
    ended_after: datetime | str
    ids: list[str]
    all: bool
    limit: int
    cursor: str


_BESIDE_THE_FILTER = ("all", "limit", "cursor")


def request(action: BulkAction, said: Mapping[str, Any], what: Mapping[str, Any]) -> dict[str, Any]:
    """The body of `POST /v1/tasks/bulk`. said: what the action itself needs."""
    beside = {name: what[name] for name in _BESIDE_THE_FILTER if what.get(name)}
    chosen = {name: value for name, value in what.items() if name not in _BESIDE_THE_FILTER and value is not None}
    return {"action": action, "filter": chosen, "limit": LIMIT, **beside, **said}


class BulkLine(msgspec.Struct, frozen=True):
    """What became of one task. outcome: `done`, `refused` or `unknown`; then `detail` says why."""

    id: str
    status: int
    outcome: str
    cursor: str = ""
    type: str = ""
    detail: str = ""


class BulkPreview(msgspec.Struct, frozen=True):
    """more: there are more than the limit. sample: the first few, with id, state, handler, namespace and queue."""

    matched: int
    more: bool = False
    sample: list[dict[str, Any]] = []


class BulkReport(msgspec.Struct, frozen=True):
    """What became of all. problems: the first that were not done. cursor: where to go on, if not all was looked at,
    and stopped says why."""

    matched: int
    done: int
    refused: int
    unknown: int
    problems: tuple[BulkLine, ...] = ()
    cursor: str | None = None
    stopped: str = ""


class Tally:
    """Counts lines."""

    def __init__(self) -> None:
        self.counts = {"done": 0, "refused": 0, "unknown": 0}
        self.problems: list[BulkLine] = []

    @property
    def matched(self) -> int:
        return sum(self.counts.values())

    def take(self, line: BulkLine) -> None:
        self.counts[line.outcome] = self.counts.get(line.outcome, 0) + 1
        if line.outcome != "done" and len(self.problems) < PROBLEMS_KEPT:
            self.problems.append(line)

    def report(self, cursor: str | None, stopped: str) -> BulkReport:
        counts = self.counts
        return BulkReport(
            self.matched, counts["done"], counts["refused"], counts["unknown"], tuple(self.problems), cursor, stopped
        )


class _Summary(msgspec.Struct):
    cursor: str | None = None
    stopped: str = ""


class End(msgspec.Struct):
    """The last line of a stream."""

    summary: _Summary


_read_end = msgspec.json.Decoder(End).decode
_read_line = msgspec.json.Decoder(BulkLine).decode
read_preview = msgspec.json.Decoder(BulkPreview).decode


def read_bulk(line: bytes) -> BulkLine | End:
    return _read_end(line) if line.startswith(b'{"summary"') else _read_line(line)
