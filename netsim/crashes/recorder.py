"""Short runs of a cluster that bring everything into its files: rotation, snapshots, installs, cuts, votes, new disks.

Law: a recording is a function of its seed. Every crash in it follows the rules of `Folder`, and every start is
measured on the spot.
"""

from quorate.consensus.protocol.commands import Outcome
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.crashes.disk import CrashDisk, RecordedBatch
from quorate.netsim.crashes.recovery import CHECK, RECOVERY_ERRORS, count_surviving_records, recover_state
from quorate.netsim.crashes.wal_model import WrittenRecord
from quorate.netsim.scenario.scenario import Conditions, Fault
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import HANDLER
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import NewTask

SEGMENT_SIZES_BYTES = (4_096, 6_144, 16_384)
"""Bytes of a journal file: small, so that a short run fills many."""
SUBMIT_INTERVAL_S = 0.03
DOWN_S = 1.5
"""Long enough for the others to drop the entries that a peer would need."""
CATCH_UP_S = 30.0


class DiskRecorder:
    """A cluster under load whose disks remember. `hashes`: state hash by log index."""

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
        for peer, machine in self.world.hosts.items():
            entropy = self.world.stream(f"crash disk {peer}")
            self.disks[peer] = CrashDisk(self.world.after, entropy, self._verify_on_open)
            self.disks[peer].flush_s = conditions.flush_s
            machine.disk = self.disks[peer]
        self.world.watchers.append(self._check_invariants)
        for peer in self.world.ids:
            self.world.start(peer)
        self.starts = 0
        """After a crash or a wipe: those measured."""
        self._submit_load()

    # --- what is watched

    def _verify_on_open(self, disk: CrashDisk) -> tuple[WrittenRecord, ...]:
        """What a start finds holds everything acknowledged."""
        self.starts += 1
        peer = next(peer for peer, known in self.disks.items() if known is disk)
        settings = self.world.settings_of(peer)
        try:
            found = recover_state(disk.directory.visible(), settings)
        except RECOVERY_ERRORS:
            return disk.unacked_records  # the peer's own start refuses it too, and whoever started it decides
        number = count_surviving_records(found, disk.log, disk.unacked_records, disk.directory.durable())
        if number is None:
            raise Violation(CHECK, f"{peer} does not find what it has flushed", self.world.now)
        return disk.unacked_records[:number]

    def _check_invariants(self, machine: SimHost) -> None:
        peer = machine.peer
        if peer is None:
            return
        known = self.hashes.setdefault(peer.machine.index, peer.machine.state_hash)
        if known != peer.machine.state_hash:
            raise Violation(CHECK, f"{machine.id} differs at index {peer.machine.index}", self.world.now)
        if peer.raft.role == "leader" and self._leaders.setdefault(peer.raft.term, machine.id) != machine.id:
            raise Violation(CHECK, f"two leaders in term {peer.raft.term}", self.world.now)

    def _submit_load(self) -> None:
        live = [machine.peer for machine in self.world.live() if machine.peer is not None]
        if live:
            peer = live[self._rng.below(len(live))]
            size = (10, 10, 10, 10, 200, 200, 200, 2_000)[self._rng.below(8)]
            task = NewTask(id=peer.new_id(), handler=HANDLER, args=b'"' + bytes(size - 2) + b'"')
            peer.submit([task], peer.now() + 5.0, _ignore_reply)
            self.world.wake(peer.id)
        self.world.after(SUBMIT_INTERVAL_S, self._submit_load)

    # --- what happens

    def run(self, troubles: int) -> None:
        """So many troubles, one after the other; then every disk's moments are there to be drawn from."""
        self.wait_for_catch_up(self.world.ids[0])
        for _ in range(troubles):
            self.inject_fault()

    def inject_fault(self) -> None:
        world, chance = self.world, self._rng
        peer = world.ids[chance.below(len(world.ids))]
        world.run(0.05 + chance.random())
        kind = chance.below(6)
        if kind == 0:
            leader = world.leader()
            peer = leader.id if leader is not None else peer
            with world.with_fault(Fault(at=world.now, do="one_way", on=(peer,))):
                world.run(1.0 + chance.random())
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
                raise Violation(CHECK, f"{peer} refuses what it has written itself: {error}") from error
            if twice:
                self.world.run(0.02 * self._rng.random())

    def restart_with_files(self, peer: PeerId, files: dict[str, bytes]) -> None:
        """The machine of `peer` stops, finds these files instead of its own, and starts; it gets its own back if it
        refuses them. Either way it catches up. Raises Violation.
        """
        disk, world = self.disks[peer], self.world
        world.run_until(lambda: not disk.busy, CATCH_UP_S)
        world.kill(peer)
        own = disk.directory.visible()
        disk.replace_files(files)
        disk.on_open = _skip_verification
        try:
            world.try_start(peer)
        except RECOVERY_ERRORS:
            disk.replace_files(own)
            world.start(peer)
        disk.on_open = self._verify_on_open
        self.wait_for_catch_up(peer)

    def flushed_files(self, peer: PeerId) -> dict[str, bytes]:
        """As they are when everything is flushed."""
        disk = self.disks[peer]
        self.world.run_until(lambda: not disk.busy, CATCH_UP_S)
        return disk.directory.visible()

    def wait_for_catch_up(self, peer: PeerId) -> None:
        """It has caught up with what is committed now, everywhere. Raises Violation."""
        goal = max((m.peer.raft.commit_index for m in self.world.live() if m.peer is not None), default=0) + 1

        def there() -> bool:
            running = self.world.running(peer)
            return running is not None and running.machine.index >= goal and running.raft.is_voter(peer)

        if not self.world.run_until(there, CATCH_UP_S):
            raise Violation(CHECK, f"{peer} did not catch up within {CATCH_UP_S:g} s", self.world.now)

    def recorded_batches(self) -> list[tuple[PeerId, RecordedBatch]]:
        return [(peer, moment) for peer, disk in self.disks.items() for moment in disk.recorded_batches]


def _skip_verification(disk: CrashDisk) -> tuple[WrittenRecord, ...]:
    """Damage may have taken something: only the cluster can tell whether it is made good."""
    return disk.unacked_records


def _ignore_reply(_outcome: Outcome, _index: int) -> None:
    """Load: nobody waits for its answers."""
