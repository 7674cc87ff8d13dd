"""The backlog of a workflow: the unread signals from before its latest restart, or from the run before it.

A journal begins with only the oldest of them, and its attempts load the others as they need them. The cost of a restart
or of a next run therefore does not depend on the length of the backlog.

Invariants:
- A signal is either in the backlog or in the journal. It counts towards the same limits in both places.
- The signals of one name enter the journal in their order of arrival. They are read before those that were sent to the
  current run, wherever they are in the journal.
- Only an open journal has a backlog.
"""

from collections.abc import Iterable
from itertools import islice

from msgspec.structs import replace

from quorate.consensus.fsm.records.backlogs import BacklogSignal
from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.fsm.workflows import journals
from quorate.scheduling.model.journal import JournalEntry, Signalled

FIRST_PAGE_SIGNALS = 16
MAX_PAGE_SIGNALS = 1_024
MAX_PAGE_BYTES = 256 * 1024


def add(store: Store, record: WorkflowRecord, at_ms: int, signal: Signalled) -> None:
    """Put a signal into a workflow's backlog, which is ordered by backlog number.

    A signal that has never been in a backlog gets a new number, which places it last. One that was loaded into the
    journal but not read keeps its number, and so returns to its old place.

    This changes `record`, so the caller must first call `touch` on its table, which keeps the state hash up to date.
    """
    if not record.backlog:
        record.backlog = store.next_ticket()  # Backlog IDs and numbers share a counter with the tickets of locks.
    # Take a new number if the signal has none (0), or if storing it would overwrite another signal with that number.
    number = signal.backlog_number
    while not number or (record.backlog, number) in store.workflows.backlog_signals.records:
        number = store.next_ticket()
    signal = replace(signal, backlog_number=number)
    size_bytes = len(encode(JournalEntry(at_ms, signal)))
    store.workflows.backlog_signals.put(BacklogSignal(record.backlog, number, record.task, at_ms, signal, size_bytes))
    record.backlog_signals += 1
    record.backlog_bytes += size_bytes


def list_numbers(store: Store, record: WorkflowRecord) -> Iterable[int]:
    """List the numbers of the signals in a workflow's backlog, oldest first."""
    return store.workflows.backlog_index.numbers.get(record.backlog, ())


def list_names(store: Store, record: WorkflowRecord) -> tuple[str, ...]:
    """List the distinct names of the signals in a workflow's backlog."""
    return tuple(sorted(store.workflows.backlog_index.by_name.get(record.backlog, ())))


def find_oldest(store: Store, record: WorkflowRecord) -> Signalled:
    """Return the first signal of a backlog that is not empty."""
    number = store.workflows.backlog_index.numbers[record.backlog][0]
    return store.workflows.backlog_signals.records[record.backlog, number].signal


def remove(store: Store, record: WorkflowRecord, number: int) -> BacklogSignal:
    """Take a signal out of a workflow's backlog, and return it."""
    waiting = store.workflows.backlog_signals.drop((record.backlog, number))
    record.backlog_signals -= 1
    record.backlog_bytes -= waiting.size_bytes
    return waiting


def move_to_journal(store: Store, record: WorkflowRecord, number: int) -> None:
    """Move a signal from the backlog to the end of the journal, where the workflow can read it."""
    waiting = remove(store, record, number)
    # The timestamps of a started journal (one with a `version`) are the workflow's clock, which must not go back. The
    # signal then gets the current time (None) instead of the time of its arrival.
    journals.append(store, record, waiting.signal, None if record.version else waiting.at_ms)


def load_page(store: Store, record: WorkflowRecord, name: str | None = None) -> None:
    """Move one page of the oldest signals, or of the oldest with a name, from the backlog to the journal.

    A page has as many signals as the journal already has, within `FIRST_PAGE_SIGNALS` and `MAX_PAGE_SIGNALS`. A run
    that keeps reading thus loads 16, 16, 32, 64 and so on: it needs few writes, and loads few signals that it does not
    read. A page ends early with the signal that takes it to `MAX_PAGE_BYTES`.
    """
    by_name = store.workflows.backlog_index.by_name.get(record.backlog)
    if by_name is None:
        return  # The backlog is empty.
    numbers = list_numbers(store, record) if name is None else by_name.get(name, ())
    count = min(max(record.signals, FIRST_PAGE_SIGNALS), MAX_PAGE_SIGNALS)
    limit_bytes = record.size_bytes + MAX_PAGE_BYTES
    store.workflows.journals.touch(record.task)
    for number in list(islice(numbers, count)):
        move_to_journal(store, record, number)
        if record.size_bytes >= limit_bytes:
            break


def transfer(store: Store, record: WorkflowRecord, next_run: WorkflowRecord) -> None:
    """Give the whole backlog of a workflow to a run that has no journal entries yet, and load its first page.

    The signals are stored under the backlog's ID, so only that ID and the totals move. This changes `record` in place,
    so the caller must have announced the change to its table with `store.workflows.journals.touch`.
    """
    store.workflows.journals.touch(next_run.task)
    next_run.backlog = record.backlog
    record.backlog = 0
    next_run.backlog_signals = record.backlog_signals
    record.backlog_signals = 0
    next_run.backlog_bytes = record.backlog_bytes
    record.backlog_bytes = 0
    load_page(store, next_run)
