"""The pages for what a network partition leaves behind: outbox entries, uploads and conflicts."""

from typing import Final

from quorate.api import reconciliation
from quorate.node.http.dashboard.page import PageRequest, Redirect, View, action, page

PAGE_SIZE: Final = 20


@page("reconciliation")
async def show_reconciliation(request: PageRequest) -> View:
    api, query = request.api, request.query
    phase = "settled" if query.get("phase") == "settled" else "open"
    conflicts = await api.get(
        reconciliation.LIST_CONFLICTS,
        namespace=request.namespace,
        phase=phase,
        limit=PAGE_SIZE,
        cursor=query.get("cursor"),
    )
    uploads = await api.get(reconciliation.LIST, limit=PAGE_SIZE) if request.may(reconciliation.LIST) else None
    entries = await request.local_api.get(
        reconciliation.LIST_OUTBOX, limit=PAGE_SIZE, cursor=query.get("outbox_cursor")
    )
    context = {"phase": phase, "conflicts": conflicts, "uploads": uploads, "outbox": entries}
    return View("reconciliation.html", {**context, "may_delete": request.may(reconciliation.DELETE_OUTBOX_ENTRY)})


@page("conflict")
async def show_conflict(request: PageRequest) -> View:
    conflict = await request.api.get(reconciliation.GET_CONFLICT, request.require("id"))
    may_resolve = conflict.phase != "settled" and request.may(reconciliation.RESOLVE_CONFLICT)
    return View("conflict.html", {"page": "reconciliation", "conflict": conflict, "may_resolve": may_resolve})


@action("resolve-conflict")
async def resolve_conflict(request: PageRequest) -> Redirect:
    body = {"keep": request.require("keep")}
    conflict = await request.api.send(reconciliation.RESOLVE_CONFLICT, request.require("id"), body)
    notice = "The conflict is resolved." if conflict.phase == "settled" else f"The conflict is now {conflict.phase}."
    return Redirect(request.back, notice)


@action("delete-outbox-entry")
async def delete_outbox_entry(request: PageRequest) -> Redirect:
    await request.local_api.call(reconciliation.DELETE_OUTBOX_ENTRY, request.require("number"))
    return Redirect(request.back, "The outbox entry was deleted.")
