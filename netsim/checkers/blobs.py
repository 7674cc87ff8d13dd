"""Check that large values are durable while anything refers to them, and are deleted afterwards."""

from collections import Counter

from msgspec import field

from quorate.consensus.protocol.events import TaskEvent
from quorate.consensus.protocol.members import RaftConfig, majority_of
from quorate.conversion.blobs import BlobId, find_blobs
from quorate.netsim.checkers.core.checker import Checker, TaskEventChecker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.checkers.membership import DiskTracker
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import VALUE_LOST
from quorate.scheduling.model.task import Task, TaskId


def _blobs_of(task: Task) -> list[BlobId]:
    return find_blobs(task.args + (task.result or b""))


class BlobsDurable(Checker):
    """Checks the flushed files of the voters whenever the cluster applies a log entry.

    A blob is in use if the state machine counts a reference to it, or if the events show it in a task that was not
    purged. A voter whose disk was lost cannot vote, so it does not count as lacking a blob. Nor does one that had
    flushed the blob before its disk was reverted, until it votes under a new disk ID. A copy that a fault has
    damaged was flushed too, and `BlobsSettle` requires its repair.

    Invariants:
    - A majority of the voters has each blob in use. After a membership change, every majority includes one that has it.
    - A new voter has each blob that was already in use at the previous membership change.
    - No attempt fails because a value was lost or could not be stored.
    """

    trigger = CheckTrigger.STATE_CHANGE

    _task_blobs: dict[TaskId, list[BlobId]] = {}
    _disks: DiskTracker = field(default_factory=DiskTracker)
    _applied: int = 0
    _config: RaftConfig | None = None
    _older: set[BlobId] = set()
    """The blobs that have been in use ever since the last membership change."""

    def step(self, host: SimHost) -> None:
        if not self.world.conditions.large_share:
            return
        self._disks.observe(host)
        for index, event in self.event_log.tasks:
            task = event.record
            self._task_blobs[task.id] = _blobs_of(task)
            if task.error is not None and task.error.type in (VALUE_LOST, "ValueNotStored"):
                raise self.violation(f"log entry {index} fails an attempt of task {task.id}: {task.error.text}")
        peer = host.live_peer
        if peer.machine.index > self._applied:
            self._applied = peer.machine.index
            kept = [blobs for task, blobs in self._task_blobs.items() if task not in self.record.purge_requested]
            self._check_copies(set(peer.machine.blobs.references).union(*kept), peer.raft.contacts.committed)

    def _check_copies(self, used: set[BlobId], config: RaftConfig) -> None:
        before = self._config or config
        config = self._config = max(before, config, key=lambda each: each.index)
        self._older &= used
        lacking: Counter[BlobId] = Counter()
        for voter, disk in config.voters.items():
            host = self.world.hosts[voter]
            missing = used - host.blobs.flushed.keys() if self._disks.has(host, disk) else set()
            missing -= host.blobs.rotted
            if voter in self.world.rollbacks and self.world.rollbacks[voter].disk == disk:
                missing -= host.blobs.reverted
            lacking.update(sorted(missing))
            if before.voters.get(voter) != disk and (older := missing & self._older):
                raise self.violation(f"peer {voter} became a voter before it had flushed the blob {min(older)}")
        if config is not before:
            self._older = used
        majority = majority_of(config.voters)
        for blob, count in lacking.most_common(1):
            if count > (majority - 1 if config.index else len(config.voters) - majority):
                raise self.violation(
                    f"the blob {blob} is in use at log entry {self._applied}, but {count} of the voters "
                    f"({', '.join(config.voters)}) have not flushed it"
                )


class BlobsSettle(TaskEventChecker):
    """Checks the files of a cluster that has recovered.

    Invariants:
    - Every voter has each registered blob, and no peer has any other. An upload that was never acknowledged may be
      lost with its only disk.
    - Every copy is intact, even if nothing has read it, and no damaged copy remains.
    - A blob that only purged tasks used is no longer registered, unless it was uploaded again.
    """

    _task_blobs: dict[TaskId, list[BlobId]] = {}

    def on_task_event(self, event: TaskEvent) -> None:
        if self.world.conditions.large_share:
            self._task_blobs[event.task] = _blobs_of(event.record)

    def outstanding(self) -> str:
        kept = {blob for task, blobs in self._task_blobs.items() if task not in self.record.purged for blob in blobs}
        released = {blob for task in self.record.purged for blob in self._task_blobs.get(task, ())} - kept
        for host in self.world.live_replicas():
            machine = host.live_peer.machine
            files = host.blobs.flushed.keys()
            records = machine.blobs.records
            if unregistered := files - records.keys():
                return f"peer {host.id} still has the file of the unregistered blob {min(unregistered)}"
            stored = {blob for blob, record in records.items() if record.holders or not record.awaited}
            if host.live_peer.raft.is_voter(host.id) and (missing := stored - files):
                return f"the voter {host.id} has not copied the blob {min(missing)}"
            if damaged := (host.blobs.rotted & files) | host.blobs.damaged.keys():
                return f"peer {host.id} still has a damaged copy of the blob {min(damaged)}"
            for blob in sorted(released & records.keys()):
                if not records[blob].until_elapsed:
                    return f"peer {host.id} keeps the blob {blob}, although all of its tasks were purged"
        return ""
