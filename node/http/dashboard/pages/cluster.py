"""The cluster page: peers by region, links, and the timeline of elections and restarts."""

from collections.abc import Sequence
from itertools import groupby
from typing import Final

from quorate.api import cluster, overview, pauses
from quorate.api.cluster import ClusterActivityInfo, MemberInfo
from quorate.node.http.dashboard.page import PageRequest, Redirect, View, action, page

MAX_EVENTS: Final = 30
MAX_FAILURES: Final = 10


@page("cluster")
async def show_cluster(request: PageRequest) -> View:
    activity = await request.api.get(cluster.ACTIVITY)
    failures = await request.api.get(overview.PEER_FAILURES)
    peers = sorted(request.cluster.peers, key=lambda peer: (not peer.region, peer.region or "", peer.id))
    return View(
        "cluster.html",
        {
            "regions": [(region, list(members)) for region, members in groupby(peers, lambda peer: peer.region)],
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
