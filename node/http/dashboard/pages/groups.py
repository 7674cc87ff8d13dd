"""The list of task groups, the graph of one group, and the actions on it."""

from functools import partial
from typing import Final, get_args

from quorate.api import groups
from quorate.node.admission.errors import ProblemError
from quorate.node.http.dashboard.graph import NODE_HEIGHT, NODE_WIDTH, draw_outline
from quorate.node.http.dashboard.page import PageRequest, Redirect, View, action, page
from quorate.scheduling.model.group import Mode

PAGE_SIZE: Final = 25
FILTERS: Final = ("health", "mode", "prefix", "label")
ACTIONS: Final = {
    "cancel": (groups.CANCEL, "The group was cancelled."),
    "retry": (groups.RETRY, "The unsuccessful tasks will run again."),
    "resolve": (groups.RESOLVE, "The step was marked as resolved."),
}


@page("groups")
async def list_groups(request: PageRequest) -> View:
    filters = request.filters(FILTERS)
    context = {"filters": filters, "modes": get_args(Mode), "listing": None, "problem": None}
    try:
        listing = await request.api.get(
            groups.LIST, namespace=request.namespace, limit=PAGE_SIZE, cursor=request.query.get("cursor"), **filters
        )
    except ProblemError as problem:
        if problem.status != 400:
            raise
        return View("groups.html", {**context, "problem": problem.to_info()})
    return View("groups.html", {**context, "listing": listing})


@page("group")
async def show_group(request: PageRequest) -> View:
    group = await request.api.get(groups.GET, request.require("id"))
    outline = await request.api.get(groups.OUTLINE, group.id)
    members = await request.api.get(groups.MEMBERS, group.id, limit=PAGE_SIZE, cursor=request.query.get("cursor"))
    return View(
        "group.html",
        {
            "page": "groups",
            "group": group,
            "members": members,
            # The template calls this, so that the layout is computed in the rendering thread.
            "draw": partial(draw_outline, outline, group.mode == "saga"),
            "node_width": NODE_WIDTH,
            "node_height": NODE_HEIGHT,
            "may_act": request.may(groups.CANCEL),
        },
    )


@action("change-group")
async def change_group(request: PageRequest) -> Redirect:
    group_id, name = request.require("id"), request.choose("action", ACTIONS)
    if name == "resolve":
        # The visitor has undone one particular step. An outdated page must not resolve a later one.
        saga = (await request.api.get(groups.GET, group_id, consistency="linearizable")).saga
        if not (saga and saga.intervention and saga.intervention.compensation == request.require("compensation")):
            return Redirect(request.back, "The saga no longer waits for this step. Nothing was changed.", failed=True)
    endpoint, notice = ACTIONS[name]
    await request.api.send(endpoint, group_id)
    return Redirect(request.back, notice)
