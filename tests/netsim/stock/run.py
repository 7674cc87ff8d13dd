"""Run an unmodified PySyncObj cluster through a scenario generated for Quorate.

To keep the comparison fair, PySyncObj uses batch mode, messages of 500 B to 64 KiB, Quorate's election timeouts and
leader step-down. The simulated kernel writes dirty pages back every five seconds. Faults that need features it lacks
(leadership transfer, disk replacement, admission control) are omitted.
"""

import time
from typing import Any, NamedTuple

from pysyncobj.config import FAIL_REASON

from quorate.netsim.runner.play import play
from quorate.netsim.runner.profiles import PROFILES
from quorate.netsim.runner.swarm import generate_scenario
from quorate.netsim.scenario.scenario import Fault, Scenario
from quorate.netsim.world.host import NOT_OBSERVED, SimHost
from quorate.netsim.world.world import World
from tests.netsim.stock.invariants import RaftInvariants
from tests.netsim.stock.peer import StockPeer

COMPARED = ("plain", "pipelining", "compaction", "kill-anywhere", "power", "stale-frames", "five")
FAULTS = {
    "kill", "kill_at", "kill_twice", "power", "torn_write", "kill_all", "power_all", "rolling_restart", "freeze",
    "partition", "one_way", "partial", "drop", "stall", "slow_link", "half_open", "stale_frames",
}  # fmt: skip
DEFINITE_REJECTIONS = {
    FAIL_REASON.QUEUE_FULL,
    FAIL_REASON.MISSING_LEADER,
    FAIL_REASON.DISCARDED,
    FAIL_REASON.NOT_LEADER,
    FAIL_REASON.REQUEST_DENIED,
}
WRITE_BACK_S = 5.0
COMMAND_EVERY_S = 0.04
FILLER_BYTES = 300
SETTLE_S = 40.0


class StockWorld(World):
    """A simulation whose hosts run unmodified PySyncObj peers."""

    def __init__(self, scenario: Scenario) -> None:
        super().__init__(scenario.seed, conditions=scenario.conditions)
        self.invariants = RaftInvariants(self)
        self.cannot_start: dict[str, str] = {}
        self.after(WRITE_BACK_S, self._write_back)
        self.after(1.0, self._compare_logs)

    def _open(self, host: SimHost, found: bool) -> None:
        host.disk.attach(lambda _ticket: None, lambda _error: None)
        try:
            peer: Any = StockPeer(self, host, self.invariants.applied, self.conditions.snapshot_entries)
        except Exception as error:  # noqa: BLE001 - corrupt files can cause any exception
            self.cannot_start[host.id] = f"{type(error).__name__}: {error}"
            self.invariants.report("starts", f"{host.id} cannot read its files: {self.cannot_start[host.id]}")
            return
        host.peer = peer
        host.observed = NOT_OBSERVED
        self.trace.record(self.now, "start", host.id, found=int(found))
        self.network.dial_all(host.id)
        self.wake(host.id)

    def end_process(self, host: SimHost, how: str) -> None:
        super().end_process(host, how)
        if how == "power":
            self.invariants.forget(host.id)

    def _write_back(self) -> None:
        for host in self.hosts.values():
            for file in host.disk.files.values():
                file.unsynced.clear()
        self.after(WRITE_BACK_S, self._write_back)

    def _compare_logs(self) -> None:
        self.invariants.log_matching()
        self.after(1.0, self._compare_logs)


class Load:
    """Submits a command to a random running peer about every 40 ms."""

    def __init__(self, world: StockWorld, until_s: float) -> None:
        self._world = world
        self._until = until_s
        self._rng = world.stream("commands")
        self.number = 0
        self.acknowledged: set[int] = set()
        self.rejected: set[int] = set()
        self.open: dict[int, tuple[str, int]] = {}
        world.after(1.0, self._next)

    def _next(self) -> None:
        if self._world.now < self._until:
            live = self._world.live()
            if live:
                self.put(live[int(self._rng.random() * len(live))])
            self._world.after(COMMAND_EVERY_S * 2.0 * self._rng.random(), self._next)

    def put(self, host: SimHost) -> int:
        self.number += 1
        number = self.number
        self.open[number] = (host.id, host.boot_id)

        def answered(_result: object, error: int) -> None:
            self.open.pop(number, None)
            if error == FAIL_REASON.SUCCESS:
                self.acknowledged.add(number)
            elif error in DEFINITE_REJECTIONS:
                self.rejected.add(number)

        peer: Any = host.peer
        self._world.call_catching_kill(peer.put, number, bytes(int(self._rng.random() * FILLER_BYTES)), answered)
        self._world.wake(host.id)
        return number

    def unanswered_count(self) -> int:
        """Count the commands that got no response, ignoring those sent to a peer that has since restarted."""
        return sum(self._world.hosts[peer].boot_id == incarnation for peer, incarnation in self.open.values())


def run_stock(seed: int, profile: str) -> dict[str, str]:
    """Run one seed and return the first violation of each invariant."""
    scenario = generate_scenario(seed, PROFILES[profile])
    world = StockWorld(scenario)
    for peer in world.ids:
        world.try_start(peer)
    for fault in scenario.faults:
        if fault.do in FAULTS:
            world.after(fault.at, _inject, world, fault)
    load = Load(world, scenario.seconds)
    world.run(scenario.seconds)
    world.heal_everything()
    _settle(world, load)
    if load.unanswered_count():
        world.invariants.report(
            "answered", f"{load.unanswered_count()} commands were never answered although their peer kept running"
        )
    world.invariants.log_matching()
    if not load.acknowledged:
        world.invariants.report("progress", "no command was acknowledged")
    states = {host.id: host.peer.items for host in world.live()}  # type: ignore[union-attr]  # stock peers
    if states:
        world.invariants.end(states, load.acknowledged, load.rejected)
    return world.invariants.violations


def _inject(world: World, fault: Fault) -> None:
    world.inject(fault)


def _settle(world: StockWorld, load: Load) -> None:
    end = world.now + SETTLE_S
    while world.now < end:
        leaders = [host for host in world.live() if host.peer.role == "leader"]  # type: ignore[union-attr]  # stock peers
        number = load.put((leaders or world.live())[0]) if world.live() else 0
        world.run(3.0)
        states = [host.peer.items for host in world.live()]  # type: ignore[union-attr]  # stock peers
        if number in load.acknowledged and len(states) == len(world.ids) and all(one == states[0] for one in states):
            return
    world.invariants.report("convergence", f"peers did not converge within {SETTLE_S:g} s after all faults were healed")


class Comparison(NamedTuple):
    """The results of running PySyncObj and Quorate on the same seeds of one simulation profile.

    `first` is the lowest seed on which PySyncObj failed. `violations` gives, for each invariant, the number of seeds on
    which PySyncObj violated it.
    """

    profile: str
    seeds: int
    stock_failures: int
    first: int | None
    violations: dict[str, int]
    quorate_failures: int
    seconds: float


def compare(profile: str, seeds: range) -> Comparison:
    started_at, failing_seeds, quorate_failures = time.perf_counter(), [], 0
    violations: dict[str, int] = {}
    for seed in seeds:
        found = run_stock(seed, profile)
        for invariant in found:
            violations[invariant] = violations.get(invariant, 0) + 1
        if found:
            failing_seeds.append(seed)
        quorate_failures += play(generate_scenario(seed, PROFILES[profile])).violation is not None
    first = min(failing_seeds, default=None)
    return Comparison(
        profile, len(seeds), len(failing_seeds), first, violations, quorate_failures, time.perf_counter() - started_at
    )
