"""A single `Raft` node, peer `a`, whose messages and flushes the test controls."""

import random
from typing import TypeVar

import msgspec

from quorate.consensus.protocol.members import initial_config
from quorate.consensus.protocol.messages import (
    AppendEntries,
    AppendEntriesReply,
    BootstrapStatus,
    Hello,
    PreVote,
    PreVoteReply,
    RaftMessage,
    RequestVote,
    RequestVoteReply,
)
from quorate.consensus.raft import Raft, RaftSettings, StartupRecovery
from quorate.consensus.raft.core.log import REGULAR
from quorate.consensus.raft.snapshot_install import SnapshotSink
from quorate.consensus.replica.proposer import ignore
from quorate.consensus.storage.snapshot import SnapshotHeader, SnapshotWriter
from tests.consensus.raft.lab import SMALL
from tests.consensus.raft.lab_disk import LabDisk
from tests.consensus.raft.toy import ToyMachine, ToySnapshot

M = TypeVar("M", bound=RaftMessage)


class SoloRaft:
    def __init__(
        self, peers: int = 3, disk: LabDisk | None = None, settings: RaftSettings = SMALL, *, settle: bool = True
    ) -> None:
        self.voters = tuple("abcde"[:peers])
        self.now = 100.0
        self.disk = disk or LabDisk(random.Random(1))
        self.sent: list[tuple[str, RaftMessage]] = []
        self.toy = ToyMachine()
        self.installs = 0
        self.poison = b""
        self.apply_s = 0.0
        self.stalls: list[float] = []
        """Durations of simulated process pauses, in seconds.

        Each clock read removes one from the end and skips that long.
        """
        self.raft = Raft(
            me="a",
            listed=self.voters,
            cluster="lab",
            settings=settings,
            clock=self,
            entropy=random.Random(f"entropy {len(self.disk.files)}"),
            disk=self.disk,
            send=lambda to, message: self.sent.append((to, message)),
            apply=self._apply,
            can_apply=lambda: True,
            begin_snapshot=lambda: ToySnapshot(self.toy.items),
            snapshot_sink=SnapshotSink(ToyMachine, lambda toy, _header: toy, self._install, ignore),
            force_bootstrap=False,
        )
        self.recovery: StartupRecovery = self.raft.open()
        for chunk in self.recovery.snapshot_chunks:
            self.toy.feed(chunk)
        if settle:
            self.settle()

    def monotonic(self) -> float:
        self.now += self.stalls.pop() if self.stalls else 1e-6
        return self.now

    def wall_ms(self) -> int:
        return 0

    # --- Raft callbacks

    def _apply(self, index: int, term: int, entry: bytes) -> None:
        self.toy.items.append((index, term, entry))
        self.now += self.apply_s
        if entry == self.poison and entry:
            raise ValueError("poison")

    def _install(self, toy: ToyMachine, _index: int) -> None:
        self.toy = toy
        self.installs += 1

    # --- driving

    def bootstrapped(self) -> "SoloRaft":
        """Connect the other peers and bootstrap the cluster."""
        disks = {peer: f"disk of {peer}" for peer in self.voters} | {"a": self.raft.disk_id}
        for peer in self.voters[1:]:
            hello = Hello(1, "lab", "", peer, disks[peer], 1, disks, 0)
            assert self.raft.on_hello(hello) is None
            self.raft.connected(peer)
            self.raft.receive(peer, BootstrapStatus("", disks[peer], disks))
        self.settle()
        assert self.raft.bootstrapped
        return self

    def reconnected(self) -> "SoloRaft":
        """Reconnect the other peers after a restart."""
        bootstrap_id, disks = self.raft.hello().bootstrap_id, self.raft.hello().disks
        for peer in self.voters[1:]:
            assert self.raft.on_hello(Hello(1, "lab", bootstrap_id, peer, disks[peer], 1, disks, 0)) is None
            self.raft.connected(peer)
        return self

    def step(self) -> None:
        """Let the Raft node process its pending work once, but leave its disk writes unfinished."""
        self.raft.step()

    def flush(self) -> None:
        """Complete the pending disk writes."""
        while self.disk.batches:
            self.raft.flushed(self.disk.finish_batch())

    def settle(self) -> None:
        """Run the Raft node and complete its disk writes until it has nothing left to do."""
        for _ in range(60):
            self.raft.step()
            if not self.disk.batches and self.raft.wake_at() > self.now + 0.001:
                return
            self.flush()

    def deliver(self, sender: str, message: RaftMessage) -> None:
        self.raft.receive(sender, message)

    def append(
        self, sender: str, term: int, previous: tuple[int, int], items: list[bytes], commit: int = 1, *, probe: int = 0
    ) -> None:
        entries = [(REGULAR + item, previous[0] + 1 + offset, term) for offset, item in enumerate(items)]
        self.deliver(sender, AppendEntries(term, *previous, commit, 0, probe, entries))

    def become_leader(self) -> None:
        self.settle()
        self.now += 5.0
        self.raft.step()
        term = self.take(PreVote)[-1].term
        for peer in self.voters[1:]:
            self.deliver(peer, PreVoteReply(term, granted=True, term=self.raft.term))
        self.settle()
        assert self.take(RequestVote)[-1].term == term
        for peer in self.voters[1 : len(self.voters) // 2 + 1]:
            self.deliver(peer, RequestVoteReply(term, granted=True))
        self.settle()
        assert self.raft.role == "leader"

    def acknowledge(self, sender: str, match: int, *, term: int | None = None, epoch: int | None = None) -> None:
        """Deliver a follower's successful AppendEntries reply.

        `epoch` is the counter that the leader uses to recognize outdated replies. It defaults to the latest value sent
        to that follower.
        """
        if epoch is None:
            epoch = max(
                message.epoch for to, message in self.sent if to == sender and isinstance(message, AppendEntries)
            )
        term = self.raft.term if term is None else term
        probe = max((message.probe for _, message in self.sent if isinstance(message, AppendEntries)), default=0)
        self.deliver(sender, AppendEntriesReply(term, True, match, sender in self.voters, epoch, probe, 0))

    def reject(self, sender: str, resume_after: int, *, epoch: int) -> None:
        self.deliver(sender, AppendEntriesReply(self.raft.term, False, resume_after, True, epoch, 0, 0))

    # --- inspection

    def all(self, kind: type[M], to: str = "") -> list[M]:
        return [message for peer, message in self.sent if isinstance(message, kind) and to in ("", peer)]

    def take(self, kind: type[M], to: str = "") -> list[M]:
        """Remove and return the sent messages of a type."""
        found = self.all(kind, to)
        self.sent = [(peer, message) for peer, message in self.sent if message not in found]
        return found

    @property
    def applied(self) -> list[bytes]:
        return [entry for _, _, entry in self.toy.items]


def snapshot_file(index: int, term: int, items: list[tuple[int, int, bytes]], disks: dict[str, str]) -> bytes:
    """Build a snapshot file as a leader would send it."""
    writer = SnapshotWriter()
    parts = [writer.begin(SnapshotHeader("lab", index, term, initial_config(disks)))]
    parts += [writer.chunk(msgspec.msgpack.encode(items[at : at + 5])) for at in range(0, len(items), 5)]
    return b"".join([*parts, writer.end()])
