"""Committed entries go to the state machine.

Laws:
- Each once, in order, and none that is not flushed here.
- An error while applying stops this peer for good: an entry never runs twice.
"""

from collections.abc import Callable

from quorate.consensus.raft.core.context import RaftContext
from quorate.consensus.raft.core.log import REGULAR


class Applier:
    def __init__(
        self, core: RaftContext, apply: Callable[[int, int, bytes], None], may_apply: Callable[[], bool]
    ) -> None:
        self._settings = core.settings
        self._monotonic = core.clock.monotonic
        self._state = core.state
        self._log = core.log
        self._counters = core.counters
        self._hit = core.failpoints.hit
        self._apply = apply
        self._can_apply = may_apply
        self.running: int | None = None
        """Index of the entry that is being applied."""
        self._position = (0, 0)
        """Its index and term."""
        self._engine = core.engine
        core.engine.when_applied(self._replicated)

    def apply_committed(self) -> None:
        """For a heartbeat's time at most: others wait for this peer's word."""
        state, settings, reach = self._state, self._settings, self._hit
        index = state.applied_index
        last = min(state.commit_index, index + settings.apply_entries)
        left_bytes = settings.apply_bytes
        until = self._monotonic() + settings.heartbeat_s
        while index < last and left_bytes > 0 and self._can_apply():
            command, index, term = self._log.entry(index + 1)
            left_bytes -= len(command)
            self.running = index
            reach("apply.before")
            self._run(command, index, term)
            reach("apply.after")
            self.running = None
            self._counters.applied += 1
            if index < last and self._monotonic() > until:
                return

    def _run(self, command: bytes, index: int, term: int) -> None:
        """Counted before it runs: an exception stops the peer, it never runs an entry twice (S9). Only regular commands
        run: there are no versions (S11), and the members change with the log (S7).
        """
        self._state.applied_index = index
        if command[:1] == REGULAR:
            self._position = index, term
            self._engine.apply(command)

    def _replicated(self, entry: bytes) -> None:
        self._apply(*self._position, entry)
