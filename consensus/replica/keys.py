"""Look up the idempotency keys of commands and the outcomes of updates, in the replicated state and in the history.

Invariant: a lookup that finds nothing proves that only if the history is complete, and only up to the applied index.
A command carries that index, and the state machine checks the records that were added later.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice

from quorate.consensus.fsm.codec import read_command
from quorate.consensus.fsm.history.retention import footprint_of
from quorate.consensus.fsm.idempotency import repeat_result
from quorate.consensus.fsm.records.keys import (
    KeyUse,
    name_command,
    name_recipient,
    name_submission,
    name_update,
    read_key,
    read_key_use,
)
from quorate.consensus.fsm.records.updates import UpdateRecord, read_update
from quorate.consensus.fsm.workflows.updates import is_repeated
from quorate.consensus.protocol.commands import Applied, Done, IdempotentCommand, PurgeRecords, Rejection, SendSignal
from quorate.consensus.protocol.commands.tasks import MAX_PURGE
from quorate.consensus.replica.replica import Replica
from quorate.scheduling.model.footprint import Footprint
from quorate.scheduling.model.task import NewTask, Task, TaskId

KeyedCommand = IdempotentCommand | SendSignal
"""A command with an idempotency key. A signal has one of its own if it is an update."""


def find_outcome(replica: Replica, command: KeyedCommand) -> Applied | None:
    """Return the answer to a command whose key is in use, or None if the command must be proposed."""
    request = read_command(command.command) if isinstance(command, IdempotentCommand) else command
    if request is None:
        return None  # The proposer rejects it as malformed.
    try:
        if isinstance(command, IdempotentCommand):
            known = read_key(replica.find_record(name_command(command.key)))
            if known is not None:
                return repeat_result(known, request)
        if isinstance(request, SendSignal) and request.update_key:
            update = find_update(replica, request.task, request.update_key)
            if is_repeated(update, request.name, request.value):
                return Done()
    except Rejection as rejection:
        return rejection.outcome
    return None


def has_applied(replica: Replica, key: str) -> bool:
    """Return whether the result of an `IdempotentCommand` with this key is retained."""
    return replica.find_record(name_command(key)) is not None


def find_recipient(replica: Replica, key: str) -> TaskId | None:
    """Return the task that `IdempotentCommand.recipient` has recorded under a key."""
    known = read_key_use(replica.find_record(name_recipient(key)))
    return None if known is None else known.id


def find_update(replica: Replica, task: TaskId, key: str) -> UpdateRecord | None:
    """Return a pending or settled update, by the workflow that received it first or had it last."""
    pending = replica.machine.workflows.find_pending_update(task, key)
    return pending or read_update(replica.find_record(name_update(task, key)))


def find_key_use(replica: Replica, namespace: str, key: str) -> KeyUse | None:
    """Return the task that an update with start or a deduplicated submission with this key has reached."""
    pending = replica.machine.workflows.find_pending_start(namespace, key)
    return pending or read_key_use(replica.find_record(name_submission(namespace, key)))


def find_key_uses(replica: Replica, tasks: Sequence[NewTask]) -> dict[TaskId, KeyUse]:
    """Call `find_key_use` for each task that has a key, with one query for all of them."""
    names = {task.id: name_submission(task.namespace, task.key) for task in tasks if task.key}
    if not names:
        return {}
    records = replica.find_records(list(names.values()))
    find_pending = replica.machine.workflows.find_pending_start
    found: dict[TaskId, KeyUse] = {}
    for task in tasks:
        if task.key and (use := find_pending(task.namespace, task.key) or read_key_use(records.get(names[task.id]))):
            found[task.id] = use
    return found


def build_record_purges(replica: Replica, tasks: Iterable[Task]) -> Iterator[PurgeRecords]:
    """Yield the commands that delete the updates of ended tasks. The history is read as the commands are taken."""
    # A task that has received an update has a journal, and thus an archive.
    records = (record for task in tasks if task.archive is not None for record in _list_records(replica, task.id))
    while batch := tuple(islice(records, MAX_PURGE)):
        yield PurgeRecords(batch)


def _list_records(replica: Replica, task: TaskId) -> Iterator[tuple[TaskId, Footprint]]:
    after_end = 0
    while page := replica.ports.history.records_of(task, after_end, MAX_PURGE):
        yield from [(task, footprint_of(record)) for record in page]
        after_end = page[-1].end_seq
