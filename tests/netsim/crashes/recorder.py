"""Record the disk activity of a short simulation with WAL rotation, snapshots, log truncation, votes and disk wipes.

Invariants: the seed determines the recording. Every crash follows the rules of `CrashDirectory`, and every restart is
verified immediately.
"""

from quorate.consensus.protocol.commands import Outcome
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import HANDLER
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import NewTask
from tests.netsim.crashes.disk import CrashDisk, RecordedBatch
from tests.netsim.crashes.recovery import CHECK, RECOVERY_ERRORS, count_surviving_records, recover_state
from tests.netsim.crashes.wal_model import WrittenRecord

SEGMENT_SIZES_BYTES = (4_096, 6_144, 16_384)
"""WAL segment sizes. They are small so that a short run rotates often."""
SUBMIT_INTERVAL_S = 0.03
DOWN_S = 1.5
"""How long a stopped peer stays down. Meanwhile the others compact their logs, so it needs a snapshot to catch up."""
CATCH_UP_S = 30.0


class DiskRecorder:
    """A simulated cluster under load whose disks record every write. `hashes` maps log indexes to state hashes."""

    def __init__(self, seed: int) -> None:
        conditions = Conditions(
            peers=3,
            snapshot_entries=25 + seed % 3 * 15,
            keep_entries=4 + seed % 2 * 30,
            segment_bytes=SEGMENT_SIZES_BYTES[seed % len(SEGMENT_SIZES_BYTES)],
            flush_s=(0.001, 0.006),
            run_s=(0.001, 0.05),
        )
        self.world = World(seed, conditions=conditions)
        self.hashes: dict[int, bytes] = {}
        self.starts = 0
        self.disks: dict[PeerId, CrashDisk] = {}
        self._leaders: dict[int, PeerId] = {}
        self._rng = self.world.stream("recording")
        for peer, host in self.world.hosts.items():
            entropy = self.world.stream(f"crash disk {peer}")
            self.disks[peer] = CrashDisk(self.world.after, entropy, self._verify_on_open)
            self.disks[peer].flush_s = conditions.flush_s
            host.disk = self.disks[peer]
        self.world.watchers.append(self._check_invariants)
        for peer in self.world.ids:
            self.world.start(peer)
        self.starts = 0
        """Number of verified restarts after a crash or a wipe."""
        self._submit_load()

    # --- checks

    def _verify_on_open(self, disk: CrashDisk) -> tuple[WrittenRecord, ...]:
        """Check that recovery finds every flushed WAL record, and return the unflushed records that also survived."""
        self.starts += 1
        peer = next(peer for peer, known in self.disks.items() if known is disk)
        settings = self.world.settings_of(peer)
        try:
            recovered = recover_state(disk.directory.visible(), settings)
        except RECOVERY_ERRORS:
            return disk.unacked_records  # The peer's own startup raises the same error to the caller.
        number = count_surviving_records(recovered, disk.log, disk.unacked_records, disk.directory.durable())
        if number is None:
            raise Violation(
                CHECK, f"peer {peer} restarted without some of the data that it had flushed to disk", self.world.now
            )
        return disk.unacked_records[:number]

    def _check_invariants(self, host: SimHost) -> None:
        peer = host.peer
        if peer is None:
            return
        known = self.hashes.setdefault(peer.machine.index, peer.machine.state_hash)
        if known != peer.machine.state_hash:
            raise Violation(
                CHECK,
                (
                    f"the state of peer {host.id} differs from the state recorded earlier for log index "
                    f"{peer.machine.index}"
                ),
                self.world.now,
            )
        if peer.raft.role == "leader" and self._leaders.setdefault(peer.raft.term, host.id) != host.id:
            raise Violation(CHECK, f"two peers became leader in the same term ({peer.raft.term})", self.world.now)

    def _submit_load(self) -> None:
        live = [host.peer for host in self.world.live() if host.peer is not None]
        if live:
            peer = live[self._rng.below(len(live))]
            size = (10, 10, 10, 10, 200, 200, 200, 2_000)[self._rng.below(8)]
            task = NewTask(id=peer.new_id(), handler=HANDLER, args=b'"' + bytes(size - 2) + b'"')
            peer.submit([task], peer.now() + 5.0, _ignore_reply)
            self.world.wake(peer.id)
        self.world.after(SUBMIT_INTERVAL_S, self._submit_load)

    # --- faults

    def run(self, faults: int) -> None:
        """Inject the given number of random faults, one after another."""
        self.wait_for_catch_up(self.world.ids[0])
        for _ in range(faults):
            self.inject_fault()

    def inject_fault(self) -> None:
        world, rng = self.world, self._rng
        peer = world.ids[rng.below(len(world.ids))]
        world.run(0.05 + rng.random())
        kind = rng.below(6)
        if kind == 0:
            leader = world.leader()
            peer = leader.id if leader is not None else peer
            with world.fault("one_way", peer):
                world.run(1.0 + rng.random())
        elif kind == 1 and world.may_lose_disk(peer):
            world.wipe(peer)
            world.start(peer)
        else:
            self._crash(peer, twice=kind == 2, down_s=DOWN_S if kind == 3 else 0.05)
        self.wait_for_catch_up(peer)

    def _crash(self, peer: PeerId, *, twice: bool, down_s: float) -> None:
        for _ in range(2 if twice else 1):
            end = self.world.kill if self._rng.with_probability(0.5) else self.world.lose_power
            end(peer)
            self.world.run(down_s)
            try:
                self.world.start(peer)
            except RECOVERY_ERRORS as error:
                raise Violation(CHECK, f"peer {peer} cannot recover its own files after a crash: {error}") from error
            if twice:
                self.world.run(0.02 * self._rng.random())

    def restart_with_files(self, peer: PeerId, files: dict[str, bytes]) -> None:
        """Restart `peer` on the given files and wait for it to catch up.

        If the peer rejects the files, it is restarted on its original ones.
        """
        disk, world = self.disks[peer], self.world
        world.run_until(lambda: not disk.busy, CATCH_UP_S)
        world.kill(peer)
        original = disk.directory.visible()
        disk.replace_files(files)
        disk.on_open = _skip_verification
        try:
            world.try_start(peer)
        except RECOVERY_ERRORS:
            disk.replace_files(original)
            world.start(peer)
        disk.on_open = self._verify_on_open
        self.wait_for_catch_up(peer)

    def flushed_files(self, peer: PeerId) -> dict[str, bytes]:
        """Wait for pending flushes and return the peer's files."""
        disk = self.disks[peer]
        self.world.run_until(lambda: not disk.busy, CATCH_UP_S)
        return disk.directory.visible()

    def wait_for_catch_up(self, peer: PeerId) -> None:
        """Wait until `peer` is a voter and has applied every committed entry. Raises `Violation` on timeout."""
        goal = max((host.peer.raft.commit_index for host in self.world.live() if host.peer is not None), default=0) + 1

        def has_caught_up() -> bool:
            running = self.world.running(peer)
            return running is not None and running.machine.index >= goal and running.raft.is_voter(peer)

        if not self.world.run_until(has_caught_up, CATCH_UP_S):
            raise Violation(
                CHECK, f"peer {peer} did not catch up with the committed log within {CATCH_UP_S:g} s", self.world.now
            )

    def recorded_batches(self) -> list[tuple[PeerId, RecordedBatch]]:
        return [(peer, batch) for peer, disk in self.disks.items() for batch in disk.recorded_batches]


def _skip_verification(disk: CrashDisk) -> tuple[WrittenRecord, ...]:
    """Skip the startup check of deliberately corrupted files. The peer only has to converge with the cluster."""
    return disk.unacked_records


def _ignore_reply(_outcome: Outcome, _index: int) -> None: ...
