"""The rows of the history, and the rule that decides which of them have expired.

Invariant: rows of both kinds are numbered in one sequence (`end_seq`) and never change. Whatever copies, checks or
deletes a range of the history therefore treats them alike.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from quorate.scheduling.model.task import Task
from quorate.scheduling.model.types import Count, Instant, TaskId


class ArchivedRecord(msgspec.Struct, frozen=True, gc=False, forbid_unknown_fields=True):
    """A row of the history that is not a task, such as an idempotency key or a part of a closed journal."""

    end_seq: Count
    ended_age: Instant
    namespace: str
    is_failure: bool
    """Whether the record has the retention of failures."""
    task: TaskId
    """The task with which the record is purged, or "" if there is none."""
    name: str
    """The name by which the record is found. The parts of a task's archive have none, and are found by number."""
    data: bytes


HistoryRow = Task | ArchivedRecord
ShareId = tuple[bool, str]
"""Identifies the rows that expire in one order: whether they are failures, and their namespace."""


class HistoryPage(NamedTuple):
    """All rows whose `end_seq` is above `after_end` and at most `upto_end`, in order, except the deleted ones.

    A page can be empty although later rows exist, so only `upto_end` says how far a reader has got.
    """

    rows: Sequence[HistoryRow]
    after_end: int
    upto_end: int


_decode_task = msgspec.msgpack.Decoder(Task).decode
_decode_record = msgspec.msgpack.Decoder(ArchivedRecord).decode
_MSGPACK_FIXMAP = 0x80


def decode_row(data: bytes) -> HistoryRow:
    """Decode a row, or raise `msgspec.DecodeError`. A task is encoded as an array, and a record as a small map."""
    is_map = bool(data) and data[0] & 0xF0 == _MSGPACK_FIXMAP
    return _decode_record(data) if is_map else _decode_task(data)


class RetentionFloor(NamedTuple):
    """The limits at or below which rows have expired. They come from the replicated state, so all peers agree."""

    history_age: int
    """The `ended_age` up to which ordinary rows have expired."""
    failure_age: int
    """The same for failures."""
    end_seqs: Mapping[ShareId, int] = {}
    """The `end_seq` up to which a lack of capacity has expired the rows of a share."""

    def age_of(self, is_failure: bool) -> int:
        return self.failure_age if is_failure else self.history_age

    def retains(self, row: HistoryRow) -> bool:
        is_recent = row.ended_age > self.age_of(row.is_failure)
        return is_recent and row.end_seq > self.end_seqs.get((row.is_failure, row.namespace), 0)
