"""Check that finished tasks stay within their byte limits.

Invariants:
- While the tombstones exceed `Limits.tombstone_bytes`, only young ones and those with dependent tasks remain.
- The finished tasks that a peer still serves from its history fit in `Limits.history_bytes`.
"""

from quorate.consensus.fsm.tasks.tombstones import MIN_TOMBSTONE_MS, TOMBSTONE_MS
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World

GRACE_MS = 1_000
"""Housekeeping may spread its work over several log entries."""


class RetentionBounded(Checker):
    name = "retention_bounded"
    trigger = CheckTrigger.PERIODIC

    def __init__(self, world: World) -> None:
        self._world = world

    def step(self, host: SimHost) -> None:
        assert host.peer is not None
        machine = host.peer.machine
        limit = machine.limits.tombstone_bytes
        size = sum([tombstone.payload_bytes for tombstone in machine.tombstones.values()])
        if size <= limit:
            return
        for tombstone in machine.tombstones.values():
            age_ms = machine.elapsed - (tombstone.until_elapsed - TOMBSTONE_MS)
            if age_ms > MIN_TOMBSTONE_MS + GRACE_MS and not machine.dependent_count(tombstone.id):
                raise Violation(
                    self.name,
                    (
                        f"peer {host.id} still has the tombstone of task {tombstone.id} after {age_ms} ms, although "
                        f"its tombstones take {size} bytes (limit {limit})"
                    ),
                )

    def end(self) -> None:
        for host in self._world.live():
            assert host.peer is not None
            machine = host.peer.machine
            limit, floor = machine.limits.history_bytes, machine.history_floor()[0]
            rows = [row for row in host.history.latest_rows() if floor < row.end_seq <= machine.end_seq]
            size = sum([len(row.args) + len(row.result or b"") for row in rows])
            if size > limit:
                raise Violation(self.name, f"peer {host.id} retains {size} bytes of finished tasks (limit {limit})")
