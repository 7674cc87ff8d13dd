"""The kinds of fault: what each one does, which fields of `Fault` it uses, and the ranges of its random instances."""

from collections.abc import Callable, Collection
from functools import partial
from typing import NamedTuple

from quorate.netsim.scenario.operations import RATE_BOUND
from quorate.netsim.scenario.streams import FAILPOINT_ORDER
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.cluster import SimCluster
from quorate.netsim.world.failpoints import ALL_FAILPOINTS, ISLAND_FAILPOINTS
from quorate.netsim.world.faults import disks, links, members, procedures, processes
from quorate.netsim.world.faults.base import ActiveFault
from quorate.netsim.world.releases import CURRENT_RELEASE, NEXT_RELEASE


class Amount(NamedTuple):
    """The values that `Fault.amount` may have: a number within `bounds`, or one of `choices`."""

    draw: Callable[[SeededEntropy], float | str | None] = lambda _rng: None
    bounds: tuple[float, float] | None = None
    choices: Collection[str] = ()
    is_required: bool = False

    def check(self, amount: float | str | None) -> str:
        """Describe the expected amount if `amount` is invalid. Otherwise return an empty string."""
        if amount in self.choices or (amount is None and not self.is_required):
            return ""
        if self.bounds is None:
            return f"one of {', '.join(sorted(self.choices))}" if self.choices else "none"
        low, high = self.bounds
        return "" if isinstance(amount, int | float) and low <= amount <= high else f"a number from {low:g} to {high:g}"


class FaultKind(NamedTuple):
    """A kind of fault.

    Attributes:
        for_s: The range of random durations, or None if the fault does not use `for_s`.
        has_other_side: The fault uses `to`.
        is_cluster_wide: The fault does not use `on`.
        applies_to_workers: `on` and `to` may name workers.
        counted_when_triggered: The fault is counted when it strikes instead of when it is injected.
    """

    inject: Callable[[ActiveFault], None]
    for_s: tuple[float, float] | None = None
    amount: Amount = Amount()
    has_other_side: bool = False
    is_cluster_wide: bool = False
    applies_to_workers: bool = False
    counted_when_triggered: bool = False


def _seconds(low: float, high: float, digits: int = 3, limit: float = 3_600.0) -> Amount:
    return Amount(lambda rng: rng.rounded(low, high, digits), (0.0, limit))


def _count(low: int, high: int) -> Amount:
    return Amount(lambda rng: float(low + rng.below(high - low)), (1.0, 10_000.0))


def _either(first: str, probability: float, second: str) -> Amount:
    return Amount(lambda rng: first if rng.with_probability(probability) else second, choices=(first, second))


MAX_DELAY_S = 600.0
JUMP_BOUNDS_S = (-2e9, 2e9)
"""Enough to go back to 1970."""
SITE_JUMPS_S = (3.0, -3.0, 8.0, -8.0, 3_600.0, -3_600.0, 172_800.0, -172_800.0, 31_536_000.0, -1_749_000_000.0)
"""Jumps around the tolerance, jumps that are followed within a run, two days, a year ahead, and back to 1970."""
COMMON_FAILPOINTS = [point for point in FAILPOINT_ORDER if point not in (*ISLAND_FAILPOINTS, "lease.expire")]
"""The failpoints that most workloads reach."""

_FAILPOINT = Amount(lambda rng: rng.choice(COMMON_FAILPOINTS), choices=ALL_FAILPOINTS, is_required=True)
_RELEASE = Amount(lambda rng: float(NEXT_RELEASE - rng.with_probability(0.35)), (CURRENT_RELEASE, NEXT_RELEASE))
_ENTRIES = Amount(lambda rng: rng.rounded(5.0, 60.0, 0), (5, 1_000_000))
_ROLE = Amount(lambda rng: rng.choice(("voter", *members.ROLES)), choices=members.ROLES, is_required=True)
_JUMP = Amount(lambda rng: rng.rounded(-3_600.0, 3_600.0, 1), JUMP_BOUNDS_S)
_SITE_JUMP = Amount(lambda rng: rng.choice(SITE_JUMPS_S), JUMP_BOUNDS_S)
_RATE = Amount(lambda rng: rng.rounded(0.99, 1.01, 4), (1.0 - RATE_BOUND, 1.0 + RATE_BOUND))
"""Quorate's guarantees do not cover more drift than the peers are configured to tolerate."""

_on_links = partial(FaultKind, has_other_side=True, applies_to_workers=True)
_on_cluster = partial(FaultKind, is_cluster_wide=True)

FAULT_KINDS: dict[str, FaultKind] = {
    "partition": _on_links(links.partition, (0.3, 3.0)),
    "partial": _on_links(partial(links.partition, max_links=1), (0.3, 3.0)),
    "one_way": _on_links(links.one_way_partition, (0.3, 3.0)),
    "drop": _on_links(links.reset),
    "half_open": _on_links(links.half_open, (0.2, 2.0)),
    "stall": _on_links(links.stall, (0.05, 1.5)),
    "slow_link": _on_links(links.slow_down, (0.3, 3.0), _seconds(0.02, 0.3, limit=MAX_DELAY_S)),
    "stale_frames": _on_links(links.deliver_stale_frames, None, _seconds(0.05, 0.8, limit=MAX_DELAY_S)),
    "freeze": FaultKind(processes.freeze, (0.1, 6.0), applies_to_workers=True),
    "starve": FaultKind(processes.starve, (1.0, 9.0), _seconds(0.05, 0.4), applies_to_workers=True),
    "kill": FaultKind(processes.outage, (0.0, 2.0)),
    "kill_at": FaultKind(processes.arm_failpoint, (0.5, 5.0), _FAILPOINT, counted_when_triggered=True),
    "power": FaultKind(partial(processes.outage, stop=SimCluster.lose_power), (0.0, 2.0)),
    "power_at": FaultKind(processes.arm_failpoint, (0.5, 5.0), _FAILPOINT, counted_when_triggered=True),
    "torn_write": FaultKind(partial(processes.outage, stop=SimCluster.tear_write), (0.0, 2.0)),
    "kill_all": _on_cluster(processes.site_outage, (0.1, 2.0)),
    "power_all": _on_cluster(partial(processes.site_outage, stop=SimCluster.lose_power), (0.1, 2.0)),
    "restart_alone": FaultKind(processes.restart_alone, (0.5, 4.0)),
    "rolling_restart": _on_cluster(processes.rolling_restart, (1.0, 4.0), _seconds(0.05, 0.8)),
    "kill_twice": FaultKind(processes.kill_twice, (0.5, 2.0), _seconds(0.01, 0.4)),
    "version": FaultKind(processes.change_version, (0.05, 1.0), _RELEASE),
    "faulty_release": FaultKind(processes.install_faulty_release, (1.0, 3.0), _ENTRIES),
    "transfer": _on_cluster(processes.transfer, has_other_side=True),
    "campaign": FaultKind(processes.campaign),
    "overload": FaultKind(processes.overload, None, _count(20, 200)),
    "evict": FaultKind(processes.evict),
    "member": FaultKind(members.change_role, None, _ROLE),
    "revoke": FaultKind(members.revoke),
    "impostor": FaultKind(members.impersonate),
    "wipe": FaultKind(disks.wipe, (0.0, 1.0)),
    "replace": FaultKind(procedures.replace_peer, (0.0, 2.0)),
    "restore": FaultKind(procedures.restore, (1.0, 3.0), _seconds(0.0, 3.0), counted_when_triggered=True),
    "recover": FaultKind(procedures.recover, (1.0, 3.0), _seconds(0.0, 3.0), counted_when_triggered=True),
    "revert": FaultKind(disks.revert, (0.1, 3.0), _either("stopped", 0.5, "running"), counted_when_triggered=True),
    "clone": FaultKind(disks.clone, (0.5, 6.0)),
    "bit_rot": FaultKind(disks.flip_bits, (0.0, 1.0), _count(1, 9)),
    "blob_rot": FaultKind(disks.damage_blobs, None, _count(1, 9)),
    "disk_slow": FaultKind(disks.slow_down, (0.3, 3.0), _seconds(0.005, 0.3, 4, MAX_DELAY_S)),
    "slow_failover": _on_cluster(disks.fail_over_slowly, (4.0, 12.0), _seconds(0.3, 2.0, limit=MAX_DELAY_S)),
    "disk_hang": FaultKind(disks.hang, (0.5, 9.0), _either("history", 0.25, "all")),
    "disk_error": FaultKind(disks.fail, (0.1, 2.0)),
    "disk_full": FaultKind(disks.fill, (0.3, 2.0), _either("enospc", 0.5, "floor")),
    "clock_jump": FaultKind(processes.shift_wall_clock, (0.5, 5.0), _JUMP),
    "clock_jump_all": _on_cluster(processes.shift_wall_clock, (0.5, 9.0), _SITE_JUMP),
    "clock_rate": FaultKind(processes.change_clock_rate, (0.5, 5.0), _RATE),
}
