"""Schedule the report, total the day's sales, and collect each peer's final state once all work has finished."""

import asyncio
import time
from datetime import datetime
from typing import Any

import msgspec

from examples.orders.checks.books import ReportTask, SagaRecord, TaskRecord
from examples.orders.demo.api import ClusterApi, DemoError
from examples.orders.gateway.statement import Sales
from examples.orders.order import Step

SETTLE_TIMEOUT_S = 60.0
POLL_INTERVAL_S = 0.1
LIVE_STATES = frozenset({"held", "scheduled", "blocked", "ready", "running"})
REPORT = "nightly-report"
REPORT_EVERY_S = 2
"""The demo runs its "nightly" report every two seconds."""
SALES_SHARDS = 64


class FinalState(msgspec.Struct, frozen=True):
    """The cluster's state at the end of the demo."""

    tasks_by_peer: dict[str, tuple[TaskRecord, ...]]
    sagas: tuple[SagaRecord, ...]
    report_tasks: tuple[ReportTask, ...]
    sales: Sales | None


async def schedule_report(peers: ClusterApi) -> None:
    """Create the report schedule.

    It allows overlapping runs and makes up for missed ones, so the audit can expect a report for every scheduled time.
    """
    task = {"handler": f"orders.{Step.REPORT}", "priority": 100}
    body = {"rule": f"every {REPORT_EVERY_S}s", "task": task, "overlap": "allow", "catch_up": "all"}
    await peers.request("PUT", f"/v1/schedules/{REPORT}", body, next(iter(peers.base)))


async def collect_final_state(peers: ClusterApi) -> FinalState:
    """Delete the report schedule, total the sales, and fetch all tasks from every peer."""
    names = list(peers.base)
    await peers.request("DELETE", f"/v1/schedules/{REPORT}", None, names[0])
    sales = await _sum_up(peers, names[0])
    records = {peer: await _settled_tasks(peers, peer) for peer in names}
    sagas = tuple([_saga(group) async for group in peers.groups(names[0]) if group["mode"] == "saga"])
    reports = tuple([_report(task) async for task in peers.tasks(names[0], f"orders.{Step.REPORT}")])
    return FinalState(records, sagas, reports, sales)


async def _sum_up(peers: ClusterApi, peer: str) -> Sales | None:
    """Total the day's sales with a map-reduce job, which adds up the partial totals in batches of eight."""
    retry = {"max": 12, "schedule": [0.2], "on": ["GatewayDown"]}
    body = {
        "mode": "map_reduce",
        "name": "sales of the day",
        "key": "sales of the day",
        "items": [{"part": part, "of": SALES_SHARDS} for part in range(SALES_SHARDS)],
        "map": {"handler": "orders.sales", "retry": retry},
        "combine": {"handler": "orders.add_up"},
        "chunk": 8,
        "reduce": {"handler": "orders.add_up"},
    }
    group = await peers.submit_group(body, peer)
    deadline = time.monotonic() + SETTLE_TIMEOUT_S
    while (await peers.request("GET", f"/v1/groups/{group}", None, peer))["phase"] != "ended":
        if time.monotonic() > deadline:
            return None
        await asyncio.sleep(POLL_INTERVAL_S)
    members = (await peers.request("GET", f"/v1/groups/{group}/tasks?limit=1000", None, peer))["tasks"]
    task = await peers.request("GET", f"/v1/tasks/{members[-1]['id']}", None, peer)
    try:
        return msgspec.convert(task["result"], Sales | None)
    except msgspec.ValidationError as error:
        raise DemoError(
            f"the map-reduce job returned {task['result']!r}, which is not a valid sales total: {error}"
        ) from error


async def _settled_tasks(peers: ClusterApi, peer: str) -> tuple[TaskRecord, ...]:
    deadline = time.monotonic() + SETTLE_TIMEOUT_S
    steps = [step for step in Step if step is not Step.REPORT]
    while True:
        records = tuple(
            [_task_record(step, task) for step in steps async for task in peers.tasks(peer, f"orders.{step}")]
        )
        if not any(record.state in LIVE_STATES for record in records) or time.monotonic() > deadline:
            return records
        await asyncio.sleep(POLL_INTERVAL_S)


def _task_record(step: Step, task: dict[str, Any]) -> TaskRecord:
    return TaskRecord(
        id=task["id"],
        step=step,
        number=task["args"]["order"],
        state=task["state"],
        submitted_ms=_ms(task.get("submitted_at")),
        ended_ms=_ms(task.get("ended_at")),
        attempt=task["attempt"],
        fence=task["fence"],
        record_id=_record_id(task.get("result")),
        group=task.get("group", ""),
    )


def _saga(group: dict[str, Any]) -> SagaRecord:
    return SagaRecord(group["id"], group["key"], group["outcome"] or "")


def _report(task: dict[str, Any]) -> ReportTask:
    return ReportTask(task["id"], _ms(task["occurrence"]), task["state"])


def _record_id(result: Any) -> str:
    record_id = result.get("record_id") if isinstance(result, dict) else None
    return record_id if isinstance(record_id, str) else ""


def _ms(text: str | None) -> int:
    """Convert an RFC 3339 time to Unix milliseconds, and a missing time to 0."""
    return round(datetime.fromisoformat(text).timestamp() * 1000) if text else 0
