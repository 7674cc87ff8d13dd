"""Liveness checks: after healing, every accepted task ends and all replicas converge.

The runner advances the simulation until no checker has anything outstanding, for at most `SETTLE_WITHIN_S`, and then
runs the final checks.
"""

from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TERMINAL_STATES, Task, TaskId

SETTLE_WITHIN_S = 60.0
"""Virtual seconds that the cluster may take to settle after the last fault ends."""
MAX_LAG_MS = 3_000
"""Maximum difference in cluster time between two replicas of an idle cluster."""


class LivenessChecker:
    """Base class for conditions that must eventually hold after healing."""

    name: str
    trigger = CheckTrigger.END

    def __init__(self, world: World) -> None:
        self._world = world

    def outstanding(self) -> str:
        """Describe what has not settled yet, or return an empty string."""
        return ""

    def step(self, host: SimHost) -> None:
        """Do nothing. Progress is not required while faults are active."""

    def end(self) -> None:
        outstanding = self.outstanding()
        if outstanding:
            raise Violation(self.name, outstanding)


class ReplicasConverge(LivenessChecker):
    name = "replicas_converge"

    def outstanding(self) -> str:
        peers = [host.peer for host in self._world.live() if host.peer is not None]
        if len(peers) != len(self._world.ids):
            down = sorted(set(self._world.ids) - {peer.id for peer in peers})
            return f"not all {len(self._world.ids)} peers are running; down: {', '.join(down)}"
        if len({(peer.machine.index, peer.machine.state_hash) for peer in peers}) != 1:
            positions = [
                f"{peer.id}: {peer.raft.role}, term {peer.raft.term}, at {peer.machine.index}" for peer in peers
            ]
            return f"replicas differ; {'; '.join(positions)}"
        return ""

    def end(self) -> None:
        """Check convergence, allowing a small lag because an idle cluster keeps renewing sessions."""
        peers = [host.peer for host in self._world.live() if host.peer is not None]
        elapsed_ms = [peer.machine.elapsed for peer in peers]
        if len(peers) != len(self._world.ids) or max(elapsed_ms) - min(elapsed_ms) > MAX_LAG_MS:
            super().end()


class TasksFinish(LivenessChecker):
    name = "tasks_finish"

    def outstanding(self) -> str:
        for host in self._world.live():
            assert host.peer is not None
            for task in host.peer.machine.tasks.values():
                if task.state not in TERMINAL_STATES:
                    return f"task {task.id} has not ended on {host.id}: {task.state} {task.reason}".rstrip()
        return ""


class HistoriesEqual(LivenessChecker):
    name = "histories_equal"

    def outstanding(self) -> str:
        for host in self._world.live():
            if host.peer is not None and not host.peer.replica.history_complete:
                return f"{host.id} has gaps in its history"
        return ""

    def end(self) -> None:
        """Check that all peers have identical history rows and that no two tasks share an idempotency key."""
        super().end()
        first_rows: dict[int, Task] = {}
        keys: dict[tuple[str, str], TaskId] = {}
        for host in self._world.live():
            assert host.peer is not None
            last_seq = host.peer.machine.end_seq
            rows = {row.end_seq: row for row in host.history.rows_between(0, last_seq, 1 << 40)}
            for seq in range(1, last_seq + 1):
                row = rows.get(seq)
                if host.peer.machine.is_purged(seq):
                    if row is not None:
                        raise Violation(self.name, f"{host.id} still has the purged history row {seq} (task {row.id})")
                    continue
                if row is None:
                    raise Violation(self.name, f"{host.id} is missing history row {seq}")
                first = first_rows.setdefault(seq, row)
                if first != row:
                    raise Violation(
                        self.name, f"{host.id} has a different history row {seq}: {_difference(first, row)}"
                    )
                if row.key and keys.setdefault((row.namespace, row.key), row.id) != row.id:
                    raise Violation(
                        self.name, f"key {row.key} belongs to {keys[row.namespace, row.key]} and to {row.id}"
                    )


def _difference(first: Task, row: Task) -> str:
    """Describe the first field in which two records differ."""
    for field in row.__struct_fields__:
        expected, other = getattr(first, field), getattr(row, field)
        if expected != other:
            return f"{field} of {row.id} is {other!r}, but {expected!r} on other peers"
    return ""
