"""Read the archives of ended tasks from the history, and restore them to the replicated state for a retry.

Invariant: a request has at most one part of an archive in flight, so a bulk retry needs little memory.
"""

import sys
from collections.abc import Callable, Sequence
from functools import partial

from quorate.consensus.fsm.history.archive import decode_archive
from quorate.consensus.fsm.queries.workflows import PAGE_BYTES
from quorate.consensus.fsm.records.archives import TaskArchive
from quorate.consensus.fsm.records.kv import TaskCheckpoints
from quorate.consensus.fsm.workflows.journals import read_chunks
from quorate.consensus.protocol.commands import Done, Outcome, Refused, RestoreArchive
from quorate.consensus.replica.replica import Replica
from quorate.scheduling.model.history import ArchivedRecord
from quorate.scheduling.model.journal import Called, Ended, JournalPage
from quorate.scheduling.model.task import Task, TaskId

RESTORE_INTERRUPTED = Refused(
    "no_quorum", "cannot restore the task from the history: no quorum before the timeout; retry the request"
)


def read_archive(replica: Replica, task: Task) -> TaskArchive | None:
    """Return the archive of an ended task, or None if it has none or the archive is no longer retained."""
    if task.archive is None:
        return None
    parts = [replica.find_record_at(end_seq) for end_seq in task.archive.end_seqs]
    if None in parts:
        return None
    return decode_archive(b"".join([part.data for part in parts if part is not None]))


def read_journal(replica: Replica, task: Task, start: int = 0, limit_bytes: int = PAGE_BYTES) -> JournalPage:
    """Return about `limit_bytes` of a workflow's journal, whether or not it has ended. A missing journal is empty."""
    workflows = replica.machine.workflows
    archive = read_archive(replica, task) if workflows.get(task.id) is None else None
    if archive is None or (record := archive.workflow) is None:
        return workflows.read(task.id, start, limit_bytes)
    entries = read_chunks(record, archive.chunks.__getitem__, start, limit_bytes)
    return JournalPage(tuple(entries), record.length, 0, record.seen, start, record.size_bytes)


def read_checkpoints(replica: Replica, task: Task) -> TaskCheckpoints | None:
    """Return the checkpoints of a task, whether or not it has ended."""
    record = replica.machine.kv.checkpoints(task.id)
    archive = read_archive(replica, task) if record is None else None
    return record if archive is None else archive.checkpoints


def restore_archives(
    replica: Replica, tasks: Sequence[Task], deadline: float, then: Callable[[Refused | None], None]
) -> None:
    """Restore the archives of ended tasks that are only in the history. Pass None to `then`, or why that failed.

    The history must be complete.
    """
    remaining = [task for task in tasks if replica.machine.needs_restore(task)]
    if not remaining:
        then(None)
        return
    task = remaining[0]
    archive = task.archive
    assert archive is not None
    number = replica.machine.count_restored_parts(task)
    continue_restore = partial(restore_archives, replica, remaining, deadline, then)

    def on_outcome(outcome: Outcome, _index: int) -> None:
        if isinstance(outcome, Refused):
            then(outcome)
        elif isinstance(outcome, Done) and replica.now() < deadline:
            continue_restore()
        else:
            then(RESTORE_INTERRUPTED)  # A copy changes nothing that a caller can see, so the outcome is definite.

    def restore(part: ArchivedRecord | None) -> None:
        if part is None:
            detail = f"the history of this peer lacks the journal or checkpoints of task {task.id}; try another peer"
            then(Refused("not_retryable", detail))
        else:
            replica.propose(RestoreArchive(task.id, archive, number, part.data), deadline, on_outcome)

    find_part = partial(replica.find_record_at, archive.first_seq + number)
    replica.lookups.search(find_part, deadline, restore, partial(then, RESTORE_INTERRUPTED))


def list_open_calls(replica: Replica, workflow: Task) -> set[TaskId]:
    """Return the children for which the journal of a workflow has no result."""
    events = [entry.event for entry in read_journal(replica, workflow, 0, sys.maxsize).entries]
    succeeded = {event.call for event in events if isinstance(event, Ended) and event.result is not None}
    return {event.call for event in events if isinstance(event, Called) and event.kind == "task"} - succeeded
