"""Keep a peer whose state has diverged out of service.

Invariants:

- A quarantined peer applies nothing, answers no request and takes no snapshot, also after a restart of the same build.
- Its log is sound, so it still votes and stores entries. One correct peer can therefore serve although the majority is
  quarantined. If a quarantined peer wins an election, it only replicates its log and transfers the leadership.
- Another build replays the log. The quarantine ends only if that replay reaches the state that was expected.
- After a forced recovery, any build replays the log, and the quarantine ends with the recovery's first entry.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from msgspec.structs import replace

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import Refused
from quorate.consensus.protocol.ports import PeerId, Ports
from quorate.consensus.raft import Raft
from quorate.consensus.raft.core.identity import QuarantineRecord
from quorate.consensus.replica.settings import PeerSettings

REPLACE_ADVICE = "move this peer's data directory aside and restart it"


class QuarantineHost(Protocol):
    """The part of `Replica` that `Quarantine` uses."""

    settings: PeerSettings
    ports: Ports
    raft: Raft
    machine: StateMachine
    has_left: bool

    def refuse_requests(self, refusal: Refused) -> None: ...
    def retire(self, refusal: Refused) -> None: ...


class Quarantine:
    def __init__(self, replica: QuarantineHost, report_reason: Callable[[str], None]) -> None:
        self._replica = replica
        self._report_reason = report_reason
        self.is_active = False
        self.pending: QuarantineRecord | None = None
        """The quarantine that a replay can end, until the replay has reached its index."""
        self.on_begun: Callable[[], None] = lambda: None

    def prepare_replay(self) -> None:
        """If the replay can end a quarantine, discard the history that was derived from the wrong state."""
        replica = self._replica
        machine = self._replica.machine
        record = replica.raft.eligibility.identity.quarantine
        if record is None:
            return
        if record.is_overruled:  # No other peer could supply the rows from before the snapshot.
            self.pending = record
            replica.ports.history.discard_after(machine.end_seq, machine.index, machine.end_seq)
        elif record.build != replica.settings.build and record.expected_hash:
            self.pending = record
            replica.ports.history.discard_after(min(record.end_seq, machine.end_seq), machine.index, machine.end_seq)

    def open(self) -> None:
        """Resume a stored quarantine."""
        record = self._replica.raft.eligibility.identity.quarantine
        if self.pending is not None:
            self.check_pending()
        elif record is not None:
            self._enforce(record.reason)

    def begin(self, index: int, expected_hash: bytes, reason: str) -> None:
        replica = self._replica
        self._save(QuarantineRecord(replica.settings.build, index, expected_hash, replica.machine.end_seq, reason))
        self._enforce(reason)

    def _save(self, record: QuarantineRecord | None) -> None:
        self.pending = None
        self._replica.raft.eligibility.update(quarantine=record)

    def _enforce(self, reason: str) -> None:
        replica = self._replica
        self.is_active = replica.raft.is_log_only = True
        self._report_reason(reason)
        replica.raft.compaction.cancel()
        replica.refuse_requests(Refused("quarantined", reason))
        self.on_begun()

    def check_pending(self) -> None:
        """End or renew the pending quarantine, once the replay has reached its index."""
        record = self.pending
        machine = self._replica.machine
        if record is None or machine.index < record.index:
            return
        if record.is_overruled or machine.state_hash == record.expected_hash:
            self._save(None)
            return
        reason = (
            f"Quorate {record.build} was quarantined at log index {record.index}, and Quorate "
            f"{self._replica.settings.build} does not reach the expected state either; install the build that the "
            f"ready peers run, or if this is that build, {REPLACE_ADVICE}"
        )
        self.begin(record.index, record.expected_hash, reason)

    def on_snapshot_installed(self) -> None:
        """Expect the state from the leader's snapshot, which has replaced the diverged one."""
        record = self._replica.raft.eligibility.identity.quarantine
        machine = self._replica.machine
        if record is None or not record.expected_hash or machine.index < record.index:
            return
        # No replay can tell any more which rows of the history are sound, so all of them will be fetched again.
        moved = replace(record, index=machine.index, expected_hash=machine.state_hash, end_seq=0)
        self._save(moved if self.is_active else None)

    def step(self, successors: Sequence[PeerId], reason: str) -> None:
        """Help one of the given voters to lead, and leave the cluster once the log has grown too long."""
        replica = self._replica
        raft = self._replica.raft
        if replica.has_left:
            return
        if raft.compaction.is_overdue:
            replica.retire(Refused("quarantined", reason))
            raft.contacts.disconnect(raft.contacts.peers)
        elif not successors:
            raft.stand_down()
        else:
            raft.elections.withdrawn = False  # This peer may have committed entries that the successors lack.
            if raft.leading:
                raft.transfer(max(successors, key=raft.match_index))
