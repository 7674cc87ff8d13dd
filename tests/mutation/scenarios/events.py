"""Followers of the event stream at a replica that is behind, by a little and by a snapshot."""

from collections.abc import Sequence

from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.reactor import IndexedEvent
from tests.mutation.scenarios.harness import ScenarioCluster, require

EventPositions = list[tuple[int, int] | None]
"""Addresses of events; None: a gap was said."""


def followed_through_an_install() -> None:
    """The peer that somebody follows is cut off until only a snapshot helps: what came inside it is no event of its
    own, and the follower is told that some are missing.
    """
    stage = ScenarioCluster(97, snapshot_entries=20, keep_entries=3)
    leader = stage.leader()
    behind = stage.others(leader)[0]
    told = _subscribe(stage, behind, None)
    stage.write(leader, 3)
    stage.run(0.5)
    with stage.partition(behind):
        stage.run(2.5)  # until nothing of the old connection is left
        stage.write(stage.leader(), 60)
    leader = stage.leader()
    stage.run_until(
        lambda: stage.peer(behind).raft.applied_index >= stage.peer(leader).raft.applied_index, 20.0, "it is up"
    )
    stage.write(leader, 3)
    stage.run(0.5)
    require(None in told, "every event once", "a snapshot stood for events, and who follows was told of no gap")
    before = [at for at, _ in told[: told.index(None)]]  # type: ignore[misc]  # before the first None
    require(
        before and told[-1] is not None and told[-1][0] > before[-1] + 60, "directed", "there was no gap to tell of"
    )
    stage.finish()


def followed_on_at_a_replica_that_is_behind() -> None:
    """A follower goes on at a peer that has yet to apply what it has seen elsewhere: it is not told that again."""
    stage = ScenarioCluster(98)
    leader = stage.leader()
    behind, other = stage.others(leader)[:2]
    seen = _subscribe(stage, other, (0, 0))
    with stage.partition(behind):
        stage.write(leader, 10)
        stage.run(0.3)
        last = seen[-1]
        assert last is not None
        require(stage.peer(behind).machine.index < last[0], "directed", "nobody is behind")
        told = _subscribe(stage, behind, last)
    stage.run_until(lambda: stage.peer(behind).machine.index >= last[0], 20.0, "it has caught up")
    stage.write(leader, 3)
    stage.run(0.5)
    again = [address for address in told if address is not None and address <= last]
    require(not again, "every event once", f"who had read up to {last} was told {again[:1]} again")
    require(told and None not in told, "every event once", "nothing was missing, and a gap was said or no event came")
    stage.finish()


def _subscribe(stage: ScenarioCluster, peer: PeerId, after: tuple[int, int] | None) -> EventPositions:
    told: EventPositions = []

    def sink(events: Sequence[IndexedEvent]) -> None:
        told.extend([(each.at, each.n) for each in events] or [None])

    subscription = stage.peer(peer).subscribe(after, sink)
    require(not subscription.gap, "directed", "a gap was said before anything was missing")
    return told
