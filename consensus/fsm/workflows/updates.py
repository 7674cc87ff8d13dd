"""The storage of updates and their replies.

Invariants:
- An update is pending exactly while an unfinished workflow can answer it. It is then settled once, and for good.
- Only pending updates are in the `updates` table. A settled one is an archived record of the run that had it last, so
  it outlives restarts and the journal, and is purged with that run.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.history import archive
from quorate.consensus.fsm.records.keys import KeyRecord, KeyUse, hash_bytes, name_submission, name_update
from quorate.consensus.fsm.records.updates import UpdateRecord, read_update
from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.workflows.journals import read
from quorate.consensus.protocol.commands import Rejection
from quorate.consensus.protocol.levels import pack
from quorate.conversion.blobs import find_blobs
from quorate.scheduling.model.journal import Signalled, UpdateState
from quorate.scheduling.model.task import Task, TaskId


def find_pending(store: Store, task: TaskId, key: str) -> UpdateRecord | None:
    """Return the unanswered update with an idempotency key that a workflow has received or has now."""
    numbers = store.workflows.update_index.by_key.get((task, key))
    return store.workflows.updates.records[numbers[0]] if numbers else None


def find_pending_start(store: Store, namespace: str, key: str) -> KeyUse | None:
    """Look up a pending update with start (one that may start its workflow) by its idempotency key, or return None.

    The result has the workflow that first received the update, even if a next run has it now, and the request's digest.
    """
    numbers = store.workflows.update_index.by_submission.get((namespace, key))
    if not numbers:
        return None
    update = store.workflows.updates.records[numbers[0]]
    return KeyUse(update.first_run, update.submission_digest or b"")


def find_at(store: Store, record: WorkflowRecord, position: int) -> UpdateRecord | None:
    """Return the update at a position of a journal, if it is pending and that workflow still has it."""
    # A limit of one byte reads a single chunk. The first entry of the result is the one at `position`.
    entries = read(store, record, position, 1)
    event = entries[0].event if entries else None
    if not isinstance(event, Signalled):
        return None
    update = store.workflows.updates.records.get(event.update)
    if update is None or update.run != record.task:
        return None  # The entry is a plain signal, or the update has been settled or passed to a next run.
    return update


def find_recent(store: Store, task: TaskId, key: str) -> UpdateRecord | None:
    """Return an update that is pending or has just been settled. The proposer looks up the older ones."""
    return find_pending(store, task, key) or read_update(archive.find_recent(store, name_update(task, key)))


def is_repeated(known: UpdateRecord | None, name: str, value: bytes) -> bool:
    """Return whether an update repeats the one that is `known` by its key. Reject it if the two differ."""
    if known is not None and (known.name, known.digest) != (name, hash_bytes(value)):
        raise Rejection("key_reused", field="Idempotency-Key")
    return known is not None


def create(store: Store, task: Task, key: str, name: str, value: bytes, *, submission: bytes | None = None) -> int:
    """Store a pending update for the workflow `task`, and return the update's number.

    The workflow becomes both the `first_run` and the current `run` of the record. If the update was sent as a signal
    with start, `submission` is the hash of the request to start the workflow (`NewTask.digest`).
    """
    number = store.next_ticket()
    store.workflows.updates.put(
        UpdateRecord(number, task.namespace, key, name, hash_bytes(value), submission, task.id, task.id)
    )
    return number


def move(store: Store, number: int, run: TaskId) -> None:
    """Give a pending update to the next run. Its caller can still find it under the run that has received it."""
    update = store.workflows.updates.records[number]
    with store.workflows.updates.edit(update):
        update.run = run


def settle(store: Store, number: int, state: UpdateState, detail: str = "", result: bytes = b"") -> None:
    """Archive the outcome of an update, unless it already has one.

    The update leaves the table of pending updates, and the callers that wait for it are woken. `number` may be 0, as it
    is for a plain signal, in which case nothing happens. See `UpdateRecord` for `detail`.
    """
    if number not in store.workflows.updates.records:
        return
    update = replace(store.workflows.updates.drop(number), state=state, detail=detail, result=result)
    store.output.settled_updates.append(number)
    data = pack(update)
    blobs = find_blobs(result)
    # The caller may ask either the run that has received the update or the one that had it last.
    for run in dict.fromkeys((update.first_run, update.run)):
        archive.put(store, name_update(run, update.key), update.namespace, update.run, data, blobs=blobs)
    if update.submission_digest is not None:
        _renew_submission_key(store, update, update.submission_digest)


def _renew_submission_key(store: Store, update: UpdateRecord, digest: bytes) -> None:
    """Store a settled update's idempotency key in the history again, so that it lasts as long as the update's outcome.

    The update was sent as a signal with start, and `digest` is the hash of that request. The key's first record may
    expire while the update is pending. A caller that repeats the request would then send a second update instead of
    receiving the outcome of the first.
    """
    name = name_submission(update.namespace, update.key)
    # A record that is still in the replicated state is recent, so it lasts about as long as a new one would.
    if archive.find_recent(store, name) is None:
        archive.put(store, name, update.namespace, update.run, pack(KeyRecord(digest, [update.first_run])))
