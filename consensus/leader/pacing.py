"""Space out bulk operations, each of which blocks the event loop of every peer while it is applied.

Invariant: at most one bulk operation is in the log but not applied, and the next one waits for as long as applying it
took. Peers therefore have about half of their time for heartbeats and other requests.
"""

from quorate.consensus.replica.batch import MAX_BULK_WORK

MAX_PAUSE_S = 1.0
MAX_WAIT_S = 3.0
"""The leader rejects a bulk operation that would wait longer than this, well before the request times out."""


class BulkPacer:
    """Measures how long the leader takes to apply a bulk operation, and derives the limits for the next ones."""

    def __init__(self) -> None:
        self.index = 0
        """The log index of the bulk operation that is not applied yet, or 0."""
        self.next_at = float("-inf")
        """The time at which the next bulk operation may be appended."""
        self.max_queued_work = MAX_BULK_WORK
        self._work = 0
        self._pending_at = 0.0

    def on_appended(self, index: int, work: int, now: float) -> None:
        self.index, self._work, self._pending_at, self.next_at = index, work, now, float("inf")

    def observe(self, applied_index: int, now: float) -> None:
        """Check the pending operation. Call this after every Raft step while `index` is set."""
        if applied_index < self.index:
            self._pending_at = now
            return
        apply_s = now - self._pending_at
        pause_s = min(apply_s, MAX_PAUSE_S)
        self.index, self.next_at = 0, now + pause_s
        work_in_time = self._work * MAX_WAIT_S / (apply_s + pause_s) if apply_s > 0 else MAX_BULK_WORK
        self.max_queued_work = int(min(MAX_BULK_WORK, work_in_time))
