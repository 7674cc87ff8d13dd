"""Summarize the applied state for the write-ahead log, so that a restart can verify its replay.

Invariants:

- Each digest continues where the previous one ended, and covers the output of all entries in between. It thus reveals
  a different reply, event or change to the history even if the states are equal.
- A peer stores no new digest before its replay has matched the last stored one.
"""

from msgspec.structs import replace
from xxhash import xxh3_64_digest, xxh3_64_intdigest

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.store.store import ApplyResult
from quorate.consensus.protocol.events import TaskEvent
from quorate.consensus.protocol.levels import canonical
from quorate.consensus.storage.wal_format import StateDigest


class ReplayError(Exception):
    """This build does not reproduce the state that the data directory records."""


def hash_output(applied: ApplyResult) -> bytes:
    """Hash what an entry causes outside the state. The task records are left out, because the state hash has them."""
    events = [replace(event, record=None) if type(event) is TaskEvent else event for event in applied.events]
    ended = [row.end_seq for row in applied.history_rows]
    return xxh3_64_digest(canonical((applied.results, events, ended, applied.purged)))


def compare_digests(stored: StateDigest, replayed: StateDigest) -> None:
    """Raise `ReplayError` if two digests differ. The outcomes are comparable only if they cover the same entries."""
    if stored.state_hash != replayed.state_hash:
        raise ReplayError(
            f"the log replays to a different state at log index {stored.upto} (expected state hash "
            f"{stored.state_hash.hex()}, got {replayed.state_hash.hex()})"
        )
    if stored.after == replayed.after and stored.outcomes != replayed.outcomes:
        raise ReplayError(
            f"the log replays to different replies, events or task history at log index {stored.after + 1} to "
            f"{stored.upto}"
        )


class DigestRecorder:
    """Computes the digests of the entries after `index`. `stored` is the last digest in the write-ahead log."""

    def __init__(self, index: int, stored: StateDigest | None = None) -> None:
        self._expected = stored if stored is not None and stored.upto > index else None
        self._after = index
        self._outcomes = 0
        self.last_output = b""
        """The hash of the output of the last applied entry, or empty if the state comes from a snapshot."""

    def on_applied(self, machine: StateMachine, applied: ApplyResult) -> None:
        """Record the output of an entry. Raise `ReplayError` if the state differs from the stored digest."""
        self.last_output = hash_output(applied)
        self._outcomes = xxh3_64_intdigest(self.last_output, self._outcomes)
        if self._expected is not None and machine.index >= self._expected.upto:
            compare_digests(self._expected, self.take(machine))
            self._expected = None

    def take_if_advanced(self, machine: StateMachine) -> StateDigest | None:
        return self.take(machine) if self._expected is None and machine.index > self._after else None

    def take(self, machine: StateMachine) -> StateDigest:
        """Return the digest of the entries since the previous call."""
        digest = StateDigest(self._after, machine.index, self._outcomes, machine.state_hash)
        self._after = machine.index
        self._outcomes = 0
        return digest
