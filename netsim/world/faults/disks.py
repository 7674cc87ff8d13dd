"""Disk faults."""

from typing import TYPE_CHECKING

from quorate.netsim.world.faults.base import EndFault, FaultKind

if TYPE_CHECKING:
    from quorate.netsim.world.world import World

MAX_BITS = 10_000.0
MAX_FLUSH_DELAY_S = 600.0


class Wipe(FaultKind):
    """Replaces a peer's disk with an empty one and restarts it after `for_s`.

    The fault is skipped unless the cluster can tolerate losing the disk (`World.may_lose_disk`).
    """

    def inject(self, world: "World") -> EndFault | None:
        peers = self.targets(world)[:1]
        if not peers or not world.may_lose_disk(peers[0]):
            return None
        world.keep_down(peers[0])
        world.wipe(peers[0])
        return lambda: world.allow_restart(peers[0])


class BitRot(FaultKind):
    """Kills a peer, flips `amount` bits (default 3) in one of its files, and restarts it after `for_s` seconds.

    The fault is skipped unless the cluster can tolerate losing that peer's data (`World.may_lose_disk`).
    """

    bounds = (1.0, MAX_BITS)

    def inject(self, world: "World") -> EndFault | None:
        peers = self.targets(world)[:1]
        if not peers or not world.may_lose_disk(peers[0]):
            return None
        host = world.hosts[peers[0]]
        world.keep_down(host.id)
        world.kill(host.id)
        host.disk.flip_bits(self.rng, int(self.amount_or(3.0)))
        return lambda: world.allow_restart(host.id)


class DiskSlow(FaultKind):
    """Adds `amount` seconds (default 0.05) to every flush."""

    bounds = (0.0, MAX_FLUSH_DELAY_S)

    def inject(self, world: "World") -> EndFault | None:
        added = self.amount_or(0.05)
        disks = [world.hosts[peer].disk for peer in self.targets(world)]
        for disk in disks:
            disk.added_s.append(added)

        def restore() -> None:
            for disk in disks:
                disk.added_s.remove(added)

        return restore if disks else None


class DiskHang(FaultKind):
    """Keeps flushes from completing until the fault ends. With `amount: history`, only the task history hangs."""

    choices = frozenset(("all", "history"))

    def inject(self, world: "World") -> EndFault | None:
        hosts = [world.hosts[peer] for peer in self.targets(world)]

        def add_hangs(count: int) -> None:
            for host in hosts:
                host.history.hangs += count
                host.disk.hangs += 0 if self.fault.amount == "history" else count

        add_hangs(1)
        return (lambda: add_hangs(-1)) if hosts else None


class DiskError(FaultKind):
    """Fails the next flush with EIO, which stops the peer. It restarts with a healthy disk after `for_s`."""

    def inject(self, world: "World") -> EndFault | None:
        live = {host.id for host in world.live()}
        hosts = [world.hosts[peer] for peer in self.targets(world) if peer in live]
        for host in hosts:
            world.keep_down(host.id)
            host.disk.fail_next = "EIO"

        def restore() -> None:
            for host in hosts:
                host.disk.fail_next = None
                world.allow_restart(host.id)

        return restore if hosts else None


class DiskFull(FaultKind):
    """Simulates a full disk in one of two modes, which the fault's `amount` field selects.

    In the mode `floor` (the default), the disk reports less free space than the peer requires, so the peer rejects
    submissions but keeps running. In the mode `enospc`, creating a file also fails, which stops the peer.
    """

    choices = frozenset(("floor", "enospc"))

    def inject(self, world: "World") -> EndFault | None:
        peers = self.targets(world)
        is_enospc = self.fault.amount == "enospc"
        for peer in peers:
            disk = world.hosts[peer].disk
            disk.full += is_enospc
            disk.low_space += 1
            world.keep_down(peer)

        def restore() -> None:
            for peer in peers:
                disk = world.hosts[peer].disk
                disk.full -= is_enospc
                disk.low_space -= 1
                world.allow_restart(peer)

        return restore if peers else None
