"""Build bulk requests and decode their results."""

from collections.abc import Mapping
from typing import Any

import msgspec

from quorate.api import bulk as bulk_api
from quorate.api.bulk import BulkAction, BulkResultInfo, BulkSummaryInfo, BulkTrailerInfo
from quorate.api.compatibility import is_unknown_line
from quorate.client.protocol.filters import RecordFilters
from quorate.errors import QuorateError

DEFAULT_LIMIT = 100_000
_REQUEST_FIELDS = ("all", "limit", "cursor")


class BulkFilters(RecordFilters, total=False):
    """Selects the tasks for a bulk action, together with the fields of `RecordFilters`.

    Attributes:
        ids: Task IDs.
        all: Must be true if no filter is given, to confirm that all tasks are meant.
        limit: Maximum number of tasks to process. Defaults to 100,000.
        cursor: The cursor of an earlier report, from which to continue.
    """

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
        problems: The first 100 results that did not succeed, apart from those of tasks that were already retried.
        cursor: Position from which to continue, if the action stopped early.
        stopped: Reason for stopping early, such as "limit". Otherwise empty.
        reasons: The number of rejected tasks for each reason, such as "needs_choice".
        descendants: How many descendants of workflows a purge has deleted in addition to `done`.
    """

    matched: int
    done: int
    refused: int
    unknown: int
    problems: tuple[BulkResultInfo, ...] = ()
    cursor: str | None = None
    stopped: str = ""
    reasons: dict[str, int] = {}
    descendants: int = 0


def build_bulk_request(action: BulkAction, filters: Mapping[str, Any], **arguments: Any) -> dict[str, Any]:
    """Build the body of `POST /v1/tasks/bulk` from `BulkFilters` and the arguments of the action."""
    options = {name: filters[name] for name in _REQUEST_FIELDS if filters.get(name) not in (None, "")}
    selector = {name: value for name, value in filters.items() if name not in _REQUEST_FIELDS and value is not None}
    # `from` is a keyword in Python, so the argument for this field has a trailing underscore.
    if (choice := arguments.pop("from_", None)) is not None:
        options["from"] = choice
    if arguments.pop("skip", False):
        options["skip"] = True
    return {"action": action, "filter": selector, "limit": DEFAULT_LIMIT, **options, **arguments}


def decode_bulk_line(line: bytes) -> BulkResultInfo | BulkSummaryInfo | None:
    """Decode the result for one task, or the final summary. Return None for a kind of line that a newer peer added.

    A task's result has the key "id", and the summary has the key "summary". Nearly all lines are results.
    """
    try:
        return bulk_api.APPLY.decode(line)
    except QuorateError:
        is_object_without_id = is_unknown_line(line, "id")
        if not is_object_without_id:  # The line is an invalid result, or is malformed.
            raise
    if is_unknown_line(line, "summary"):  # The line has neither key.
        return None
    return bulk_api.APPLY.decode_as(line, BulkTrailerInfo).summary
