"""The trace: an ordered record of everything that happened in a run.

Invariant: the same scenario produces a trace with the same hash (digest) on every machine and Python version.
"""

import hashlib
from typing import NamedTuple

MAX_EVENTS = 1_000_000
"""Limits a stored trace to a few hundred megabytes. Beyond this limit, only violations are stored."""


class TraceEvent(NamedTuple):
    """One traced event. `at` is in virtual seconds, and `fields` holds details that depend on the kind."""

    at: float
    kind: str
    peer: str
    fields: dict[str, str | int | float]


class Trace:
    """Hashes the events of a run, so that two runs can be compared.

    It also stores the events if `keep` is set, and the network messages if `messages` is set.
    """

    def __init__(self, *, keep: bool = False, messages: bool = False) -> None:
        self.keep = keep
        self.messages = messages
        self.events: list[TraceEvent] = []
        self._digest = hashlib.blake2b(digest_size=16)

    def record(self, at: float, kind: str, peer: str = "", **fields: str | int | float) -> None:
        self.update_digest(f"{at:.9f} {kind} {peer} {fields}")
        if not self.keep:
            return
        if len(self.events) < MAX_EVENTS or kind == "violation":
            self.events.append(TraceEvent(at, kind, peer, fields))
        elif len(self.events) == MAX_EVENTS:
            self.events.append(TraceEvent(at, "truncated", "", {}))

    def annotate(self, **fields: str) -> None:
        """Set fields of the event that was just stored, without changing the digest."""
        self.events[-1].fields.update(fields)

    def update_digest(self, line: str) -> None:
        """Include a line of text in the hash of the run without storing an event."""
        self._digest.update(line.encode())

    @property
    def digest(self) -> str:
        """The hash of all events of the run so far, as 32 hexadecimal digits."""
        return self._digest.hexdigest()
