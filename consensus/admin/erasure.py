"""Remove deleted data from the files of this peer.

A purge deletes a task from the replicated state and the history, but older log segments, snapshots and the unused parts
of files still contain its values. `StartErasure` asks every peer to get rid of those.

Invariants:

- A peer sends `ReportErasure` only when none of its files has data that was deleted before the request.
- The request and the reports are replicated. A peer that was offline or has restarted therefore simply starts again.
- Peers take turns, because a peer that rewrites a large history stops applying entries in the meantime.
"""

from collections.abc import Callable
from itertools import filterfalse
from math import inf

from quorate.consensus.fsm.resources.blobs import ERASURE_UPLOAD_MS
from quorate.consensus.protocol.commands import Outcome, ReportErasure
from quorate.consensus.protocol.members import is_temporary
from quorate.consensus.replica.replica import Replica
from quorate.conversion.blobs import BlobId

POLL_S = 0.1
TURN_WAIT_S = 300.0
"""How long a peer waits for each connected peer before it, so that one which is stuck cannot stop the others."""
REPORT_TIMEOUT_S = 10.0


class Eraser:
    """Carries out the latest erasure in stages. Each stage is polled until it returns True."""

    def __init__(self, replica: Replica) -> None:
        self.erase_other_files: Callable[[Callable[[], None]], object] = lambda on_done: on_done()
        """Erases the files that are kept outside this layer, and then calls its argument. The driver sets it."""
        self._replica = replica
        self._raft = replica.raft
        self._job = (0, "")
        """The log index of the erasure to which the stages belong, and this peer's disk ID at its start."""
        self._stages: list[Callable[[], bool]] = []
        self._is_waiting = False
        """Whether a stage has started work that will end with a callback."""
        self._poll_at = inf
        self._queued_at = inf
        """When this peer began to wait for its turn. The wait for handlers, which all peers share, does not count."""
        self._old_blobs: set[BlobId] | None = None
        """The blobs that this peer had when it first listed them, and that it may still have to delete."""

    def step(self, now: float) -> None:
        machine = self._replica.machine
        disk = self._raft.disk_id
        is_done = not machine.erasure_index or machine.erased_disks.get(self._replica.settings.me) == disk
        if is_done or self._replica.retirement or self._raft.removed:
            self._poll_at = inf
            return
        if self._job != (machine.erasure_index, disk) and not self._is_waiting:
            self._job = (machine.erasure_index, disk)
            self._old_blobs = None
            self._queued_at = inf
            self._stages = [
                self._await_handlers,
                self._await_turn,
                self._erase_log,
                self._await_flush,
                self._await_blobs,
                self._erase_files,
            ]
            self._poll_at = now
        if now < self._poll_at < inf:
            return
        self._poll_at = now + POLL_S
        # The state must be right and complete, because it decides what is deleted and replaces the log.
        while not self._is_waiting and self._replica.is_current() and not self._replica.divergence.is_unconfirmed():
            if not self._stages:
                self._report()
            if not self._stages or not self._stages[0]():
                return
            del self._stages[0]

    def wake_at(self) -> float:
        return self._poll_at

    def _await_handlers(self) -> bool:
        """Wait for the handlers of purged tasks on all peers, which can write values and logs until they stop."""
        return all(self._replica.find(task) is not None for task in self._replica.machine.stopping)

    def _await_turn(self) -> bool:
        machine = self._replica.machine
        me = self._replica.settings.me
        if is_temporary(me):
            return True  # It has no history to rewrite.
        connected = filterfalse(is_temporary, self._raft.connected_peers())
        earlier = [peer for peer in connected if peer < me and peer in machine.sessions]
        unfinished = [peer for peer in earlier if peer not in machine.erased_disks]
        now = self._replica.now()
        self._queued_at = min(self._queued_at, now)
        return now >= self._queued_at + TURN_WAIT_S * len(unfinished)

    def _erase_log(self) -> bool:
        index = self._job[0]
        return self._raft.snapshot_receiver.discard_before(index) and self._raft.compaction.erase(index)

    def _await_flush(self) -> bool:
        """Wait until all deletions are durable."""
        self._is_waiting = True
        self._raft.write_durably([], self._resume)
        return True

    def _await_blobs(self) -> bool:
        """Wait until `BlobStore` has deleted the files of the blobs that were no longer in use."""
        if self._old_blobs is not None and not self._old_blobs:
            return True
        files = self._replica.ports.blobs.files
        self._is_waiting = True
        self._replica.ports.blobs.run(lambda: {*files.names(), *files.list_damaged()}, self._on_blobs_listed)
        return False

    def _on_blobs_listed(self, present: set[BlobId] | OSError) -> None:
        if not isinstance(present, OSError):
            old = present if self._old_blobs is None else self._old_blobs & present
            self._old_blobs = set(filterfalse(self._is_in_use, old)).difference(self._replica.blobs.offline_blobs())
        self._resume()

    def _is_in_use(self, blob: BlobId) -> bool:
        """Return whether the state refers to a blob, or it was uploaded after the start of the erasure."""
        machine = self._replica.machine
        record = machine.blobs.records.get(blob)
        is_new_upload = record is not None and record.until_elapsed > machine.elapsed + ERASURE_UPLOAD_MS
        return is_new_upload or blob in machine.blobs.references

    def _erase_files(self) -> bool:
        if self._replica.ports.history.readable_index() < self._job[0]:
            return False
        self._is_waiting = True
        self.erase_other_files(self._resume)
        return True

    def _report(self) -> None:
        def on_outcome(_outcome: Outcome, _index: int) -> None:
            self._resume()  # The report is repeated unless the state now has it.

        replica = self._replica
        (index, disk) = self._job
        command = ReportErasure(replica.settings.me, disk, index, tuple(sorted(self._raft.config.members)))
        self._is_waiting = True
        replica.propose(command, replica.now() + REPORT_TIMEOUT_S, on_outcome)

    def _resume(self) -> None:
        self._is_waiting = False
