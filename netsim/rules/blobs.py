"""The rules for blobs, which hold large values."""

from collections import Counter
from collections.abc import Iterator

from msgspec import msgpack

from quorate.consensus.fsm.resources import blobs
from quorate.consensus.protocol import commands as c
from quorate.conversion.blobs import BlobId, find_blobs, namespace_of, size_of
from quorate.netsim.rules.model import Model
from quorate.netsim.rules.rule import Contract, Rule, contract
from quorate.scheduling.model.task import Task, all_arguments


class Blobs(Rule):
    """A blob can be used once a majority has it, and exists for as long as a user can read a reference to it."""

    guarantee = "guarantees 1 and 14"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._copies: dict[BlobId, tuple[dict[str, str], dict[str, str]]] = {}
        """For each blob, its holders, and the voters of which a majority has yet to copy it. Each has its disk."""

    @contract(c.AddBlobs)
    def add(self, command: c.AddBlobs) -> Contract:
        store, index, sizes = self.model.store, self.model.machine.blobs, Counter[str]()
        for blob in set(command.blobs) - index.records.keys():
            sizes[namespace_of(blob)] += size_of(blob)
            self._copies[blob] = {}, command.voters
        quotas = {name: each.blob_bytes for name in sizes if (each := store.namespaces.records.get(name))}
        yield {
            "quota.blobs": any(0 < quota < index.size_in(name) + sizes[name] for name, quota in quotas.items()),
            "blobs_full": bool(sizes) and index.size_bytes + sizes.total() > store.bounds.blob_bytes,
        }
        for blob in command.blobs:
            holders, voters = self._copies[blob]
            self._copies[blob] = holders, voters and command.voters
            is_kept = index.records[blob].until_elapsed == self.model.elapsed + blobs.UPLOAD_MS
            self.require(is_kept and index.records[blob].uploads, "blob {} does not wait for its first use", blob)
            self._note_copy(blob, command.peer, command.disk)
        self._note_usage()

    @contract(c.ReportBlobs)
    def report(self, command: c.ReportBlobs) -> Contract:
        yield {}
        for blob in command.held.keys() & self.model.machine.blobs.records.keys():
            self._note_copy(blob, command.peer, command.disk if command.held[blob] else None)

    @contract(c.ForgetPeer)
    def forget(self, command: c.ForgetPeer) -> Contract:
        yield {}
        for blob in () if command.peer in self.model.sessions else self.model.machine.blobs.records:
            self._note_copy(blob, command.peer, None)

    def _note_copy(self, blob: BlobId, peer: str, disk: str | None) -> None:
        holders, voters = self._copies[blob]
        holders = {name: each for name, each in (holders | {peer: disk}).items() if each is not None}
        is_copied = 2 * len(holders.items() & voters.items()) > len(voters)
        self._copies[blob] = holders, {} if is_copied else voters
        record = self.model.machine.blobs.records[blob]
        self.require((record.holders, record.awaited) == self._copies[blob], "blob {} has the wrong copies", blob)

    @contract(c.SetLimits)
    def set_limits(self, _command: c.SetLimits) -> Contract:
        yield {}
        self._note_usage()

    def _note_usage(self) -> None:
        """Below a third of the limit, both pools of the history are within their budgets."""
        self.model.may_evict_blobs |= 3 * self.model.machine.blobs.size_bytes + 2 > self.model.store.bounds.blob_bytes

    @contract(c.StartErasure)
    def hasten_uploads(self, _command: c.StartErasure) -> Contract:
        records, latest = self.model.machine.blobs.records, self.model.elapsed + blobs.ERASURE_UPLOAD_MS
        expected = {blob: min(record.until_elapsed, latest) for blob, record in records.items()}
        yield {}
        actual = {blob: record.until_elapsed for blob, record in records.items()}
        self.require(actual == expected, "an erasure must end the unused uploads soon")

    def _iter_values(self) -> Iterator[bytes]:
        model, machine = self.model, self.model.machine
        for task in machine.tasks.values():
            yield all_arguments(task)
            yield from machine.results_for(task).values()
            yield msgpack.encode([machine.kv.checkpoints(task.id), machine.workflows.read(task.id, 0, 1 << 40).entries])
            yield from [
                signal.value for signal in model.live[task.id].journal.unplaced if not task.is_in_failure_handler
            ]
        for schedule in machine.schedules.records.values():
            yield all_arguments(schedule.spec.task)
        for conflict in machine.reconciliation.conflicts():
            yield conflict.values
        for row in filter(model.is_retained, model.rows.values()):
            yield all_arguments(row) + (row.result or b"") if isinstance(row, Task) else row.data

    def when_settled(self) -> None:
        model, index = self.model, self.model.machine.blobs
        if not (self._copies and self.is_turn(len(model.rows) + 10 * len(model.live))):
            return
        for blob in {blob for value in self._iter_values() for blob in find_blobs(value)}:
            self.require(blob in index.records and not index.records[blob].awaited, "the blob {} is lost", blob)
        for row in [row for row in model.rows.values() if isinstance(row, Task) and model.is_retained(row)]:
            counted = (index.failures if row.is_failure else index.ordinary).references
            is_counted = all(blob in counted for blob in find_blobs(all_arguments(row) + (row.result or b"")))
            self.require(is_counted, "the blobs of task {} do not count against the budget of the history", row.id)
        limit = model.store.bounds.blob_bytes
        for pool, available in ((index.failures, limit), (index.ordinary, limit - index.failures.size_bytes)):
            self.require(len(pool.rows) < 2 or 2 * pool.size_bytes <= available, "the history keeps too many blobs")
