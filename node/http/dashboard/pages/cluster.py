"""The pages about the cluster and its network partitions.

The cluster page shows peers by region, links, and the timeline of elections. The reconciliation pages show what a
partition leaves behind: outbox entries, uploads and conflicts.
"""

from collections.abc import Sequence
from itertools import groupby
from typing import Final

from quorate.api import cluster, overview, pauses, reconciliation
from quorate.api.cluster import ClusterActivityInfo, MemberInfo
from quorate.node.http.dashboard.page import PageRequest, Redirect, View, action, page

MAX_EVENTS: Final = 30
MAX_FAILURES: Final = 10


@page("cluster")
async def show_cluster(request: PageRequest) -> View:
    activity = await request.api.get(cluster.ACTIVITY)
    failures = await request.api.get(overview.PEER_FAILURES)
    peers = sorted(request.permanent_peers, key=lambda peer: (not peer.region, peer.region or "", peer.id))
    return View(
        "cluster.html",
        {
            "regions": [(region, list(members)) for region, members in groupby(peers, lambda peer: peer.region)],
            "workers": [peer for peer in request.cluster.peers if peer.role == "worker"],
            "links": describe_links(peers, activity),
            "events": activity.events[:MAX_EVENTS],
            "failures": failures.failures[:MAX_FAILURES],
            "may_drain": request.may(cluster.DRAIN),
            "may_resume": request.may(pauses.RESUME_PEER),
            "may_transfer": request.may(cluster.TRANSFER_LEADERSHIP),
        },
    )


def describe_links(peers: Sequence[MemberInfo], activity: ClusterActivityInfo) -> dict[str, dict[str, str]]:
    """Return the state of the link between each pair of peers: `up`, `broken`, or `unknown`.

    An open connection does not count as `up` if a peer at either end holds no lease, because that peer may be frozen.
    """
    offline = {peer.id for peer in peers if not peer.session}

    def state_of(one: str, other: str) -> str:
        reports = [
            to in activity.unreachable[at] for at, to in ((one, other), (other, one)) if at in activity.unreachable
        ]
        return "broken" if any(reports) else "up" if reports and offline.isdisjoint((one, other)) else "unknown"

    return {one.id: {other.id: state_of(one.id, other.id) for other in peers} for one in peers}


@action("drain-peer")
async def drain_peer(request: PageRequest) -> Redirect:
    drain = await request.api.send(cluster.DRAIN, request.require("peer"), {"reason": "drained from the dashboard"})
    return Redirect(request.back, f"Peer {drain.id} is {drain.state}. It takes no new tasks until you resume it.")


@action("resume-peer")
async def resume_peer(request: PageRequest) -> Redirect:
    peer = request.require("peer")
    await request.api.call(pauses.RESUME_PEER, peer)
    return Redirect(request.back, f"Peer {peer} takes tasks again.")


@action("transfer-leadership")
async def transfer_leadership(request: PageRequest) -> Redirect:
    result = await request.api.send(cluster.TRANSFER_LEADERSHIP, body={"to": request.require("peer")})
    return Redirect(request.back, f"Peer {result.leader} is the leader in term {result.term}.")


PAGE_SIZE: Final = 20


@page("reconciliation")
async def show_reconciliation(request: PageRequest) -> View:
    api = request.api
    query = request.query
    phase = "settled" if query.get("phase") == "settled" else "open"
    selection = {"namespace": request.namespace, "phase": phase, "cursor": query.get("cursor")}
    conflicts = await api.get(reconciliation.LIST_CONFLICTS, limit=PAGE_SIZE, **selection)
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
