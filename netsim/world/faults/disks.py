"""Faults of disks."""

from typing import TYPE_CHECKING

from quorate.netsim.world.faults.base import EndFault, FaultKind

if TYPE_CHECKING:
    from quorate.netsim.world.world import World

MAX_BITS = 10_000.0
MAX_FLUSH_DELAY_S = 600.0


class Wipe(FaultKind):
    """An empty disk under the old name, back after `for_s`; only while the others can spare what the old one held."""

    def inject(self, world: "World") -> EndFault | None:
        peers = self.targets(world)[:1]
        if not peers or not world.may_lose_disk(peers[0]):
            return None
        world.keep_down(peers[0])
        world.wipe(peers[0])
        return lambda: world.allow_restart(peers[0])


class BitRot(FaultKind):
    """The process dies, `amount` bits (3) of one of its files turn over, and it is started again after `for_s`; only
    while the others can spare what the disk held.
    """

    bounds = (1.0, MAX_BITS)

    def inject(self, world: "World") -> EndFault | None:
        peers = self.targets(world)[:1]
        if not peers or not world.may_lose_disk(peers[0]):
            return None
        machine = world.hosts[peers[0]]
        world.keep_down(machine.id)
        world.kill(machine.id)
        machine.disk.flip_bits(self.rng, int(self.amount_or(3.0)))
        return lambda: world.allow_restart(machine.id)


class DiskSlow(FaultKind):
    """Every flush takes `amount` seconds more (0.05)."""

    bounds = (0.0, MAX_FLUSH_DELAY_S)

    def inject(self, world: "World") -> EndFault | None:
        added = self.amount_or(0.05)
        disks = [world.hosts[peer].disk for peer in self.targets(world)]
        for disk in disks:
            disk.added_s.append(added)

        def quick() -> None:
            for disk in disks:
                disk.added_s.remove(added)

        return quick if disks else None


class DiskError(FaultKind):
    """The next flush fails (EIO), which ends the process; after `for_s` it finds a sound disk."""

    def inject(self, world: "World") -> EndFault | None:
        live = {machine.id for machine in world.live()}
        machines = [world.hosts[peer] for peer in self.targets(world) if peer in live]
        for machine in machines:
            world.keep_down(machine.id)
            machine.disk.fail_next = "EIO"

        def sound() -> None:
            for machine in machines:
                machine.disk.fail_next = None
                world.allow_restart(machine.id)

        return sound if machines else None


class DiskFull(FaultKind):
    """`amount` `floor` (the default): space is short, submissions are refused, the rest goes on; `enospc`: nothing more
    fits, and a process that has to make a file ends.
    """

    choices = frozenset(("floor", "enospc"))

    def inject(self, world: "World") -> EndFault | None:
        peers = self.targets(world)
        nothing_fits = self.fault.amount == "enospc"
        for peer in peers:
            disk = world.hosts[peer].disk
            disk.full += nothing_fits
            disk.low_space += 1
            world.keep_down(peer)

        def space() -> None:
            for peer in peers:
                disk = world.hosts[peer].disk
                disk.full -= nothing_fits
                disk.low_space -= 1
                world.allow_restart(peer)

        return space if peers else None
