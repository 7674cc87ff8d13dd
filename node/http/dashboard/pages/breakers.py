"""The list of circuit breakers, and the action that resets one."""

from typing import Final

from quorate.api import pauses
from quorate.node.http.dashboard.page import PageRequest, Redirect, View, action, page

MAX_ROWS: Final = 100


@page("breakers")
async def list_breakers(request: PageRequest) -> View:
    found = sorted(
        (await request.api.get(pauses.LIST_BREAKERS)).breakers, key=lambda breaker: breaker.state == "closed"
    )
    context = {"breakers": found[:MAX_ROWS], "total": len(found), "may_act": request.may(pauses.RESET_BREAKER)}
    return View("breakers.html", context)


@action("reset-breaker")
async def reset_breaker(request: PageRequest) -> Redirect:
    reset = await request.api.send(
        pauses.RESET_BREAKER, body={name: request.require(name) for name in ("kind", "name")}
    )
    return Redirect(request.back, f"The circuit breaker of {reset.kind} {reset.name} was reset.")
