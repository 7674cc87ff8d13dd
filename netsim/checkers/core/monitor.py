"""Run the invariant checkers after each iteration of a peer's event loop.

Each checker's `CheckTrigger` selects the iterations after which it runs.

Invariant: a checker is skipped only after an iteration that changed nothing that it examines.
"""

from collections.abc import Callable, Sequence

from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.commits import ProgressTracker
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.liveness import LivenessChecker
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World

PERIOD_S = 0.1
"""Virtual seconds between two periodic checks of a host."""


class InvariantMonitor:
    """Runs the relevant checkers after each iteration of a peer's event loop.

    Append its `step` method to `world.watchers` before any peer starts.
    """

    def __init__(self, world: World, checkers: Sequence[Checker]) -> None:
        progress, event_log = checkers[:2]
        assert isinstance(progress, ProgressTracker)
        assert isinstance(event_log, MergedEventLog)
        self._world = world
        self._progress, self._event_log = progress, event_log
        world.start_watchers.append(event_log.watch)
        self.checkers = checkers
        self._on_change = self._steps(CheckTrigger.STATE_CHANGE)
        self._on_role_change = self._steps(CheckTrigger.STATE_CHANGE, CheckTrigger.ROLE_CHANGE)
        self._on_events = self._steps(CheckTrigger.EVENTS)
        self._on_coordination_events = self._steps(CheckTrigger.EVENTS, CheckTrigger.COORDINATION_EVENTS)
        self._on_step = self._steps(CheckTrigger.STEP)
        self._periodic = self._steps(CheckTrigger.PERIODIC)
        self._next_periodic_at = dict.fromkeys(world.ids, 0.0)
        # The number of times each trigger has fired.
        self._changes = self._role_changes = self._event_steps = 0
        self._coordination_steps = self._periodic_steps = self._ends = 0

    def _steps(self, *triggers: CheckTrigger) -> list[Callable[[SimHost], None]]:
        """Return the `step` methods of the checkers that have one of these triggers.

        `ProgressTracker` and `MergedEventLog` are left out, because the monitor calls them directly.
        """
        return [checker.step for checker in self.checkers[2:] if checker.trigger in triggers]

    def step(self, host: SimHost) -> None:
        for step in self._on_step:
            step(host)
        if host.changed or self._event_log.pending:
            self._run_on_change(host)
        if self._world.now >= self._next_periodic_at[host.id]:
            self._run_periodic(host)

    def _run_periodic(self, host: SimHost) -> None:
        self._next_periodic_at[host.id] = self._world.now + PERIOD_S
        self._periodic_steps += 1
        for step in self._periodic:
            step(host)

    def _run_on_change(self, host: SimHost) -> None:
        progress, event_log = self._progress, self._event_log
        progress.step(host)
        event_log.step(host)
        if event_log.new:
            self._event_steps += 1
            self._coordination_steps += event_log.has_coordination_events
            for step in self._on_coordination_events if event_log.has_coordination_events else self._on_events:
                step(host)
        self._changes += 1
        self._role_changes += progress.current.role_changed
        for step in self._on_role_change if progress.current.role_changed else self._on_change:
            step(host)

    def outstanding(self) -> str:
        """Describe the first liveness condition that does not hold yet, or return an empty string if all hold."""
        for checker in self.checkers:
            if isinstance(checker, LivenessChecker) and (outstanding := checker.outstanding()):
                return outstanding
        return ""

    def end(self) -> None:
        """Run the final checks. Raises `Violation` on failure."""
        self._ends += 1
        for checker in self.checkers:
            checker.end()

    def check_counts(self) -> dict[str, int]:
        """Return the number of times each checker has run, by name."""
        counts = {
            CheckTrigger.STEP: self._world.steps,
            CheckTrigger.PERIODIC: self._periodic_steps,
            CheckTrigger.ROLE_CHANGE: self._role_changes,
            CheckTrigger.STATE_CHANGE: self._changes,
            CheckTrigger.EVENTS: self._event_steps,
            CheckTrigger.COORDINATION_EVENTS: self._coordination_steps,
            CheckTrigger.END: self._ends,
        }
        return {checker.name: counts[checker.trigger] for checker in self.checkers}
