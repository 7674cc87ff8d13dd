"""Liveness checks: after all faults have ended, every accepted task ends and all replicas converge.

The runner advances the simulation until every liveness condition holds, for at most `SETTLE_WITHIN_S`, and then runs
the final checks.
"""

from collections import Counter
from collections.abc import Mapping

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.checker import Checker, TaskEventChecker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.history import HistoryRow, ShareId
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import TERMINAL_STATES, Task, TaskId

SETTLE_WITHIN_S = 60.0
"""Virtual seconds that the cluster may take to settle after the last fault ends."""
MAX_LAG_MS = 3_000
"""How far one replica of an idle cluster may lag behind another, measured by the time of its last applied entry."""
MAX_LAG_ENTRIES = 3
"""A replica that lags by at most this many entries may exceed `MAX_LAG_MS`."""
BUSY_LOOP_STEPS = 5_000
"""If the peers run more event-loop iterations than this in 100 ms of simulated time, they are in a busy loop."""


def detect_busy_loop(world: World) -> None:
    """Make the simulation raise `Violation` if the peers run in a busy loop while simulated time barely advances."""
    slot = 0
    steps = 0

    def count(_host: SimHost) -> None:
        nonlocal slot, steps
        now = int(world.now * 10.0)
        slot, steps = now, steps + 1 if slot == now else 0
        if steps >= BUSY_LOOP_STEPS:
            raise Violation("progress", f"busy loop: {BUSY_LOOP_STEPS} steps within 100 ms")

    world.watchers.append(count)


class ReplicasConverge(Checker):
    def outstanding(self) -> str:
        peers = self.world.live_peers()
        if len(peers) != len(self.world.ids):
            down = sorted(set(self.world.ids) - {peer.id for peer in peers})
            return f"not all {len(self.world.ids)} peers are running; down: {', '.join(down)}"
        peers = [host.live_peer for host in self.world.live_replicas()]
        if len({(peer.machine.index, peer.machine.state_hash) for peer in peers}) != 1:
            positions = [
                f"{peer.id}: {peer.raft.role}, term {peer.raft.term}, applied index {peer.machine.index}"
                for peer in peers
            ]
            return f"replicas differ; {'; '.join(positions)}"
        return ""

    def end(self) -> None:
        """Check that the replicas have converged.

        A small lag is allowed, because timers and schedules can append entries at any moment.
        """
        peers = self.world.live_peers()
        if len(peers) != len(self.world.ids):
            super().end()
        peers = [host.live_peer for host in self.world.live_replicas()]
        behind = min(peers, key=lambda peer: peer.machine.index).machine
        ahead = max(peers, key=lambda peer: peer.machine.index)
        age_ms = ahead.replica.cluster_time.elapsed() - ahead.machine.elapsed
        # The entries of an idle cluster are far apart, so a lag of a few entries can span a long time.
        is_far_behind = (
            ahead.machine.index - behind.index > MAX_LAG_ENTRIES and ahead.machine.elapsed - behind.elapsed > MAX_LAG_MS
        )
        if is_far_behind or age_ms > MAX_LAG_MS:
            super().end()


class TasksFinish(Checker):
    def outstanding(self) -> str:
        for host in self.world.live():
            for task in host.live_peer.machine.tasks.values():
                if task.state not in TERMINAL_STATES:
                    return f"task {task.id} has not ended on peer {host.id}: {task.state} {task.reason}".rstrip()
        return ""


class HistoriesEqual(TaskEventChecker):
    _expired_at_submission: dict[TaskId, Mapping[ShareId, int]] = {}
    """For each task with a key, the `end_seq` up to which each share had expired early when the task was accepted."""

    def on_task_event(self, event: TaskEvent) -> None:
        if event.kind == "submitted" and event.record.key:
            # The peer that emitted the event may have crashed, and the one being checked may lag behind.
            machines = [host.peer.machine for host in self.world.all_hosts.values() if host.peer is not None]
            newest = max(machines, key=lambda machine: machine.index)
            self._expired_at_submission[event.task] = newest.history_floor().end_seqs

    def outstanding(self) -> str:
        for host in self.world.live():
            if not host.live_peer.replica.history_complete:
                return f"peer {host.id} has gaps in its history of finished tasks"
        return ""

    def end(self) -> None:
        """Check that all peers store identical records of finished tasks, with no idempotency key used twice.

        A key may be used again once the retention period of its earlier task has passed, or once a full history has
        expired that task. In the `retention` profile, `RetentionKept` checks that the cluster reports such an expiry.
        """
        super().end()
        first_rows: dict[int, HistoryRow] = {}
        for host in self.world.live():
            keys: dict[tuple[str, str], Task] = {}
            machine = host.live_peer.machine
            rows = {row.end_seq: row for row in host.history.read_page(0, machine.end_seq, 1 << 40).rows}
            floor = machine.deletion_floor()
            for seq in range(1, machine.end_seq + 1):
                row = rows.get(seq)
                if machine.is_purged(seq):
                    if row is not None:
                        raise self.violation(
                            f"peer {host.id} still has task {_task_of(row)} in its task history (row {seq}), although "
                            "the task was purged"
                        )
                    continue
                if row is None and (written := self.world.history_rows.get(seq)) and not floor.retains(written):
                    continue  # A history may delete an expired row, and a backup omits it.
                if row is None:
                    raise self.violation(f"peer {host.id} is missing row {seq} of the task history")
                first = first_rows.setdefault(seq, row)
                if first != row:
                    raise self.violation(
                        f"row {seq} of the task history differs between peer {host.id} and other peers: "
                        f"{_difference(first, row)}"
                    )
                if isinstance(row, Task) and row.key:
                    self._check_key(keys.get((row.namespace, row.key), row), row, machine.limits.history_ms)
                    keys[row.namespace, row.key] = row
            self._check_one_row_per_task([row for row in rows.values() if floor.retains(row)])

    def _check_one_row_per_task(self, rows: list[HistoryRow]) -> None:
        """SQLite keeps only the newer of two such rows, so every backup would lack the older one."""
        for task, count in Counter(row.id for row in rows if isinstance(row, Task)).most_common(1):
            if count > 1:
                raise self.violation(f"the task history retains {count} rows of task {task}")

    def _check_key(self, earlier: Task, row: Task, retention_ms: int) -> None:
        expired = self._expired_at_submission.get(row.id, {})
        if earlier.end_seq <= expired.get((earlier.is_failure, earlier.namespace), 0):
            return
        lifetime_ms = wall_ms_of(row.ended_stamp) - wall_ms_of(row.submitted_stamp)
        age_ms = row.ended_age - lifetime_ms - earlier.ended_age
        if earlier.id != row.id and age_ms < retention_ms:
            raise self.violation(f"idempotency key {row.key} belongs to two tasks: {earlier.id} and {row.id}")


def _task_of(row: HistoryRow) -> str:
    return row.id if isinstance(row, Task) else row.task


def _difference(first: HistoryRow, row: HistoryRow) -> str:
    """Describe the first field in which two records differ."""
    for field in row.__struct_fields__:
        expected = getattr(first, field, None)
        other = getattr(row, field)
        if expected != other:
            return f"{field} of {_task_of(row)} is {other!r}, but {expected!r} on other peers"
    return ""
