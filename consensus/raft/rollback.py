"""Detect that this peer's data directory has been reverted to an earlier copy, and rejoin under a new disk ID.

A reverted peer has forgotten votes and acknowledgements, so it must not count as the voter that it was. Each peer keeps
a `DiskMark` for every other peer: the process that it last connected to, and how far that process had flushed its
write-ahead log. Handshakes carry the marks, and the receiver looks its own up in the runs that its directory records.

Invariants:

- A mark describes only flushed data, and WAL positions never decrease, not even when the log is truncated. A crash, a
  power loss or a torn write therefore never looks like a rollback.
- A peer judges only itself, by its current state. A delayed handshake cannot cause a false alarm.
- A mark is replaced only after its subject has accepted a handshake that carried it, and the subject accepts none until
  its new disk ID is durable.
- The mark of each new process is stored. Later positions are kept in memory only, so that copies of all directories
  that were taken at nearly the same time do not accuse each other.
"""

from collections.abc import Callable

from quorate.consensus.protocol.bounds import WalPosition
from quorate.consensus.protocol.members import directory_of, generation_of, is_temporary, majority_of, next_disk_id
from quorate.consensus.protocol.messages import DiskMark, Hello
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.context import RaftComponent, RaftCore
from quorate.consensus.raft.core.identity import MAX_RUNS, next_incarnation


class RollbackDetector(RaftComponent):
    def __init__(self, core: RaftCore) -> None:
        super().__init__(core)
        self._marks = dict(self._voters.identity.marks)
        self._claimed: dict[PeerId, DiskMark] = {}
        """The mark in each peer's last accepted handshake."""
        self._positions: dict[PeerId, WalPosition] = {}
        """The latest position that each peer has reported since its mark was recorded."""
        self._is_saving = False
        self.witness: PeerId | None = None
        """The peer that has shown this process that its data directory was reverted."""
        self.on_reverted: Callable[[int], object] = lambda _incarnation: None
        """Called with this peer's new incarnation, once that and the new disk ID are durable."""

    # --- evidence about the other peers

    def marks(self) -> dict[PeerId, DiskMark]:
        """Return the marks to send in a handshake.

        With one or two voters, every quorum includes all of them. Their marks are withheld, because a new disk ID would
        protect nothing and would cost the quorum.
        """
        if is_temporary(self._roster.me):
            return {}  # It is not trusted to take a voter's vote away.
        config = self._roster.config
        indispensable = config.voters if majority_of(config.voters) == len(config.voters) else {}
        return {
            peer: DiskMark(mark.disk, mark.incarnation, self._positions.get(peer, mark.flushed))
            for peer, mark in self._marks.items()
            if peer in config.members and peer not in indispensable
        }

    def on_hello(self, hello: Hello) -> None:
        if not is_temporary(hello.peer):  # It has no vote to forget, and never restarts.
            self._claimed[hello.peer] = DiskMark(hello.disk, hello.incarnation, hello.flushed)

    def connected(self, peer: PeerId) -> None:
        """Replace the mark of a peer that has accepted this peer's handshake."""
        new = self._claimed.get(peer)
        old = self._marks.get(peer)
        if new is None:
            return
        self._marks[peer] = new
        self._positions[peer] = new.flushed
        if old is None or (old.disk, old.incarnation) != (new.disk, new.incarnation):
            contacts = self._state.contacts.peers
            self._marks = {known: mark for known, mark in self._marks.items() if known in contacts}
            self._voters.update(marks=dict(self._marks))

    def record_position(self, peer: PeerId, flushed: WalPosition) -> None:
        """Record the position in a message, unless it may come from another process than the peer's mark."""
        if peer in self._wire.connected and flushed > self._positions.get(peer, flushed):
            self._positions[peer] = flushed

    # --- evidence about this peer

    def check_hello(self, hello: Hello) -> str | None:
        """Take a new disk ID if a handshake proves a rollback. Return the reason to reject the handshake, or None."""
        me = self._roster.me
        mark = hello.marks.get(me)
        if mark is None or not self._has_forgotten(mark):
            return f"{me} is storing its new disk ID" if self._is_saving else None
        # If the logs have already forked, this peer may be part of the only quorum that is left. It therefore waits
        # until the sender has compared them, which `ForkDetector` does for this peer's next handshake.
        if self._state.forks.is_confirmed_by(hello):
            self._renew_disk_id(hello.peer, mark)
        return f"the data directory of {me} was reverted to an earlier copy; {me} will reconnect with a new disk ID"

    def _has_forgotten(self, mark: DiskMark) -> bool:
        identity = self._voters.identity
        if mark.disk != identity.disk:
            is_same_directory = directory_of(mark.disk) == directory_of(identity.disk)
            return is_same_directory and generation_of(mark.disk) > generation_of(identity.disk)
        end = self._gate.flushed_position
        for incarnation, start in reversed(identity.runs):
            if incarnation == mark.incarnation:
                return mark.flushed > end
            end = start
        return len(identity.runs) < MAX_RUNS or mark.incarnation > identity.runs[0][0]

    def _renew_disk_id(self, witness: PeerId, mark: DiskMark) -> None:
        """Stop being the voter that this directory was. The leader demotes it and promotes the new disk ID.

        The incarnation changes too, because a process that was reverted with its memory would reuse operation numbers.
        """
        core = self._state
        identity = self._voters.identity
        newest = max(identity.incarnation, mark.incarnation, generation_of(mark.disk))
        incarnation = next_incarnation(newest, core.entropy)
        self.witness = witness
        self._is_saving = True
        core.engine.step_down()
        self._voters.change_disk(next_disk_id(identity.disk, incarnation), incarnation)
        core.contacts.disconnect(core.contacts.peers)

        def on_durable() -> None:
            self._is_saving = generation_of(self._voters.identity.disk) != incarnation
            self.on_reverted(incarnation)

        core.gate.when_durable(on_durable)
