"""All checkers of a run, each shown the steps it has to see.

Law: a step is spared only if it has changed nothing and told nothing; the verdict is the same as if each were shown
every step.
"""

from collections.abc import Callable, Sequence

from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.liveness import LivenessChecker
from quorate.netsim.checkers.core.progress import ProgressTracker
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World

PERIOD_S = 0.1
"""Virtual seconds between two looks of who looks now and then, at each machine."""


class InvariantMonitor:
    """Give it to `world.watchers` as `watch.step`, before anything starts."""

    def __init__(self, world: World, checkers: Sequence[Checker]) -> None:
        progress, story = checkers[:2]
        assert isinstance(progress, ProgressTracker)
        assert isinstance(story, MergedEventLog)
        self._world = world
        self._progress, self._event_log = progress, story
        self.checkers = checkers
        self._on_change = self._steps(CheckTrigger.STATE_CHANGE)
        self._on_role_change = self._steps(CheckTrigger.STATE_CHANGE, CheckTrigger.ROLE_CHANGE)
        self._on_events = self._steps(CheckTrigger.EVENTS)
        self._on_coordination_events = self._steps(CheckTrigger.EVENTS, CheckTrigger.COORDINATION_EVENTS)
        self._periodic = self._steps(CheckTrigger.PERIODIC)
        self._next_periodic_at = dict.fromkeys(world.ids, 0.0)
        self._changes = self._role_changes = self._event_steps = self._coordination_steps = self._periodic_steps = (
            self._ends
        ) = 0
        """How often each kind of checker has looked."""

    def _steps(self, *looks: CheckTrigger) -> list[Callable[[SimHost], None]]:
        """In the order of the checkers, without the first two."""
        return [checker.step for checker in self.checkers[2:] if checker.trigger in looks]

    def step(self, machine: SimHost) -> None:
        if machine.changed or self._event_log.pending:
            self._run_on_change(machine)
        if self._world.now >= self._next_periodic_at[machine.id]:
            self._run_periodic(machine)

    def _run_periodic(self, machine: SimHost) -> None:
        self._next_periodic_at[machine.id] = self._world.now + PERIOD_S
        self._periodic_steps += 1
        for step in self._periodic:
            step(machine)

    def _run_on_change(self, machine: SimHost) -> None:
        progress, story = self._progress, self._event_log
        progress.step(machine)
        story.step(machine)
        if story.new:
            self._event_steps += 1
            self._coordination_steps += story.has_coordination_events
            for step in self._on_coordination_events if story.has_coordination_events else self._on_events:
                step(machine)
        self._changes += 1
        self._role_changes += progress.current.role_changed
        for step in self._on_role_change if progress.current.role_changed else self._on_change:
            step(machine)

    def outstanding(self) -> str:
        """What has not settled yet; "": everything has."""
        for checker in self.checkers:
            if isinstance(checker, LivenessChecker) and (said := checker.outstanding()):
                return said
        return ""

    def end(self) -> None:
        """When nothing is missing, or the time to settle is over. Raises Violation."""
        self._ends += 1
        for checker in self.checkers:
            checker.end()

    def check_counts(self) -> dict[str, int]:
        """How often each checker has looked, by name."""
        made = {
            CheckTrigger.PERIODIC: self._periodic_steps,
            CheckTrigger.ROLE_CHANGE: self._role_changes,
            CheckTrigger.STATE_CHANGE: self._changes,
            CheckTrigger.EVENTS: self._event_steps,
            CheckTrigger.COORDINATION_EVENTS: self._coordination_steps,
            CheckTrigger.END: self._ends,
        }
        return {checker.name: made[checker.trigger] for checker in self.checkers}
