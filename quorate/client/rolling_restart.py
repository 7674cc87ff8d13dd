"""Restart a cluster one peer at a time: drain the peer, restart it, and wait until it is ready again.

At most one peer is down at any time. The next restart begins only when every peer is ready and has caught up. The first
failure stops the procedure and leaves the affected peer drained. Workers and absent non-voters are left out, because
the quorum does not depend on them.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from quorate.api.cluster import MemberInfo
from quorate.client.sync import Client
from quorate.errors import QuorateError

POLL_S = 0.25
SKIPPED = "skipped, because this non-voter is offline"
MAX_LAG_ENTRIES = 1_000
"""The number of log entries by which a follower may lag and still count as caught up.

It is not zero because followers always lag slightly under load.
"""


class RollingRestartError(QuorateError):
    """A rolling restart was aborted. `drained` names the peer that was left drained, or is empty."""

    def __init__(self, reason: str, drained: str = "") -> None:
        super().__init__(reason)
        self.drained = drained


class RestartTimeouts(NamedTuple):
    drain_s: float
    """Time for running tasks to finish before they are requeued."""
    ready_s: float
    """Time for a restarted peer to become ready and catch up."""


Connect = Callable[[str], Client]
"""Creates a client for the HTTP address of a single peer."""
Restart = Callable[[str, str], None]
"""Restarts a peer, given its ID and HTTP address, or raises `RollingRestartError`."""


def rolling_restart(
    client: Client, connect: Connect, peers: Sequence[str], restart: Restart, timeouts: RestartTimeouts
) -> Iterator[tuple[str, str]]:
    """Restart `peers`, or all peers if it is empty, with the leader last.

    Yields:
        A peer ID and the step that the peer has reached, which is `SKIPPED` for an absent non-voter.

    Raises:
        RollingRestartError: A peer is unknown, is the only voter, is unhealthy, or did not come back in time.
    """
    known = {member.id: member for member in client.cluster().peers if member.role != "worker"}
    if unknown := [peer for peer in peers if peer not in known]:
        raise RollingRestartError(f"unknown peer {unknown[0]!r}; the members are {', '.join(known)}")
    remaining = list(peers or known)
    voters = [member.id for member in known.values() if member.role == "voter"]
    if len(voters) == 1 and voters[0] in remaining:
        # The drain would never finish, and the peer would run no tasks until an operator resumed it.
        raise RollingRestartError(f"{voters[0]} is the only voter, so it cannot be drained; restart it by hand")
    while remaining:
        _wait_for(lambda: _check_health(client, connect), timeouts.ready_s, drained="")
        leader = client.cluster().leader
        followers = [name for name in remaining if name != leader]
        peer = followers[0] if followers else remaining[0]
        remaining.remove(peer)
        before = _find_member(client, peer)
        if _is_absent_nonvoter(before):
            yield peer, SKIPPED
            continue
        client.operations.drain(peer, timeouts.drain_s, reason="rolling restart")
        yield peer, "drained"
        restart(peer, before.http or "")
        yield peer, "restarting"
        _wait_for(partial(_check_restarted, client, connect, peer, before), timeouts.ready_s, drained=peer)
        client.resume("peer", peer)
        yield peer, "back"


def _find_member(client: Client, peer: str) -> MemberInfo:
    for member in client.cluster().peers:
        if member.id == peer:
            return member
    raise RollingRestartError(f"{peer} is no longer a member")


def _is_absent_nonvoter(member: MemberInfo) -> bool:
    """A learner does not count, because it is often a voter that is being repaired."""
    return member.role == "nonvoter" and not (member.connected and member.session)


def _check_health(client: Client, connect: Connect, restarted: str = "") -> str:
    """Return the reason why a restart is unsafe, or an empty string if all peers are ready and caught up.

    The peer that was just `restarted` must be present even if it does not vote.
    """
    views = []
    for member in client.cluster().peers:
        if member.role == "worker" or (_is_absent_nonvoter(member) and member.id != restarted):
            continue
        if not (member.session and member.http):
            return f"{member.id} is offline"
        with connect(member.http) as direct:
            view = direct.cluster()
        if view.peer != member.id:
            return f"{member.id} cannot be checked, because peer {view.peer} answers at {member.http}"
        if not view.ready:
            return f"{member.id} is not ready"
        views.append(view)
    committed = max((view.commit_index for view in views if view.role == "leader"), default=None)
    if committed is None:
        return "the cluster has no leader"
    lagging = [view.peer for view in views if view.applied_index + MAX_LAG_ENTRIES < committed]
    return f"{lagging[0]} has not caught up" if lagging else ""


def _check_restarted(client: Client, connect: Connect, peer: str, before: MemberInfo) -> str:
    """Return the reason why the peer's restart is incomplete, or an empty string."""
    member = _find_member(client, peer)
    # A peer's incarnation increases each time that it starts.
    if member.incarnation > before.incarnation:
        return _check_health(client, connect, peer)
    # The other peers learn of the new incarnation only when the peer has loaded its handlers, so ask the peer itself.
    with connect(before.http or "") as direct:
        if direct.cluster().incarnation > before.incarnation:
            return f"{peer} has restarted, but cannot run tasks; its log has the cause, such as an import error"
    return f"{peer} has not been restarted by the command"


def _wait_for(check: Callable[[], str], timeout_s: float, drained: str) -> None:
    """Poll `check` until it reports no problem, or raise `RollingRestartError` with the last problem.

    `drained` is the peer that a timeout would leave drained, or "". The error names it.
    """
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            problem = check()
        except (QuorateError, ValueError) as error:  # an election or a restart is in progress
            problem = str(error)
        if not problem:
            return
        if time.monotonic() > deadline:
            raise RollingRestartError(f"timed out after {timeout_s:g} s: {problem}", drained)
        time.sleep(POLL_S)
