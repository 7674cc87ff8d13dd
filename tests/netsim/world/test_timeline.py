"""Tests of the discrete-event loop."""

from quorate.netsim.world.failpoints import Killed
from quorate.netsim.world.timeline import Timeline


class _RecordingTimeline(Timeline):
    def __init__(self) -> None:
        super().__init__()
        self.happened: list[tuple[float, str]] = []
        self.dead: list[str] = []

    def _on_killed(self, killed: Killed) -> None:
        self.dead.append(killed.peer)

    def note(self, what: str) -> None:
        self.happened.append((self.now, what))


def test_simultaneous_callbacks_run_in_scheduling_order() -> None:
    timeline = _RecordingTimeline()
    timeline.at(2.0, timeline.note, "c")
    timeline.after(1.0, timeline.note, "a")
    timeline.at(1.0, timeline.note, "b")
    timeline.run(5.0)
    assert timeline.happened == [(1.0, "a"), (1.0, "b"), (2.0, "c")]


def test_run_executes_callbacks_scheduled_exactly_at_its_end_time() -> None:
    timeline = _RecordingTimeline()
    timeline.at(1.0, lambda: timeline.after(0.0, timeline.note, "at the last moment"))
    timeline.at(1.5, timeline.note, "later")
    timeline.run(1.0)
    assert (timeline.now, timeline.happened) == (1.0, [(1.0, "at the last moment")])


def test_event_loop_is_not_stopped_by_leftover_timeout_of_an_earlier_wait() -> None:
    timeline = _RecordingTimeline()
    timeline.at(0.5, timeline.note, "first")
    timeline.at(3.0, timeline.note, "second")
    assert timeline.run_until(lambda: len(timeline.happened) == 1, 2.0)
    assert timeline.now == 0.5
    assert timeline.run_until(lambda: timeline.now > 1.0, 4.0), "time passed"
    assert timeline.now == 3.0, "time must jump to the next callback"
    assert not timeline.run_until(lambda: len(timeline.happened) == 3, 1.0)
    assert timeline.now == 4.0


def test_simulator_event_loop_continues_after_peer_is_killed_at_failpoint() -> None:
    def die() -> None:
        raise Killed("b", "wal.append")

    timeline = _RecordingTimeline()
    timeline.at(1.0, die)
    timeline.at(1.0, timeline.note, "the simulation continues")
    timeline.run(2.0)
    assert (timeline.dead, timeline.happened) == (["b"], [(1.0, "the simulation continues")])


def test_run_ends_after_nested_run_has_passed_its_end_time() -> None:
    timeline = _RecordingTimeline()
    timeline.at(0.5, timeline.run, 2.0)
    timeline.at(9.0, timeline.note, "later")
    timeline.run(1.0)
    assert (timeline.now, timeline.happened) == (2.5, [])
