"""Check that finished tasks are kept for their retention and within their limits, and that a purge is permanent."""

from collections import Counter
from typing import NamedTuple

import msgspec

from quorate.consensus.fsm.history.retention import footprints_of
from quorate.consensus.fsm.history.tombstones import MIN_TOMBSTONE_MS, TOMBSTONE_MS
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Done, Limits, PurgeTasks, SetLimits
from quorate.consensus.protocol.commands.cluster import RetentionLimits
from quorate.consensus.replica.archives import read_journal
from quorate.consensus.storage.snapshot import snapshot_index
from quorate.consensus.storage.wal import segment_number
from quorate.netsim.checkers.core.checker import Checker, LedgerChecker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workflows import WHOLE_JOURNAL_BYTES, is_same_journal
from quorate.scheduling.model.history import ShareId
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskId

GRACE_MS = 1_000
"""Housekeeping may spread its work over several log entries."""
SEARCH_INTERVAL_S = 2.0
"""The time between two searches of a peer for all finished tasks."""


class RetentionBounded(Checker):
    """Checks that finished tasks stay within their byte limits.

    Invariants:
    - While the tombstones exceed `Limits.tombstone_bytes`, only young ones remain, and those that a dependent or a
      staged task needs.
    - The finished tasks that a peer still serves from its history, other than failures, fit in `Limits.history_bytes`.
    """

    trigger = CheckTrigger.PERIODIC

    def step(self, host: SimHost) -> None:
        machine = host.live_peer.machine
        limit = machine.limits.tombstone_bytes
        size = sum([tombstone.payload_bytes for tombstone in machine.tombstones.values()])
        if size <= limit:
            return
        staged = machine._store.staging.index
        for tombstone in machine.tombstones.values():
            if tombstone.id in staged.needed or staged.has_key(tombstone.namespace, tombstone.key):
                continue
            age_ms = machine.elapsed - (tombstone.until_elapsed - TOMBSTONE_MS)
            if age_ms > MIN_TOMBSTONE_MS + GRACE_MS and not machine.dependent_count(tombstone.id):
                raise self.violation(
                    f"peer {host.id} still has the tombstone of task {tombstone.id} after {age_ms} ms, although its "
                    f"tombstones take {size} bytes (limit {limit})"
                )

    def end(self) -> None:
        for host in self.world.live():
            machine = host.live_peer.machine
            limit = machine.limits.history_bytes
            floor = machine.history_floor()
            served = filter(floor.retains, host.history.latest_rows())
            rows = [row for row in served if not row.is_failure and row.end_seq <= machine.end_seq]
            size = sum([len(row.args) + len(row.result or b"") for row in rows])
            if size > limit:
                raise self.violation(f"peer {host.id} retains {size} bytes of finished tasks (limit {limit})")


class RetentionChanges(Checker):
    """Checks each change of the limits against the cluster files of the voters.

    Invariant: once a task has ended, no retention limit is lowered below the value in the file of a voter.
    """

    trigger = CheckTrigger.STATE_CHANGE
    _applied: int = 0
    _limits: Limits | None = None

    def step(self, host: SimHost) -> None:
        machine = host.live_peer.machine
        if machine.index <= self._applied:
            return
        if self._limits is not None and self._limits != machine.limits and machine.end_seq:
            self._check_lowered(host.live_peer, self._limits)
        self._applied = machine.index
        self._limits = machine.limits

    def _check_lowered(self, peer: Peer, before: Limits) -> None:
        for name in RetentionLimits.__struct_fields__:
            value = getattr(peer.machine.limits, name)
            for voter in peer.raft.voters:
                wanted = getattr(self.world.settings_of(voter).limits, name)
                if value < min(wanted, getattr(before, name)):
                    raise self.violation(f"{name} was lowered to {value}, although voter {voter} has {wanted}")


class EndedTask(NamedTuple):
    """A task as the log entry with the index `at` has ended it, at the cluster's `age`."""

    at: int
    age: int
    share: ShareId
    key: str

    def has_expired(self, limits: Limits, age: int) -> bool:
        return age - self.age >= (limits.failure_ms if self.share[0] else limits.history_ms)


class RetentionKept(LedgerChecker):
    """Checks guarantee 14 against the committed events, without the product's accounting of the history.

    Invariants, on each peer with a complete history, for each finished task that was neither retried nor purged:
    - Within its retention, the peer finds it by its ID and its idempotency key, and has the journal of a failed
      workflow. Otherwise, it has reported the missing tasks as lost, or as early expiries of their namespace.
    - A namespace loses tasks only after it has put more than an equal share into their pool. Failures have their own
      pool, so successes never expire them.
    """

    trigger = CheckTrigger.PERIODIC
    _ended: dict[TaskId, EndedTask] = {}
    _added_tasks: Counter[ShareId] = msgspec.field(default_factory=Counter)
    _added_bytes: Counter[ShareId] = msgspec.field(default_factory=Counter)
    _next_search_at: dict[str, float] = {}
    _limits: Limits = msgspec.field(default_factory=Limits)

    def read(self, entry: LedgerEntry) -> None:
        for event in entry.tasks:
            if event.state not in TERMINAL_STATES:
                self._ended.pop(event.task, None)
            elif event.kind == event.state:
                share = event.state is State.FAILED or event.record.is_failure, event.namespace
                self._ended[event.task] = EndedTask(entry.at, entry.age, share, event.record.key)
                self._added_tasks[share] += 1
                self._added_bytes[share] += sum([rows.size_bytes for rows in footprints_of(event.record)])
        for command in entry.commands:
            for purged in command.tasks if isinstance(command, PurgeTasks) else ():
                self._ended.pop(purged.id, None)
            if isinstance(command, SetLimits):  # A longer retention does not apply to what has already expired.
                self._ended = {
                    task: ended for task, ended in self._ended.items() if not ended.has_expired(self._limits, entry.age)
                }
                self._limits = command.limits

    def step(self, host: SimHost) -> None:
        if not host.is_temporary and self.world.now >= self._next_search_at.get(host.id, 0.0):
            self._next_search_at[host.id] = self.world.now + SEARCH_INTERVAL_S
            self._search(host.live_peer)

    def end(self) -> None:
        for host in self.world.live():
            self._search(host.live_peer)

    def _search(self, peer: Peer) -> None:
        machine = peer.machine
        missing = dict[ShareId, list[TaskId]]()
        if not peer.replica.history_complete or peer.status().quarantined:
            return
        if machine.index < peer.ports.history.readable_index():
            return  # The peer is replaying its log, and its history lacks the rows that later entries have expired.
        age = peer.replica.cluster_time.age()
        for task, ended in self._ended.items():
            if ended.at > machine.index or ended.has_expired(machine.limits, age):
                continue
            if (found := peer.find(task)) is None:
                missing.setdefault(ended.share, []).append(task)
            elif task not in machine.tombstones:
                self._check_parts(peer, found, ended.key)
        if sum(map(len, missing.values())) <= peer.replica.backfill.lost_rows:
            return  # The peer has reported the damage. `HistoriesEqual` rejects it in every random scenario.
        for share, tasks in missing.items():
            self._check_loss(peer, share, tasks)

    def _check_parts(self, peer: Peer, task: Task, key: str) -> None:
        if key and peer.ports.history.find_key(task.namespace, key) is None:
            raise self.violation(f"peer {peer.id} has task {task.id}, but has forgotten its idempotency key {key}")
        if task.state is not State.FAILED or not (journals := self.world.workflows.journals.get(task.id)):
            return
        expected = journals[max(journals)]
        found = [entry.event for entry in read_journal(peer.replica, task, 0, WHOLE_JOURNAL_BYTES).entries]
        if not is_same_journal(expected, found):
            raise self.violation(
                f"peer {peer.id} has the failed workflow {task.id}, but not the journal that its retry needs "
                f"({len(found)} entries instead of {len(expected)})"
            )

    def _check_loss(self, peer: Peer, share: ShareId, tasks: list[TaskId]) -> None:
        (is_failure, namespace) = share
        limits = peer.machine.limits
        kind = "failures" if is_failure else "finished tasks"
        loss = f"peer {peer.id} has lost {len(tasks)} {kind} of namespace {namespace}, including {tasks[0]}"
        report = peer.machine.history_shares.get(share)
        namespaces = sum([pool == is_failure for pool, _ in self._added_tasks])
        has_many_bytes = namespaces * self._added_bytes[share] > (
            limits.failure_bytes if is_failure else limits.history_bytes
        )
        has_many_tasks = not is_failure and namespaces * self._added_tasks[share] > limits.history_rows
        has_many_blobs = report is not None and report.expired_early_limit == "blob_bytes"
        if not (has_many_bytes or has_many_tasks or has_many_blobs):
            raise self.violation(f"{loss}, although the namespace has stayed within its fair share")
        if (reported := 0 if report is None else report.expired_early) < len(tasks):
            raise self.violation(f"{loss}, but has reported only {reported} as expired early")


class PermanentPurge(LedgerChecker):
    """Checks that purging a task is permanent and frees its idempotency key.

    Invariants, once a purge has been acknowledged:
    - No later log entry emits an event for the task, and eventually no peer can find it.
    - Every new read reports that the task does not exist.
    - A new submission with the same key creates a new task.
    """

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
    - No peer reports it while the handler of a task that was purged before it has yet to stop.
    - Once all faults have ended, every member has reported it.
    """

    trigger = CheckTrigger.PERIODIC

    def step(self, host: SimHost) -> None:
        peer = host.live_peer
        if peer.machine.erased_disks.get(host.id) != peer.raft.disk_id:
            return
        index = peer.machine.erasure_index
        oldest = peer.raft.log.wal.segments[0]
        for task in peer.machine.stopping:
            if (purge := self.record.purged.get(task)) is not None and purge.entry < index:
                raise self.violation(f"peer {host.id} has reported an erasure before the purged task {task} stopped")
        for name in host.disk.names():
            segment = segment_number(name)
            snapshot = snapshot_index(name)
            is_old_segment = segment is not None and oldest.last_index < index
            if is_old_segment or (snapshot is not None and snapshot < index):
                raise self.violation(f"peer {host.id} still has {name} after the erasure of log entry {index}")

    def outstanding(self) -> str:
        for host in self.world.live_replicas():
            machine = host.live_peer.machine
            members = host.live_peer.raft.config.members
            if machine.erasure_index and host.id in members and host.id not in machine.erased_disks:
                return f"peer {host.id} has not reported the erasure of log entry {machine.erasure_index}"
        return ""
