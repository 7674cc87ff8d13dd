"""An entry of the log, and the operations in it."""

import msgspec

from quorate.scheduling.model.task import Count, HlcTimestamp, Ms


class Op(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """One operation in an entry; `command` stays encoded until it is applied."""

    peer: str
    incarnation: Count
    number: Count
    floor: Count
    command: bytes


class LogEntry(msgspec.Struct, frozen=True, array_like=True):
    elapsed: Ms
    stamp: HlcTimestamp
    first_of_term: bool
    ops: list[msgspec.Raw]
