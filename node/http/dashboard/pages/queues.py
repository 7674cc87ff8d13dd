"""The list of queues, and the actions that pause and resume them."""

from typing import Final

from quorate.api import namespaces, pauses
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
