"""The registry of fault kinds, and the handle for an active fault."""

from quorate.netsim.scenario.scenario import Fault
from quorate.netsim.scenario.streams import FAULT_STREAMS
from quorate.netsim.world.cluster import SimCluster
from quorate.netsim.world.faults import disks, links, members, processes
from quorate.netsim.world.faults.base import EndFault, FaultKind

FAULT_KINDS: dict[str, type[FaultKind]] = {
    "partition": links.Partition,
    "partial": links.PartialPartition,
    "one_way": links.OneWayPartition,
    "drop": links.ConnectionReset,
    "half_open": links.HalfOpen,
    "stall": links.Stall,
    "slow_link": links.SlowLink,
    "stale_frames": links.StaleFrames,
    "freeze": processes.Freeze,
    "starve": processes.CpuStarvation,
    "kill": processes.Kill,
    "kill_at": processes.KillAt,
    "power": processes.PowerLoss,
    "power_at": processes.PowerLossAt,
    "torn_write": processes.TornWrite,
    "kill_all": processes.KillAll,
    "power_all": processes.PowerLossAll,
    "restart_alone": processes.RestartAlone,
    "rolling_restart": processes.RollingKill,
    "kill_twice": processes.KillTwice,
    "version": processes.VersionChange,
    "transfer": processes.TransferFault,
    "campaign": processes.Campaign,
    "overload": processes.Overload,
    "member": members.MembershipFault,
    "revoke": members.Revoke,
    "impostor": members.Impostor,
    "wipe": disks.Wipe,
    "revert": disks.Revert,
    "clone": disks.Clone,
    "bit_rot": disks.BitRot,
    "disk_slow": disks.DiskSlow,
    "disk_hang": disks.DiskHang,
    "disk_error": disks.DiskError,
    "disk_full": disks.DiskFull,
    "clock_jump": processes.ClockJump,
    "clock_jump_all": processes.ClockJump,
    "clock_rate": processes.ClockRate,
}


class ActiveFault:
    """A fault that has been injected and can be ended."""

    def __init__(self, world: SimCluster, fault: Fault, number: int, end: EndFault) -> None:
        self._world = world
        self._fault = fault
        self._number = number
        self._end: EndFault | None = end

    @property
    def kind(self) -> str:
        return self._fault.do

    @property
    def is_active(self) -> bool:
        return self._end is not None

    def end(self) -> None:
        """End the fault. Further calls do nothing."""
        end, self._end = self._end, None
        if end is None:
            return
        self._world.trace.record(self._world.now, "fault_over", "", **trace_fields(self._fault, self._number))
        end()


def trace_fields(fault: Fault, number: int) -> dict[str, str | int | float]:
    fields: dict[str, str | int | float] = {"n": number, "do": fault.do}
    if fault.on:
        fields["on"] = ", ".join(fault.on)
    if fault.to:
        fields["to"] = ", ".join(fault.to)
    if fault.amount is not None:
        fields["amount"] = fault.amount
    if fault.when:
        fields["when"] = fault.when
    return fields


def inject_fault(world: SimCluster, fault: Fault, number: int) -> ActiveFault | None:
    """Inject a fault now. Returns None if it had no target, and raises `KeyError` for an unknown kind."""
    stream = f"fault {fault.at!r} {FAULT_STREAMS.get(fault.do, fault.do)} {','.join(fault.on)} {','.join(fault.to)}"
    kind = FAULT_KINDS[fault.do](fault, world.stream(stream))
    world.trace.record(world.now, "fault", "", **trace_fields(fault, number))
    end = kind.inject(world)
    if end is None:
        return None
    if not kind.counted_when_triggered:
        world.injected[fault.do] += 1
    return ActiveFault(world, fault, number, end)
