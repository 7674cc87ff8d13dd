"""Pass committed entries to the state machine.

Invariants:

- Each entry is applied once, in order, and only after it is flushed locally.
- No entry is skipped. Applying halts before an entry that cannot be decoded.
- Any other exception during `apply` stops the peer permanently, so an entry never runs twice.
"""

from collections.abc import Callable

from quorate.consensus.protocol.codec import UndecodableError
from quorate.consensus.raft.core.context import RaftComponent, RaftCore
from quorate.consensus.raft.core.log import REGULAR, check_entry_type

Apply = Callable[[int, int, bytes], None]
"""Receives the index, term and data of a committed entry."""


class Applier(RaftComponent):
    def __init__(self, core: RaftCore, apply: Apply, can_apply: Callable[[], bool]) -> None:
        super().__init__(core)
        self._apply = apply
        self._can_apply = can_apply
        self.running: int | None = None
        """The index of the entry being applied. It stays set if `apply` raises."""
        self._position = (0, 0)
        """The index and term of the entry being applied."""
        self._postponed = 0
        self.is_halted = False
        self.on_halted: Callable[[int, str], object] = lambda _index, _reason: None
        """Called with the index of the committed entry that cannot be decoded, and the reason."""
        core.engine.when_applied(self._replicated)

    def apply_committed(self) -> None:
        """Apply committed entries for at most one heartbeat interval, so that the peer stays responsive."""
        state = self._state
        settings = self._settings
        hit = self._failpoints.hit
        index = state.applied_index
        last = min(state.commit_index, index + settings.apply_entries)
        left_bytes = settings.apply_bytes
        until = self._clock.monotonic() + settings.heartbeat_s
        while index < last and left_bytes > 0 and not self.is_halted and self._can_apply():
            command, index, term = self._log.entry(index + 1)
            if len(command) > settings.apply_bytes and self._postponed != index:
                # A large entry blocks the event loop, so it waits one step for pending messages to be sent. The
                # followers then learn the commit index and apply the entry at the same time as the leader.
                self._postponed = index
                return
            left_bytes -= len(command)
            self.running = index
            hit("apply.before")
            try:
                self._run(command, index, term)
            except UndecodableError as error:
                state.applied_index = index - 1
                self.is_halted = True
                self.on_halted(index, str(error))
            hit("apply.after")
            self.running = None
            if index < last and self._clock.monotonic() > until:
                return

    def _run(self, command: bytes, index: int, term: int) -> None:
        """Apply one log entry, advancing the applied index first so that the entry cannot run twice.

        Only regular commands reach the state machine. PySyncObj's code version entries are not used, and membership
        changes already take effect when they are appended. See defects S7, S9 and S11 in `consensus/DESIGN.md`.
        """
        self._state.applied_index = index
        if command[:1] == REGULAR:
            self._position = index, term
            self._engine.apply(command)
        else:
            check_entry_type(command)

    def _replicated(self, entry: bytes) -> None:
        self._apply(*self._position, entry)
