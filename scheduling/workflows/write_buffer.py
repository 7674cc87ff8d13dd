"""Hold the records that an attempt has produced until a write has committed them.

Invariant: records are removed or reordered only while no write is in flight, so a write always has the oldest ones.
"""

import itertools
from collections import deque
from collections.abc import Iterable

from quorate.scheduling.model.journal import Called, Record, Replied


class WriteBuffer:
    """The records for the next writes. Other objects may read `records`, and change it only through the methods."""

    def __init__(self) -> None:
        self.records: deque[Record] = deque()

    def add(self, record: Record) -> None:
        self.records.append(record)

    def count_calls(self) -> int:
        return sum([isinstance(record, Called) for record in self.records])

    @property
    def has_replies(self) -> bool:
        return any(isinstance(record, Replied) for record in self.records)

    def has_decisions_after(self, count: int) -> bool:
        """Return whether a record beyond the first `count` might differ in a replay, as calls and replies do not."""
        later = itertools.islice(self.records, count, None)
        return not all(isinstance(record, Called | Replied) for record in later)

    def on_written(self, count: int) -> None:
        for _ in range(count):
            self.records.popleft()

    def move_replies_last(self) -> None:
        """Let the other records overtake the replies. A replay accepts the record of a reply at any later position."""
        self._replace(sorted(self.records, key=lambda record: isinstance(record, Replied)))

    def drop_call_records(self) -> None:
        """Remove the `Called` records of steps and timers, because the code has ended and the journal has no room."""
        self._replace([record for record in self.records if not isinstance(record, Called)])

    def drop_unrecorded_calls(self) -> None:
        """Remove every record about a step or timer that the journal does not have, because the code has failed."""
        dropped = {record.call for record in self.records if isinstance(record, Called)}
        self._replace([record for record in self.records if getattr(record, "call", None) not in dropped])

    def _replace(self, records: Iterable[Record]) -> None:
        self.records.clear()  # A caller may hold the deque, and would miss the changes to a new one.
        self.records.extend(records)
