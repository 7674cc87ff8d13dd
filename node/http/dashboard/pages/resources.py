"""The lists of queues, schedules and circuit breakers, and the actions on them."""

from typing import Final

import msgspec

from quorate.api import namespaces, pauses, schedules
from quorate.api.schedules import ScheduleInfo
from quorate.api.shards import MergedListInfo
from quorate.node.http.dashboard.page import PageRequest, Redirect, View, action, page

PAGE_SIZE: Final = 25


@page("queues")
async def list_queues(request: PageRequest) -> View:
    cursor = request.query.get("cursor")
    listing = await request.api.get(namespaces.LIST_QUEUES, namespace=request.namespace, limit=PAGE_SIZE, cursor=cursor)
    return View("queues.html", {"listing": listing, "may_act": request.may(pauses.PAUSE)})


@action("change-queue")
async def change_queue(request: PageRequest) -> Redirect:
    name = request.require("name")
    target = f"{request.require('namespace')}/{name}"
    if request.choose("action", ("pause", "resume")) == "pause":
        await request.api.send(pauses.PAUSE, body={"kind": "queue", "name": target})
        return Redirect(request.back, f"Queue {name} was paused. Running tasks continue.")
    await request.api.send(pauses.RESUME, kind="queue", name=target)
    return Redirect(request.back, f"Queue {name} was resumed.")


class _ScheduleRow(ScheduleInfo):
    args: msgspec.Raw  # They are not parsed, since they can be large.


class _SchedulePage(MergedListInfo):
    schedules: list[_ScheduleRow]
    cursor: str | None


@page("schedules")
async def list_schedules(request: PageRequest) -> View:
    query = {"namespace": request.namespace, "cursor": request.query.get("cursor")}
    listing = await request.api.get_as(schedules.LIST, _SchedulePage, limit=PAGE_SIZE, **query)
    permissions = {"may_trigger": request.may(schedules.TRIGGER), "may_pause": request.may(schedules.PAUSE)}
    return View("schedules.html", {"listing": listing, **permissions})


@action("change-schedule")
async def change_schedule(request: PageRequest) -> Redirect:
    name = request.require("name")
    namespace = request.require("namespace")
    change = request.choose("action", ("trigger", "pause", "resume"))
    if change == "trigger":
        run = await request.api.send(schedules.TRIGGER, name, namespace=namespace)
        result = f"created task {run.task}" if run.task else "will run when its earlier run has finished"
        return Redirect(request.back, f"Schedule {name} {result}.")
    await request.api.send(schedules.PAUSE if change == "pause" else schedules.RESUME, name, namespace=namespace)
    return Redirect(request.back, f"Schedule {name} was {change}d.")


MAX_ROWS: Final = 100


@page("breakers")
async def list_breakers(request: PageRequest) -> View:
    listing = await request.api.get(pauses.LIST_BREAKERS)
    found = sorted(listing.breakers, key=lambda breaker: breaker.state == "closed")
    context = {"breakers": found[:MAX_ROWS], "total": len(found), "may_act": request.may(pauses.RESET_BREAKER)}
    return View("breakers.html", context)


@action("reset-breaker")
async def reset_breaker(request: PageRequest) -> Redirect:
    body = {name: request.require(name) for name in ("kind", "name")}
    reset = await request.api.send(pauses.RESET_BREAKER, body=body)
    return Redirect(request.back, f"The circuit breaker of {reset.kind} {reset.name} was reset.")
