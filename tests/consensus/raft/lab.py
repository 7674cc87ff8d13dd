"""A small deterministic simulator for `Raft` alone, with virtual time, faulty connections and a page cache.

The seed determines the run. The simulator checks election safety, leader completeness, log matching, durability of
acknowledged entries, and progress after faults end.
"""

import heapq
import random
from collections.abc import Callable, Sequence

from quorate.consensus.protocol.codec import decode_message, encode_message
from quorate.consensus.protocol.messages import RaftMessage
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft import Raft, RaftSettings
from quorate.consensus.raft.snapshot_install import SnapshotSink
from quorate.consensus.replica.proposer import ignore
from tests.consensus.raft.lab_disk import LabDisk
from tests.consensus.raft.toy import ToyMachine, ToySnapshot

SMALL = RaftSettings(
    snapshot_entries=60,
    snapshot_bytes=20_000,
    keep_entries=10,
    snapshot_step_bytes=200,
    segment_bytes=4_096,
    append_bytes=400,
    inflight_bytes=4_000,
    inflight_messages=8,
    chunk_bytes=300,
    inflight_chunks=2,
)
"""Raft settings with limits so low that a simulation reaches each limit within seconds."""


NAMES = [*"abcdefgh", *(f"p{number}" for number in range(8, 40))]


class RaftViolationError(AssertionError):
    """A Raft safety property was violated."""


class LabNode:
    """A simulated peer whose disk survives restarts."""

    def __init__(self, world: "LabCluster", peer: PeerId) -> None:
        self.world = world
        self.peer = peer
        self.disk = LabDisk(random.Random(f"{world.seed} disk {peer}"))
        self.raft: Raft | None = None
        self.toy = ToyMachine()
        self.incarnation = 0
        self.hold_applying = False
        self.flush_s = (0.0002, 0.002)
        self.failed: BaseException | None = None
        self._step_due = False
        self._wake = float("inf")
        self.found = False

    @property
    def up(self) -> bool:
        return self.raft is not None

    @property
    def r(self) -> Raft:
        assert self.raft is not None, f"{self.peer} is down"
        return self.raft

    def start(self) -> None:
        world = self.world
        self.incarnation += 1
        self.toy = ToyMachine()
        self.disk.batches.clear()
        rng = random.Random(f"{world.seed} raft {self.peer} {self.incarnation}")
        raft = Raft(
            me=self.peer,
            listed=world.voters,
            cluster="lab",
            settings=world.settings,
            clock=world,
            entropy=rng,
            disk=self.disk,
            send=self._send,
            apply=self._apply,
            can_apply=lambda: not self.hold_applying,
            begin_snapshot=lambda: ToySnapshot(self.toy.items),
            snapshot_sink=SnapshotSink(ToyMachine, lambda toy, _header: toy, self._install, ignore),
            force_bootstrap=self.found,
            address=f"{self.peer}:7101",
        )
        recovery = raft.open()
        for chunk in recovery.snapshot_chunks:
            self.toy.feed(chunk)
        self.raft = raft
        self.recovery = recovery
        self._kick_disk()
        self.schedule_step()

    # --- Raft callbacks

    def _send(self, to: PeerId, message: RaftMessage) -> None:
        self.world.send(self.peer, to, message)

    def _apply(self, index: int, term: int, entry: bytes) -> None:
        self.world.check_applied(self, index, term, entry)
        self.toy.items.append((index, term, entry))

    def _install(self, toy: ToyMachine, index: int) -> None:
        if index < (self.toy.items[-1][0] if self.toy.items else 0):
            raise RaftViolationError(f"{self.peer} rolled back to index {index}")
        self.toy = toy

    # --- driver

    def schedule_step(self) -> None:
        if not self._step_due and self.raft is not None:
            self._step_due = True
            incarnation = self.incarnation
            self.world.after(0.0, lambda: self._step(incarnation))

    def _step(self, incarnation: int) -> None:
        if incarnation != self.incarnation or self.raft is None:
            return
        self._step_due = False
        self.raft.step()
        self._kick_disk()
        self.world.check_leader(self)
        wake = max(self.raft.wake_at(), self.world.now + 0.0005)
        if wake < self._wake or self._wake <= self.world.now:
            self._wake = wake
            if wake < float("inf"):
                self.world.at(wake, lambda: self._woken(incarnation))

    def _woken(self, incarnation: int) -> None:
        if incarnation == self.incarnation:
            self._wake = float("inf")
            self.schedule_step()

    _disk_busy = False

    def _kick_disk(self) -> None:
        if self._disk_busy or not self.disk.batches:
            return
        self._disk_busy = True
        incarnation = self.incarnation
        self.world.after(self.world.rng.uniform(*self.flush_s), lambda: self._flushed(incarnation))

    def _flushed(self, incarnation: int) -> None:
        if incarnation != self.incarnation or self.raft is None:
            return
        self._disk_busy = False
        ticket = self.disk.finish_batch()
        self.raft.flushed(ticket)
        self._kick_disk()
        self.schedule_step()

    def down(self, *, power: bool) -> None:
        if self.raft is None:
            return
        self.raft = None
        self.incarnation += 1
        self._disk_busy = self._step_due = False
        self._wake = float("inf")
        if power:
            self.disk.lose_power()
        else:
            self.disk.kill()
        for other in self.world.ids:
            if other != self.peer:
                self.world.drop(self.peer, other)


class LabCluster:
    """A simulated cluster that also serves as the peers' clock. `spares` are extra peers that can be added later."""

    def __init__(self, seed: int, peers: int = 3, settings: RaftSettings = SMALL, spares: int = 0) -> None:
        self.seed = seed
        self.rng = random.Random(f"{seed} world")
        self.settings = settings
        self.now = 1000.0
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._count = 0
        self.voters: tuple[PeerId, ...] = tuple("abcde"[:peers])
        """The peers that bootstrap the cluster."""
        self.ids: tuple[PeerId, ...] = (*self.voters, *(NAMES[at] for at in range(peers, peers + spares)))
        self.nodes = {peer: LabNode(self, peer) for peer in self.ids}
        self.delay_s = (0.0005, 0.005)
        self.reconnect_s = (0.02, 0.3)
        self.blocked: set[tuple[PeerId, PeerId]] = set()
        self._open: set[frozenset[PeerId]] = set()
        self._epoch: dict[frozenset[PeerId], int] = {}
        self._last: dict[tuple[PeerId, PeerId], float] = {}
        self.leaders: dict[int, PeerId] = {}
        self.committed: dict[int, tuple[int, bytes]] = {}
        self.refused: list[str] = []
        self.filter: Callable[[PeerId, PeerId, RaftMessage], bool] = lambda _sender, _to, _message: True
        self.acked: dict[bytes, int] = {}
        self.proposed: dict[PeerId, list[tuple[int, int, bytes]]] = {peer: [] for peer in self.ids}
        self.connect_retry = True

    # --- clock

    def monotonic(self) -> float:
        return self.now

    def wall_ms(self) -> int:
        return int(self.now * 1000)

    def at(self, when: float, call: Callable[[], None]) -> None:
        self._count += 1
        heapq.heappush(self._heap, (when, self._count, call))

    def after(self, delay: float, call: Callable[[], None]) -> None:
        self.at(self.now + delay, call)

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while self._heap and self._heap[0][0] <= end:
            self.now, _, call = heapq.heappop(self._heap)
            call()
        self.now = end

    def until(self, predicate: Callable[[], object], within_s: float = 30.0, what: str = "") -> None:
        end = self.now + within_s
        while not predicate():
            if self.now >= end or not self._heap:
                raise AssertionError(f"not within {within_s} virtual seconds: {what or predicate}")
            self.now, _, call = heapq.heappop(self._heap)
            call()

    # --- peers

    def start(self, *peers: PeerId) -> "LabCluster":
        for peer in peers or self.voters:
            self.nodes[peer].start()
        for one in self.ids:
            for other in self.ids:
                if one < other:
                    self._reconnect(one, other)
        return self

    def up(self) -> list[LabNode]:
        return [node for node in self.nodes.values() if node.up]

    def leader(self) -> LabNode | None:
        """Return the leader that is ready to serve requests, or None. If there are several, the highest term wins."""
        found = [node for node in self.up() if node.r.ready_to_serve]
        return max(found, key=lambda node: node.r.term) if found else None

    def wait_for_leader(self, within_s: float = 30.0) -> LabNode:
        self.until(lambda: self.leader() is not None, within_s, "a leader")
        leader = self.leader()
        assert leader is not None
        return leader

    def kill(self, peer: PeerId, *, power: bool = False) -> None:
        self.nodes[peer].down(power=power)

    def restart(self, peer: PeerId) -> None:
        self.nodes[peer].start()
        for other in self.ids:
            if other != peer:
                self._reconnect(peer, other)

    def wipe(self, peer: PeerId) -> None:
        self.kill(peer)
        self.nodes[peer].disk = LabDisk(random.Random(f"{self.seed} new disk {peer} {self.now}"))

    # --- network

    def send(self, sender: PeerId, to: PeerId, message: RaftMessage) -> None:
        pair = frozenset((sender, to))
        if pair not in self._open or not self.filter(sender, to, message):
            return
        decoded = decode_message(encode_message(message))
        epoch = self._epoch.get(pair, 0)
        when = max(self.now + self.rng.uniform(*self.delay_s), self._last.get((sender, to), 0.0) + 1e-6)
        self._last[sender, to] = when
        self.at(when, lambda: self._arrive(sender, to, decoded, pair, epoch))

    def _arrive(self, sender: PeerId, to: PeerId, message: object, pair: frozenset[PeerId], epoch: int) -> None:
        node = self.nodes[to]
        if self._epoch.get(pair, 0) != epoch or (sender, to) in self.blocked or node.raft is None:
            return
        node.raft.receive(sender, message)  # type: ignore[arg-type]  # only Raft messages travel here
        node.schedule_step()

    def drop(self, one: PeerId, other: PeerId) -> None:
        """Break a connection and lose its messages in flight. It reconnects automatically."""
        pair = frozenset((one, other))
        self._epoch[pair] = self._epoch.get(pair, 0) + 1
        if pair in self._open:
            self._open.discard(pair)
            for peer, gone in ((one, other), (other, one)):
                node = self.nodes[peer]
                if node.raft is not None:
                    node.raft.disconnected(gone)
                    node.schedule_step()
        if self.connect_retry:
            self.after(self.rng.uniform(*self.reconnect_s), lambda: self._reconnect(one, other))

    def _reconnect(self, one: PeerId, other: PeerId) -> None:
        pair = frozenset((one, other))
        first, second = self.nodes[one], self.nodes[other]
        if pair in self._open or first.raft is None or second.raft is None:
            return
        blocked = (one, other) in self.blocked or (other, one) in self.blocked
        if blocked or not (first.raft.can_send_hello and second.raft.can_send_hello):
            self.after(0.05, lambda: self._reconnect(one, other))
            return
        reasons = (first.raft.on_hello(second.raft.hello()), second.raft.on_hello(first.raft.hello()))
        if any(reasons):
            self.refused += [reason for reason in reasons if reason]
            self.after(0.3, lambda: self._reconnect(one, other))
            return
        self._epoch[pair] = self._epoch.get(pair, 0) + 1
        self._open.add(pair)
        for node, peer in ((first, other), (second, one)):
            node.r.connected(peer)
            node.schedule_step()

    def partition(self, *sides: Sequence[PeerId]) -> None:
        """Partition the network into the given sides."""
        for one in self.ids:
            for other in self.ids:
                apart = not any(one in side and other in side for side in sides)
                if one != other and apart:
                    self.blocked.add((one, other))
                    if one < other:
                        self.drop(one, other)

    def heal(self) -> None:
        self.blocked.clear()

    # --- safety checks

    def check_leader(self, node: LabNode) -> None:
        raft = node.r
        if raft.role != "leader":
            return
        first = self.leaders.setdefault(raft.term, node.peer)
        if first != node.peer:
            raise RaftViolationError(f"two leaders in term {raft.term}: {first} and {node.peer}")

    def check_applied(self, node: LabNode, index: int, term: int, entry: bytes) -> None:
        seen = self.committed.setdefault(index, (term, entry))
        if seen != (term, entry):
            raise RaftViolationError(f"{node.peer} applies {term}, {entry!r} at {index}; another peer applied {seen}")
        last = node.toy.items[-1][0] if node.toy.items else 0
        if index <= last:
            raise RaftViolationError(f"{node.peer} applies {index} after {last}")
        for proposal in self.proposed[node.peer]:
            if proposal == (index, term, entry):
                self.acked.setdefault(entry, index)

    def propose(self, entry: bytes) -> bool:
        """Propose a log entry on the leader. The test treats the entry as acknowledged once the leader applies it."""
        leader = self.leader()
        return leader is not None and self.propose_at(leader, entry)

    def propose_at(self, node: LabNode, entry: bytes) -> bool:
        if not node.r.propose(entry):
            return False
        self.proposed[node.peer].append((node.r.last_index, node.r.term, entry))
        node.schedule_step()
        return True

    def check_all(self) -> None:
        """Check that all peers applied the same entries, including every acknowledged one."""
        items = {node.peer: node.toy.items for node in self.up()}
        longest = max(items.values(), key=len)
        for peer, own in items.items():
            if own != longest:
                raise RaftViolationError(f"{peer} differs: {len(own)} of {len(longest)} entries")
        held = [entry for _, _, entry in longest]
        lost = sorted(self.acked.keys() - set(held))
        if lost:
            raise RaftViolationError(f"{len(lost)} acknowledged entries lost: {lost[:3]}")
        if len(set(held)) != len(held):
            raise RaftViolationError("an entry was applied twice")
        for node in self.up():
            counters = node.r.counters
            if counters.committed_conflicts or counters.two_leaders:
                raise RaftViolationError(f"{node.peer} counted a safety violation: {counters}")
