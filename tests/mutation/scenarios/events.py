"""Scenarios for event subscribers on a lagging replica."""

from collections.abc import Sequence

from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.reactor import IndexedEvent
from tests.mutation.scenarios.harness import ScenarioCluster, require

EventPositions = list[tuple[int, int] | None]
"""The positions of the received events. None marks a reported gap."""


def subscriber_during_snapshot_install() -> None:
    """Make a peer catch up from a snapshot. Its subscriber must be notified of the gap in the events."""
    cluster = ScenarioCluster(97, snapshot_entries=20, keep_entries=3)
    leader = cluster.leader()
    lagging = cluster.others(leader)[0]
    received = _subscribe(cluster, lagging, None)
    cluster.write(leader, 3)
    cluster.run(0.5)
    with cluster.partition(lagging):
        cluster.run(2.5)  # Wait until the old connection has closed.
        cluster.write(cluster.leader(), 60)
    leader = cluster.leader()
    cluster.run_until(
        lambda: cluster.peer(lagging).raft.applied_index >= cluster.peer(leader).raft.applied_index,
        20.0,
        "the lagging peer catches up",
    )
    cluster.write(leader, 3)
    cluster.run(0.5)
    require(None in received, "event_delivery", "a snapshot install skipped events without reporting a gap")
    before = [at for at, _ in received[: received.index(None)]]  # type: ignore[misc]  # The slice contains no None.
    require(
        before and received[-1] is not None and received[-1][0] > before[-1] + 60,
        "directed",
        "the snapshot install did not skip any events",
    )
    cluster.finish()


def subscriber_resumes_on_lagging_replica() -> None:
    """Resume a subscription on a lagging replica. It must not repeat events that the subscriber has seen."""
    cluster = ScenarioCluster(98)
    leader = cluster.leader()
    lagging, other = cluster.others(leader)[:2]
    seen = _subscribe(cluster, other, (0, 0))
    with cluster.partition(lagging):
        cluster.write(leader, 10)
        cluster.run(0.3)
        last = seen[-1]
        assert last is not None
        require(cluster.peer(lagging).machine.index < last[0], "directed", "the replica does not lag")
        received = _subscribe(cluster, lagging, last)
    cluster.run_until(lambda: cluster.peer(lagging).machine.index >= last[0], 20.0, "the lagging peer catches up")
    cluster.write(leader, 3)
    cluster.run(0.5)
    repeated = [position for position in received if position is not None and position <= last]
    require(not repeated, "event_delivery", f"a subscriber that resumed after {last} received {repeated[:1]} again")
    require(
        received and None not in received,
        "event_delivery",
        "the subscriber received no events or a false gap",
    )
    cluster.finish()


def _subscribe(cluster: ScenarioCluster, peer: PeerId, after: tuple[int, int] | None) -> EventPositions:
    received: EventPositions = []

    def sink(events: Sequence[IndexedEvent]) -> None:
        received.extend([(event.at, event.n) for event in events] or [None])

    subscription = cluster.peer(peer).subscribe(after, sink)
    require(not subscription.gap, "directed", "a new subscription reported a false gap")
    return received
