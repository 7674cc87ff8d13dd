"""The pages for locks, barriers and the other coordination primitives, and the actions that release them."""

from typing import Final, get_args

from quorate.api import barriers, locks
from quorate.api.barriers import BarrierListInfo
from quorate.api.locks import PrimitiveListInfo
from quorate.node.admission.errors import invalid_field
from quorate.node.http.dashboard.api_client import QueryValue
from quorate.node.http.dashboard.page import PageRequest, Redirect, View, action, page
from quorate.scheduling.model.limits import PrimitiveKind

PAGE_SIZE: Final = 25
SUMMARY_SIZE: Final = 5
"""The number of rows for each kind on the page that shows all kinds."""
MAX_SHOWN_HOLDERS: Final = 100
TITLES: Final = {
    "lock": "Locks",
    "semaphore": "Semaphores",
    "election": "Elections",
    "membership": "Memberships",
    "ring": "Token rings",
    "barrier": "Barriers",
}
KINDS: Final = get_args(PrimitiveKind)
REASON: Final = "requested in the dashboard"


@page("locks")
async def list_primitives(request: PageRequest) -> View:
    selected = request.choose("kind", TITLES) if "kind" in request.query else None
    query: dict[str, QueryValue] = {
        "namespace": request.namespace,
        "all_namespaces": None if request.namespace else "true",
        "prefix": request.query.get("prefix"),
        "limit": PAGE_SIZE if selected else SUMMARY_SIZE,
        "cursor": request.query.get("cursor") if selected else None,
    }
    lock_lists: dict[str, PrimitiveListInfo] = {
        kind: await request.api.get(locks.LIST, kind=kind, **query) for kind in KINDS if selected in (None, kind)
    }
    waits = await request.api.get(barriers.LIST, **query) if selected in (None, "barrier") else BarrierListInfo([])
    context = {"titles": TITLES, "selected": selected, "lock_lists": lock_lists, "barriers": waits}
    return View("locks.html", {**context, "may_act": request.may(locks.FORCE_RELEASE)})


@page("lock")
async def show_lock(request: PageRequest) -> View:
    kind = request.choose("kind", KINDS)
    lock = await request.api.get(locks.GET, request.require("name"), kind=kind, namespace=request.namespace)
    lock.holders = lock.holders[:MAX_SHOWN_HOLDERS]
    may_act = request.may(locks.FORCE_RELEASE)
    return View("lock.html", {"page": "locks", "kind": kind, "lock": lock, "may_act": may_act})


@page("barrier")
async def show_barrier(request: PageRequest) -> View:
    barrier = await request.api.get(barriers.GET, request.require("name"), namespace=request.namespace)
    may_act = request.may(barriers.RELEASE)
    return View("barrier.html", {"page": "locks", "barrier": barrier, "may_act": may_act})


@action("release-lock")
async def release_lock(request: PageRequest) -> Redirect:
    """Evict the holder that the page showed. Its fencing token protects a later holder."""
    kind = request.choose("kind", KINDS)
    name = request.require("name")
    fence = request.require("fence")
    if not (fence.isascii() and fence.isdigit() and len(fence) <= 16):
        raise invalid_field("fence", f"got {fence[:20]!r}, expected a fencing token")
    body = {"fence": int(fence), "reason": REASON}
    revoked = await request.api.send(locks.FORCE_RELEASE, name, body, kind=kind, namespace=request.require("namespace"))
    if not revoked.fences:
        return Redirect(request.back, f"Fencing token {fence} no longer holds this {kind}.", failed=True)
    return Redirect(request.back, f"The holder with fencing token {fence} was asked to release {kind} {name}.")


@action("release-barrier")
async def release_barrier(request: PageRequest) -> Redirect:
    name = request.require("name")
    namespace = request.require("namespace")
    outcome = request.choose("outcome", ("passed", "broken"))
    # A cyclic barrier is reused. An outdated page must not end the wait of the next parties.
    current = await request.api.get(barriers.GET, name, namespace=namespace, consistency="linearizable")
    if str(current.generation) != request.require("generation"):
        return Redirect(request.back, "That wait at the barrier has already ended. Nothing was changed.", failed=True)
    await request.api.send(barriers.RELEASE, name, {"outcome": outcome, "reason": REASON}, namespace=namespace)
    return Redirect(request.back, f"The barrier {name} was {'released' if outcome == 'passed' else 'broken'}.")
