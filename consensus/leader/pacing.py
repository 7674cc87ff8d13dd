"""Decide when the leader appends bulk operations and task completions.

`CommitDelay` lets completions wait for the next request. `BulkPacer` spaces out bulk operations, each of which blocks
the event loop of every peer while it is applied.

Invariant: at most one bulk operation is in the log but not applied, and the next one waits for as long as applying it
took. Peers therefore have about half of their time for heartbeats and other requests.
"""

from math import inf

from quorate.consensus.replica.batch import MAX_BULK_WORK

MAX_PAUSE_S = 1.0
MAX_WAIT_S = 3.0
"""The leader rejects a bulk operation that would wait longer than this, well before the request times out."""
COMMIT_DELAY_S = 0.01
"""The longest time for which completions wait for a request."""
MAX_DELAYED_WORK = 32
"""A batch with more claims, completions and workflow steps than this shares the cost of its entry well enough."""
DELAY_BACKOFF_S = 0.2
"""How long no entry is delayed after too many delays have ended without a request."""
DELAYS_PER_MISS = 4
"""After this many delays that a request has ended, one delay may expire without causing a backoff."""


class BulkPacer:
    """Measures how long the leader takes to apply a bulk operation, and derives the limits for the next ones."""

    def __init__(self) -> None:
        self.index = 0
        """The log index of the bulk operation that is not applied yet, or 0."""
        self.next_at = -inf
        """The time at which the next bulk operation may be appended."""
        self.max_queued_work = MAX_BULK_WORK
        self._work = 0
        self._pending_at = 0.0

    def on_appended(self, index: int, work: int, now: float) -> None:
        self.index = index
        self._work = work
        self._pending_at = now
        self.next_at = inf

    def observe(self, applied_index: int, now: float) -> None:
        """Check the pending operation. Call this after every Raft step while `index` is set."""
        if applied_index < self.index:
            self._pending_at = now
            return
        apply_s = now - self._pending_at
        pause_s = min(apply_s, MAX_PAUSE_S)
        self.index = 0
        self.next_at = now + pause_s
        work_in_time = self._work * MAX_WAIT_S / (apply_s + pause_s) if apply_s > 0 else MAX_BULK_WORK
        self.max_queued_work = int(min(MAX_BULK_WORK, work_in_time))


class CommitDelay:
    """Lets task completions and workflow steps wait briefly for the next client request, and share its log entry.

    A client that submits in a loop would otherwise need two entries per task, and each submission would wait for the
    flush of the previous completion. Like PostgreSQL's `commit_siblings`, the delay applies only under concurrent load:
    after a request has arrived while a completion was uncommitted. A client that awaits each result never causes that.
    """

    def __init__(self) -> None:
        self.until = inf
        """The end of the current delay."""
        self._expects_request = False
        self._resume_at = -inf
        self._hits = 0
        """The number of delays that a request has ended since the last one that expired."""
        self._completions_index = 0
        """The last log entry that contained only operations from the reserved queue."""

    def on_request(self, commit_index: int) -> None:
        """Record that a client request is waiting for the next entry."""
        self._expects_request |= commit_index < self._completions_index

    def should_wait(self, ops: int, reserved_ops: int, reserved_work: int, now: float) -> bool:
        """Return whether to delay an entry with `ops` operations, of which `reserved_ops` are in the reserved queue."""
        if not self._expects_request or now < self._resume_at:
            return False
        if ops > reserved_ops or reserved_work > MAX_DELAYED_WORK:
            return False
        self.until = min(self.until, now + COMMIT_DELAY_S)
        if now < self.until:
            return True
        # A client in a loop is occasionally late, but a client that pauses between requests must not slow others down.
        if self._hits < DELAYS_PER_MISS:
            self._resume_at = now + DELAY_BACKOFF_S
        self._expects_request = False
        self._hits = 0
        return False

    def on_appended(self, index: int, ops: int, reserved_ops: int) -> None:
        self._hits += ops > reserved_ops and self.until < inf
        self.until = inf
        if ops == reserved_ops > 0:
            self._completions_index = index
        elif reserved_ops:
            self._expects_request = True
