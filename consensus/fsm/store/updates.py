"""The storage and retention of updates and their replies.

Invariants:
- An update is pending exactly while an unfinished workflow can answer it. It is then settled once, and for good.
- A settled update outlives restarts and the journal. If the replies exceed their budget, the oldest lose their value
  but keep their key, so that a retry is not applied again.
"""

from collections.abc import Container
from hashlib import blake2b

from quorate.consensus.fsm.records.updates import UpdateRecord
from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.store.journals import expiry_after, read
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Rejection
from quorate.scheduling.model.journal import Signalled, UpdateState
from quorate.scheduling.model.task import Task, TaskId

MAX_SETTLED = 100_000
RETAINED_REPLY_BYTES = 64 * 1024 * 1024
MIN_RETENTION_MS = 3_600_000


def find(store: Store, task: TaskId, key: str) -> UpdateRecord | None:
    numbers = store.update_index.by_key.get((task, key))
    return store.updates.records[numbers[0]] if numbers else None


def find_at(store: Store, record: WorkflowRecord, position: int) -> int:
    """Return the number of the update at a position of a journal, or 0."""
    entries = read(store, record, position, 1)
    signal = entries[0].event if entries else None
    update = store.updates.records.get(signal.update) if isinstance(signal, Signalled) else None
    return update.number if update is not None and update.run == record.task else 0


def is_repeated(store: Store, task: TaskId, key: str, name: str, value: bytes) -> bool:
    """Return whether a workflow has received this update before. Reject a key that belongs to another update."""
    known = find(store, task, key)
    if known is not None and (known.name, known.digest) != (name, _hash(value)):
        raise Rejection("key_reused", field="Idempotency-Key")
    return known is not None


def create(store: Store, task: Task, key: str, name: str, value: bytes, *, submission: bytes | None = None) -> int:
    """Store a pending update and return its number. `submission` is the request hash of an update with start."""
    number = store.next_ticket()
    store.updates.put(UpdateRecord(number, task.namespace, key, name, _hash(value), submission, task.id, task.id))
    return number


def _hash(value: bytes) -> bytes:
    return blake2b(value, digest_size=16).digest()


def move(store: Store, number: int, run: TaskId) -> None:
    update = store.updates.records.get(number)
    if update is not None:
        with store.updates.edit(update):
            update.run = run


def settle(store: Store, number: int, state: UpdateState, detail: str = "", result: bytes = b"") -> None:
    """Store the outcome of an update, unless it already has one."""
    update, index = store.updates.records.get(number), store.update_index
    if update is None or update.state != "pending":
        return
    with store.updates.edit(update):
        update.state, update.detail, update.result = state, detail, result
        update.until_elapsed = expiry_after(store, max(store.bounds.history_ms, MIN_RETENTION_MS))
    store.timers.expect(update.until_elapsed)
    store.output.settled_updates.append(number)
    if index.outcomes.total > MAX_SETTLED:
        store.updates.drop(index.outcomes.find_next())
    while index.reply_bytes.total > RETAINED_REPLY_BYTES:
        oldest = store.updates.records[index.reply_bytes.find_next()]
        with store.updates.edit(oldest):
            oldest.state, oldest.result = "expired", b""


def abandon(store: Store, task: TaskId, ending: str, kept: Container[int] = ()) -> None:
    """Settle the updates that a workflow has read and can no longer answer."""
    for number in list(store.update_index.pending.get(task, ())):
        if number not in kept:
            settle(store, number, "unanswered", ending)


def purge(store: Store, task: TaskId) -> None:
    for number in list(store.update_index.settled.get(task, ())):
        store.updates.drop(number)
