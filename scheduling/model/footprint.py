"""The place that finished work takes in the history."""

import msgspec

from quorate.scheduling.model.types import Count


class Footprint(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """Consecutive rows of the history that are deleted together, and what they count against the retention limits."""

    first_seq: Count
    last_seq: Count
    namespace: str
    is_failure: bool
    """Whether the rows have the retention of failures."""
    size_bytes: Count
    tasks: Count = 0
    named_records: Count = 0
    dropped_signals: Count = 0
    """The signals with start that only a retry of the failed task can still read."""

    @property
    def end_seqs(self) -> range:
        return range(self.first_seq, self.last_seq + 1)
