"""Tests of the timeline of elections, restarts and broken links."""

from msgspec.structs import replace

from quorate.consensus.protocol.events import SessionEvent
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.node.http.monitoring.monitor import MAX_EVENTS, ClusterTimeline
from tests.node.http.fake_peer import FakePeer


async def test_timeline_records_each_change_of_leader_and_link_once() -> None:
    timeline, status = ClusterTimeline(), FakePeer().status()
    healed = replace(status, members=tuple(replace(member, connected=True) for member in status.members))
    observations = [status, status, replace(status, leader=None, term=4), replace(healed, leader="b", term=4)]
    for now_ms, observed in enumerate(observations):
        timeline.observe(observed, now_ms)
    assert [event[1:] for event in timeline.newest_first()] == [
        ("elected", "b", 4),
        ("connected", "b", None),
        ("leader_lost", "a", 3),
        ("elected", "a", 3),
    ]


def test_timeline_distinguishes_restart_from_rejoining_and_is_bounded() -> None:
    timeline = ClusterTimeline()
    changes = [("opened", 1), ("renewed", 1), ("expired", 1), ("opened", 1), ("replaced", 1), ("opened", 2)]
    batch = [
        IndexedEvent(at, 0, SessionEvent(kind, "b", number, at << 16)) for at, (kind, number) in enumerate(changes)
    ]
    timeline.on_events(batch)
    assert [event.kind for event in timeline.newest_first()] == ["restarted", "rejoined", "failed", "started"]
    timeline.on_events(batch * MAX_EVENTS)
    assert len(timeline.newest_first()) == MAX_EVENTS
