"""The lists of tasks and workflows, and the actions on several tasks at once."""

import re
from collections import Counter
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any, Final, NamedTuple

import msgspec

from quorate.api import bulk, cluster, tasks
from quorate.api.bulk import REASON_DESCRIPTIONS, BulkPreviewInfo, BulkSummaryInfo, BulkTrailerInfo, RetryGroupInfo
from quorate.api.parameters import FilteredPageQuery
from quorate.api.shards import MergedListInfo
from quorate.api.tasks import ErrorInfo, TaskCountsInfo, WorkflowInfo
from quorate.api.types import Timestamp
from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.node.http.dashboard.api_client import ApiClient, QueryValue
from quorate.node.http.dashboard.page import PageRequest, Redirect, View, action, page
from quorate.node.http.dashboard.rendering import format_count
from quorate.node.http.parameters import parse_parameter
from quorate.node.http.tasks.search import parse_labels
from quorate.scheduling.model.retries import RetryFrom
from quorate.scheduling.model.task import State

PAGE_SIZE: Final = 25
MAX_BULK_TASKS: Final = 100_000
"""The most tasks that one confirmation covers. This is the default `limit` of a bulk action."""
FILTERS: Final = tuple(
    name
    for name in tasks.TaskListQuery.__struct_fields__
    if name not in (*FilteredPageQuery.__struct_fields__, "counts", "total")
)
_FLAGS: Final[tuple[str, ...]] = ("workflows", "open_failures", "retried")
_TASK_ID: Final = re.compile(r"[0-7][0-9A-HJKMNP-TV-Z]{25}")


class _TaskRow(msgspec.Struct):
    """The fields of `TaskInfo` that the list shows. Decoding skips the others, which can be large."""

    id: str
    state: State
    reason: str | None
    handler: str
    args: msgspec.Raw
    namespace: str
    queue: str
    attempt: int
    peer: str | None
    error: ErrorInfo | None
    submitted_at: datetime
    started_at: datetime | None
    ended_at: datetime | None
    workflow: WorkflowInfo | None = None


class TaskPage(MergedListInfo):
    """The fields of `TaskListInfo` that a list shows."""

    tasks: list[_TaskRow]
    cursor: str | None
    counts: TaskCountsInfo | None = None


class Period(NamedTuple):
    """A choice of the time filter."""

    label: str
    length: timedelta


PERIODS: Final = {
    "15m": Period("15 minutes", timedelta(minutes=15)),
    "1h": Period("hour", timedelta(hours=1)),
    "24h": Period("24 hours", timedelta(days=1)),
    "7d": Period("7 days", timedelta(days=7)),
}


class BulkAction(NamedTuple):
    """How the page describes an action, and the states of the tasks to which it applies."""

    label: str
    past_tense: str
    effect: str
    states: frozenset[str]


ACTIONS: Final = {
    "retry": BulkAction(
        "Retry",
        "Retried",
        "Each task keeps its ID and its arguments.",
        frozenset({"failed"}),
    ),
    "ready": BulkAction("Ready", "Readied", "They leave the held state and can start.", frozenset({"held"})),
    "cancel": BulkAction(
        "Cancel",
        "Cancelled",
        "Running attempts are asked to stop, workflows clean up, and dependent tasks fail. This cannot be undone.",
        frozenset({"held", "scheduled", "blocked", "waiting", "ready", "running"}),
    ),
}
_SCOPED_ACTIONS: Final = [f"{name}:{scope}" for name in ACTIONS for scope in ("selected", "matching")]


@page("tasks")
async def list_tasks(request: PageRequest) -> View | Redirect:
    return await _show_list(request, {})


@page("workflows")
async def list_workflows(request: PageRequest) -> View | Redirect:
    return await _show_list(request, {"workflows": "true"})


async def _show_list(request: PageRequest, fixed_filters: dict[str, str]) -> View | Redirect:
    search = request.query.get("search", "").strip()
    if _TASK_ID.fullmatch(search.upper()):
        return Redirect(request.url("task", id=search.upper()))
    filters = request.filters((*FILTERS, "since"))
    selection = request.filters(FILTERS) | fixed_filters
    context = {"filters": filters, "selection": selection, "periods": PERIODS}
    context |= {"actions": ACTIONS, "may_act": request.may(bulk.APPLY)}
    try:
        if "since" in filters:  # An action on the matching tasks must get the same bound as the list.
            selection["submitted_after"] = (request.now - PERIODS[request.choose("since", PERIODS)].length).isoformat()
        listing = await fetch_page(request, {"namespace": request.namespace, **selection})
    except ProblemError as problem:
        if problem.kind != "bad_field":
            raise
        return View("tasks.html", {**context, "listing": None, "problem": problem.to_info()})
    return View("tasks.html", {**context, "listing": listing, "problem": None})


async def fetch_page(request: PageRequest, filters: Mapping[str, QueryValue]) -> TaskPage:
    """Fetch the page that the request's cursor selects. A search has no counts, which would repeat its scan."""
    query = {"cursor": request.query.get("cursor"), "counts": None if "search" in filters else "true", **filters}
    return await request.api.get_as(tasks.LIST, TaskPage, limit=PAGE_SIZE, **query)


@action("confirm-tasks")
async def confirm_bulk_action(request: PageRequest) -> View | Redirect:
    """Count the tasks that an action would change, and ask the visitor to confirm that number."""
    name, _, scope = request.choose("action", _SCOPED_ACTIONS).partition(":")
    ids = request.form.getall("id", []) if scope == "selected" else []
    if scope == "selected" and not ids:
        return Redirect(request.back, "Select at least one task.", failed=True)
    as_of = (request.now + timedelta(milliseconds=1)).isoformat()
    available, skipped = await _find_shards(request, ids)
    preview = BulkPreviewInfo(name, 0, False, [])
    counts = {}
    for shard in available:
        if preview.matched == MAX_BULK_TASKS:
            preview.more = True
            break
        body = _bulk_body(request, name, shard, ids, as_of)
        body |= {"dry_run": True, "limit": MAX_BULK_TASKS - preview.matched}
        part = bulk.APPLY.decode_as(await request.api.for_shard(shard).call(bulk.APPLY, body=body), BulkPreviewInfo)
        _add_counts(preview, part)
        preview.sample = [*preview.sample, *part.sample][:PAGE_SIZE]
        preview.groups = _merge_groups([*preview.groups, *part.groups])
        preview.more |= part.more
        counts[shard] = part.matched
    if not preview.matched and not skipped:
        states = ", ".join(sorted(ACTIONS[name].states))
        return Redirect(request.back, f"No task to {name}. This action applies to: {states}.", failed=True)
    context = {"page": "tasks", "name": name, "action": ACTIONS[name], "preview": preview, "ids": ids, "as_of": as_of}
    context |= {"counts": counts, "skipped": skipped, "left": _describe_reasons(preview.reasons)}
    return View("confirm_tasks.html", {**context, "filters": request.filters(FILTERS), "here": request.back})


@action("change-tasks")
async def apply_bulk_action(request: PageRequest) -> Redirect:
    name = request.choose("action", ACTIONS)
    ids = request.form.getall("id", [])
    as_of = request.require("as_of")
    counts = request.form.getall("count", [""])
    summary = BulkSummaryInfo(0, 0, 0, 0, None, "")
    confirmed = 0
    for count, _, shard in (value.partition("@") for value in counts):
        if not (count.isascii() and count.isdigit() and len(count) < 10):
            raise invalid_field("count", f"got {count[:20]!r}, expected the number of tasks")
        body = _bulk_body(request, name, shard, ids, as_of) | {"limit": min(int(count), MAX_BULK_TASKS)}
        confirmed += body["limit"]
        try:
            part = await _apply_to_end(request.api.for_shard(shard), body)
        except ProblemError as problem:
            if len(counts) == 1:
                raise
            summary.stopped = f"shard {shard}: {problem.detail}"
            continue
        _add_counts(summary, part)
        summary.unknown += part.unknown
        if part.stopped not in ("", "limit"):
            summary.stopped = part.stopped
    notice = f"{ACTIONS[name].past_tense} {format_count(summary.done, 'task')}."
    if summary.unknown:
        notice += f" The outcome is unknown for {summary.unknown:,}; it is safe to repeat the action."
    if summary.stopped:
        notice += f" The action stopped early ({summary.stopped}); repeat it for the rest."
    elif name == "retry" and summary.matched < confirmed:
        notice += f" Left {confirmed - summary.matched:,} (already retried or purged)."
    # The reasons come last, because a long notice is shortened.
    for count_left, reason in _describe_reasons(summary.reasons):
        notice += f" Left {count_left:,} ({reason})."
    # The list from which the visitor came shows failures, and so no longer has the retried tasks.
    location = request.url("tasks", retried="true") if name == "retry" and summary.done else request.back
    rejected = summary.refused - summary.reasons.get("already_retried", 0)
    return Redirect(location, notice, failed=bool(rejected or summary.unknown or summary.stopped))


async def _apply_to_end(api: ApiClient, body: Mapping[str, Any]) -> BulkSummaryInfo:
    """Run a bulk action, and continue it after an early stop for as long as it makes progress."""
    total = BulkSummaryInfo(0, 0, 0, 0, None, "")
    while True:
        rest = {"limit": body["limit"] - total.matched, "cursor": total.cursor}
        try:
            part = bulk.APPLY.decode_as(await api.call(bulk.APPLY, body={**body, **rest}), BulkTrailerInfo).summary
        except ProblemError:
            if not total.matched:
                raise
            return total
        _add_counts(total, part)
        total.unknown += part.unknown
        total.cursor = part.cursor
        total.stopped = part.stopped
        if not part.matched or part.cursor is None or total.matched >= body["limit"]:
            return total


def _add_counts(total: BulkPreviewInfo | BulkSummaryInfo, part: BulkPreviewInfo | BulkSummaryInfo) -> None:
    total.matched += part.matched
    total.done += part.done
    total.refused += part.refused
    total.reasons = dict(Counter(total.reasons) + Counter(part.reasons))


def _merge_groups(groups: list[RetryGroupInfo]) -> list[RetryGroupInfo]:
    counts = Counter[tuple[str, RetryFrom | None, str | None]]()
    for group in groups:
        counts[group.effect, group.needs, group.effect_from_start] += group.count
    return [RetryGroupInfo(count, *effect) for effect, count in counts.most_common()]


def _describe_reasons(reasons: Mapping[str, int]) -> list[tuple[int, str]]:
    """List how many tasks an action leaves for each reason, the most frequent first."""
    return [(count, REASON_DESCRIPTIONS.get(reason, reason)) for reason, count in Counter(reasons).most_common()]


async def _find_shards(request: PageRequest, ids: list[str]) -> tuple[list[str], list[str]]:
    """Return the available and the unavailable shards of a bulk action. An empty name stands for the page's shard."""
    if request.shard_map is None or request.shard:
        return [""], []
    wanted = set(map(request.shard_map.shard_of_id, ids))
    shards = [shard for shard in (await request.api.get(cluster.STATUS)).shards if not ids or shard.name in wanted]
    return [s.name for s in shards if s.state == "ok"], [s.name for s in shards if s.state != "ok"]


def _bulk_body(request: PageRequest, name: str, shard: str, ids: list[str], as_of: str) -> dict[str, Any]:
    """Build the request for an action on the listed tasks or, if there are none, on all that match the filters.

    Tasks that start to match after the time `as_of` are left out, because the visitor has not confirmed them.
    """
    if ids and shard and request.shard_map:
        ids = [task for task in ids if request.shard_map.shard_of_id(task) == shard]
        if not ids:  # An empty selection would stand for all matching tasks.
            raise invalid_field("id", f"none of the selected tasks is in shard {shard[:64]!r}; reload the page")
    # Without the bound, a form that is sent twice would also retry the tasks that have failed again.
    selection: Mapping[str, object] = {"ids": ids, "ended_before": as_of if name == "retry" else None}
    if not ids:
        filters = request.filters(FILTERS)
        labels = dict(parse_labels(filters.pop("label", None)))
        bound = "ended_before" if name == "retry" else "submitted_before"
        times = {bound: filters.get(bound, as_of), "as_of": as_of}
        earliest = min(times, key=lambda field: parse_parameter(field, times[field], Timestamp) or 0)
        flags = {flag: parse_parameter(flag, filters[flag], bool) for flag in _FLAGS if flag in filters}
        selection = {**filters, **flags, "labels": labels, bound: times[earliest]}
    return {"action": name, "filter": {**selection, "namespace": request.namespace}, "from": request.form.get("from")}
