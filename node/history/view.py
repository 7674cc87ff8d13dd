"""Read the history in pages, either as it changes or as it was at one moment.

The history consists of the database and the write buffer, without the rows whose deletion is pending. A view copies the
last two and begins a read transaction on the first (https://www.sqlite.org/isolation.html).

Invariants:
- It does not matter whether that transaction sees the batch that the writer is committing. The batch's rows are still
  in the buffer, and its deletions are still pending.
- A view never blocks the writer, but SQLite's write-ahead log grows until the view is closed.
"""

import errno
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from operator import attrgetter
from pathlib import Path

from quorate.node.history.buffer import Spans
from quorate.node.history.database import CorruptHistoryError, HistoryError, excess_wal_bytes
from quorate.node.history.reader import HistoryReader, take_bytes
from quorate.scheduling.model.history import HistoryPage, HistoryRow

_end_seq_of = attrgetter("end_seq")


def merge_page(stored: HistoryPage, buffered: Sequence[HistoryRow], purged: Spans, limit_bytes: int) -> HistoryPage:
    """Add the buffered rows, which must be in order, to a page of the database, and remove the purged ones."""
    start = bisect_right(buffered, stored.after_end, key=_end_seq_of)
    stop = bisect_right(buffered, stored.upto_end, key=_end_seq_of)
    by_end = {row.end_seq: row for row in (*buffered[start:stop], *stored.rows)}
    rows = [by_end[end_seq] for end_seq in sorted(by_end) if end_seq not in purged]
    taken = take_bytes(rows, limit_bytes)
    return HistoryPage(taken, stored.after_end, stored.upto_end if len(taken) == len(rows) else taken[-1].end_seq)


class SqliteHistoryView:
    """Implements `ports.HistoryView`. Create and use it on the event-loop thread.

    Args:
        path: The database.
        buffered: The rows in the write buffer, in order.
        purged: The numbers of the rows whose deletion is pending.
        on_damage: Called if a read finds that the database is corrupt.
        on_closed: Called once the transaction has ended.
    """

    def __init__(
        self,
        path: Path,
        buffered: Sequence[HistoryRow],
        purged: Spans,
        on_damage: Callable[[CorruptHistoryError], None],
        on_closed: Callable[[], None],
    ) -> None:
        self._path = path
        self._buffered = buffered
        self._purged = purged
        self._on_damage = on_damage
        with self._translate_errors(), ExitStack() as cleanup:
            cleanup.callback(on_closed)
            self._reader = HistoryReader(path)
            cleanup.callback(self._reader.close)
            self._reader.begin_transaction()
            self._cleanup = cleanup.pop_all()

    def read_page(self, after_end: int, upto_end: int, limit_bytes: int) -> HistoryPage:
        with self._translate_errors():
            stored = self._reader.read_page(after_end, upto_end, limit_bytes)
        return merge_page(stored, self._buffered, self._purged, limit_bytes)

    def held_bytes(self) -> int:
        return excess_wal_bytes(self._path)

    def close(self) -> None:
        self._cleanup.close()

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        """Raise OSError, which fails only the reader of this view, whereas HistoryError stops the peer."""
        try:
            yield
        except CorruptHistoryError as error:
            self._on_damage(error)
            raise OSError(errno.EIO, f"the task history is corrupt ({error.detail})") from error
        except HistoryError as error:
            raise OSError(errno.EIO, str(error)) from error
