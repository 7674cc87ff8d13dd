"""Check that finished tasks leave the replicated state in time, and that a purge is permanent."""

from quorate.consensus.fsm.tasks.tombstones import MIN_TOMBSTONE_MS, TOMBSTONE_MS
from quorate.consensus.protocol.commands import Done
from quorate.consensus.storage.snapshot import snapshot_index
from quorate.consensus.storage.wal import segment_number
from quorate.netsim.checkers.core.checker import Checker, LedgerChecker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.task import TaskId

GRACE_MS = 1_000
"""Housekeeping may spread its work over several log entries."""


class RetentionBounded(Checker):
    """Checks that finished tasks stay within their byte limits.

    Invariants:
    - While the tombstones exceed `Limits.tombstone_bytes`, only young ones and those with dependent tasks remain.
    - The finished tasks that a peer still serves from its history, other than failures, fit in `Limits.history_bytes`.
    """

    name = "retention_bounded"
    trigger = CheckTrigger.PERIODIC

    def step(self, host: SimHost) -> None:
        machine = host.live_peer.machine
        limit = machine.limits.tombstone_bytes
        size = sum([tombstone.payload_bytes for tombstone in machine.tombstones.values()])
        if size <= limit:
            return
        for tombstone in machine.tombstones.values():
            age_ms = machine.elapsed - (tombstone.until_elapsed - TOMBSTONE_MS)
            if age_ms > MIN_TOMBSTONE_MS + GRACE_MS and not machine.dependent_count(tombstone.id):
                raise self.violation(
                    f"peer {host.id} still has the tombstone of task {tombstone.id} after {age_ms} ms, although its "
                    f"tombstones take {size} bytes (limit {limit})"
                )

    def end(self) -> None:
        for host in self.world.live():
            machine = host.live_peer.machine
            limit, floor = machine.limits.history_bytes, machine.history_floor()
            served = [
                row for row in host.history.latest_rows() if floor.retains(row) and row.end_seq <= machine.end_seq
            ]
            rows = [row for row in served if not row.is_failure and row.end_seq <= machine.end_seq]
            size = sum([len(row.args) + len(row.result or b"") for row in rows])
            if size > limit:
                raise self.violation(f"peer {host.id} retains {size} bytes of finished tasks (limit {limit})")


class PermanentPurge(LedgerChecker):
    """Checks that purging a task is permanent and frees its idempotency key.

    Invariants, once a purge has been acknowledged:
    - No later log entry emits an event for the task, and eventually no peer can find it.
    - Every new read reports that the task does not exist.
    - A new submission with the same key creates a new task.
    """

    name = "permanent_purge"

    def read(self, entry: LedgerEntry) -> None:
        purged = self.record.purged
        for event in entry.tasks if purged else ():
            if event.task in purged and entry.at > purged[event.task].entry:
                raise self.bad_entry(f"emits an event for the purged task {event.task}")

    def end(self) -> None:
        purged = self.record.purged
        if not purged:
            return
        for host in self.world.live():
            for task in purged:
                if host.live_peer.find(task) is not None:
                    raise self.violation(f"peer {host.id} still has the purged task {task}")
        self._check_reads()
        for position, request in enumerate(self.record.requests):
            if request.do == "submit" and isinstance(request.outcome, Done):
                purge = purged.get(TaskId(request.outcome.value[0]))
                if purge is not None and position >= purge.requests_before:
                    raise self.violation(
                        f"a submission with key {request.key} returned the purged task {request.outcome.value[0]}"
                    )

    def _check_reads(self) -> None:
        invoked_at: dict[int, int] = {}
        for position, entry in enumerate(self.record.history):
            if entry.f != "get":
                continue
            if entry.type == "invoke":
                invoked_at[entry.process] = position
            elif isinstance(entry.value, tuple):
                task, state, _fence = entry.value
                purge = self.record.purged.get(TaskId(str(task)))
                if purge is not None and state and invoked_at[entry.process] >= purge.history_length:
                    raise self.violation(f"a read returned the purged task {task} in state {state}")


class ErasureCompletes(Checker):
    """Checks that every peer carries out the latest erasure.

    Invariants:
    - A peer that has reported an erasure has no log segment or snapshot from before it.
    - Once all faults have ended, every member has reported it.
    """

    name = "erasure_completes"
    trigger = CheckTrigger.PERIODIC

    def step(self, host: SimHost) -> None:
        peer = host.live_peer
        if peer.machine.erased_disks.get(host.id) != peer.raft.disk_id:
            return
        index, oldest = peer.machine.erasure_index, peer.raft.log.wal.segments[0]
        for name in host.disk.names():
            segment, snapshot = segment_number(name), snapshot_index(name)
            is_old_segment = segment is not None and oldest.last_index < index
            if is_old_segment or (snapshot is not None and snapshot < index):
                raise self.violation(f"peer {host.id} still has {name} after the erasure of log entry {index}")

    def outstanding(self) -> str:
        for host in self.world.live():
            machine, members = host.live_peer.machine, host.live_peer.raft.config.members
            if machine.erasure_index and host.id in members and host.id not in machine.erased_disks:
                return f"peer {host.id} has not reported the erasure of log entry {machine.erasure_index}"
        return ""
