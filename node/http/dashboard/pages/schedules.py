"""The list of schedules, and the actions on them."""

from datetime import datetime
from typing import Final

import msgspec

from quorate.api import schedules
from quorate.api.shards import MergedListInfo
from quorate.node.http.dashboard.page import PageRequest, Redirect, View, action, page

PAGE_SIZE: Final = 25


class _ScheduleRow(msgspec.Struct):
    """The fields of `ScheduleInfo` that the list shows. Decoding skips the arguments, which can be large."""

    namespace: str
    name: str
    rule: str
    zone: str
    handler: str
    paused: bool
    next: datetime | None
    last: datetime | None
    last_task: str | None
    live: list[str]
    waiting: int
    fired: int
    skipped: int
    missed: int
    triggered: int
    problem: str | None


class _SchedulePage(MergedListInfo):
    schedules: list[_ScheduleRow]
    cursor: str | None


@page("schedules")
async def list_schedules(request: PageRequest) -> View:
    query = {"namespace": request.namespace, "cursor": request.query.get("cursor"), "consistency": "stale"}
    body = await request.api.call(schedules.LIST, query={**query, "limit": PAGE_SIZE})
    permissions = {"may_trigger": request.may(schedules.TRIGGER), "may_pause": request.may(schedules.PAUSE)}
    return View("schedules.html", {"listing": schedules.LIST.decode_as(body, _SchedulePage), **permissions})


@action("change-schedule")
async def change_schedule(request: PageRequest) -> Redirect:
    name, namespace = request.require("name"), request.require("namespace")
    change = request.choose("action", ("trigger", "pause", "resume"))
    if change == "trigger":
        run = await request.api.send(schedules.TRIGGER, name, namespace=namespace)
        result = f"created task {run.task}" if run.task else "will run when its earlier run has finished"
        return Redirect(request.back, f"Schedule {name} {result}.")
    await request.api.send(schedules.PAUSE if change == "pause" else schedules.RESUME, name, namespace=namespace)
    return Redirect(request.back, f"Schedule {name} was {change}d.")
