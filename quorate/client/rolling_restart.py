"""One peer after the other is drained, restarted by somebody's command, and waited for.

Law: never is more than one peer away. The next one is touched only when every peer is well and has caught up; the first
thing that goes wrong ends it, says at which peer, and leaves that peer drained.
"""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from quorate.errors import QuorateError

POLL_S = 0.25
MAX_LAG_ENTRIES = 1_000
"""Entries a peer may lack: under load everybody lacks some."""

View = Mapping[str, Any]
"""The cluster as one peer tells it (`GET /v1/cluster`)."""


class RollingRestartError(Exception):
    """It went no further; `drained`: the peer that was left so, "" if none."""

    def __init__(self, why: str, drained: str = "") -> None:
        super().__init__(why)
        self.drained = drained


class RestartableCluster(Protocol):
    """What is asked of the cluster. Everything raises QuorateError where nobody answers."""

    def view(self) -> View: ...
    def view_of(self, http: str) -> View:
        """As the peer with that address tells it."""

    def drain(self, peer: str, within_s: float) -> None:
        """Returns when it is drained."""

    def resume(self, peer: str) -> None: ...


class RestartTimeouts(NamedTuple):
    drain_s: float
    """What a peer runs may end for so long; then it is given to others."""
    ready_s: float
    """So long a peer may take until it is back and has caught up."""


Restart = Callable[[str, str], None]
"""(peer, its HTTP address): tells whoever runs the peer. Raises Halted."""


def rolling_restart(
    cluster: RestartableCluster, peers: Sequence[str], restart: Restart, patience: RestartTimeouts
) -> Iterator[tuple[str, str]]:
    """Restart `peers` (none: all), whoever leads last. Gives (peer, what is so now) as it goes. Raises Halted."""
    known = {member["id"]: member for member in cluster.view()["peers"]}
    if unknown := [peer for peer in peers if peer not in known]:
        raise RollingRestartError(f"there is no peer {unknown[0]!r}; there are {', '.join(known)}")
    left = list(peers or known)
    while left:
        _wait_for(lambda: _check_health(cluster), patience.ready_s, "")
        leader = cluster.view()["leader"]
        peer = next((one for one in left if one != leader), left[0])
        left.remove(peer)
        before = next(member for member in cluster.view()["peers"] if member["id"] == peer)
        cluster.drain(peer, patience.drain_s)
        yield peer, "drained"
        restart(peer, before["http"])
        yield peer, "restarting"
        _wait_for(lambda: _check_restarted(cluster, peer, before), patience.ready_s, peer)  # noqa: B023  # waited for in this turn
        cluster.resume(peer)
        yield peer, "back"


def _check_health(cluster: RestartableCluster) -> str:
    """Why no peer can be spared; "" if all are well and have applied what is committed."""
    views = []
    for member in cluster.view()["peers"]:
        if not member["http"]:
            return f"{member['id']} is away"
        view = cluster.view_of(member["http"])
        if not view["ready"]:
            return f"{member['id']} is not ready"
        views.append(view)
    committed = max((view["commit_index"] for view in views if view["role"] == "leader"), default=None)
    if committed is None:
        return "nobody leads"
    behind = [view["peer"] for view in views if view["applied_index"] + MAX_LAG_ENTRIES < committed]
    return f"{behind[0]} has not caught up" if behind else ""


def _check_restarted(cluster: RestartableCluster, peer: str, before: View) -> str:
    """Why it does not count as back."""
    member = next(member for member in cluster.view()["peers"] if member["id"] == peer)
    if member["incarnation"] <= before["incarnation"]:
        return f"{peer} has not been restarted by the command"
    return _check_health(cluster)


def _wait_for(trouble: Callable[[], str], within_s: float, drained: str) -> None:
    """Raises Halted with the last trouble."""
    end = time.monotonic() + within_s
    while True:
        try:
            told = trouble()
        except (QuorateError, ValueError) as error:  # nobody leads at the moment, or a peer does not answer yet
            told = str(error)
        if not told:
            return
        if time.monotonic() > end:
            raise RollingRestartError(f"not within {within_s:g} s: {told}", drained)
        time.sleep(POLL_S)
