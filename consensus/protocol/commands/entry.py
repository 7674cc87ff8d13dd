"""The format of a log entry and of the operations in it."""

import msgspec

from quorate.scheduling.model.task import Count, HlcTimestamp, Ms


class Op(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A command with its deduplication ID. `floor` is the proposer's lowest unanswered operation number.

    `command` stays encoded until it is applied.
    """

    peer: str
    incarnation: Count
    number: Count
    floor: Count
    command: bytes


class LogEntry(msgspec.Struct, frozen=True, array_like=True):
    """A batch of operations with two timestamps.

    `elapsed` is the cluster's monotonic time, and `stamp` is a hybrid logical clock timestamp.
    """

    elapsed: Ms
    stamp: HlcTimestamp
    first_of_term: bool
    ops: list[msgspec.Raw]
