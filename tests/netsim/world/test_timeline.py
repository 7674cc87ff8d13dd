"""Virtual time: what is planned for a moment happens at that moment, in the order in which it was planned."""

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


def test_calls_of_one_moment_happen_in_the_order_in_which_they_were_planned() -> None:
    line = _RecordingTimeline()
    line.at(2.0, line.note, "c")
    line.after(1.0, line.note, "a")
    line.at(1.0, line.note, "b")
    line.run(5.0)
    assert line.happened == [(1.0, "a"), (1.0, "b"), (2.0, "c")]


def test_a_run_ends_behind_everything_that_happens_at_its_last_moment() -> None:
    """Also behind what is planned only then; and time stands at that moment when it returns."""
    line = _RecordingTimeline()
    line.at(1.0, lambda: line.after(0.0, line.note, "at the last moment"))
    line.at(1.5, line.note, "later")
    line.run(1.0)
    assert (line.now, line.happened) == (1.0, [(1.0, "at the last moment")])


def test_what_was_waited_for_before_does_not_end_a_later_run() -> None:
    line = _RecordingTimeline()
    line.at(0.5, line.note, "first")
    line.at(3.0, line.note, "second")
    assert line.run_until(lambda: len(line.happened) == 1, 2.0)
    assert line.now == 0.5
    assert line.run_until(lambda: line.now > 1.0, 4.0), "time passed"
    assert line.now == 3.0, "it goes on from call to call"
    assert not line.run_until(lambda: len(line.happened) == 3, 1.0)
    assert line.now == 4.0


def test_a_process_that_dies_at_a_fault_point_dies_alone() -> None:
    def die() -> None:
        raise Killed("b", "journal.append")

    line = _RecordingTimeline()
    line.at(1.0, die)
    line.at(1.0, line.note, "the world goes on")
    line.run(2.0)
    assert (line.dead, line.happened) == (["b"], [(1.0, "the world goes on")])
