"""Start a simulated client for each operation of a scenario.

When the workload stops, an operator removes all pauses, schedules and quotas, so that every task can finish.
"""

from collections.abc import Iterator, Sequence

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import (
    ActivateShard,
    Cancel,
    Command,
    DeleteSchedule,
    MakeReady,
    Resume,
    SetNamespace,
)
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.proposer import ignore
from quorate.netsim.scenario.scenario import Operation, TaskFlow
from quorate.netsim.scenario.streams import OPERATION_STREAMS
from quorate.netsim.workload import controls, sessions, shards, temporary
from quorate.netsim.workload.backups import BackupClient
from quorate.netsim.workload.base import SharedState, SimClient
from quorate.netsim.workload.coordination.barriers import BarrierClient, CounterClient, VoteClient
from quorate.netsim.workload.coordination.locks import LockClient
from quorate.netsim.workload.operators import Operator
from quorate.netsim.workload.slow_clients import SlowSubscriber, SlowWaiter
from quorate.netsim.workload.submissions import OutboxClient, UniqueKeyClient
from quorate.netsim.workload.tasks import TaskClient
from quorate.netsim.workload.workflows import UpdateClient, WorkflowClient
from quorate.netsim.world.workflows import WORKFLOWS

BURST_GAP_S = 0.005
"""The time between the session requests of a burst, which gives each one its own log entry."""
ACTIVATION_INTERVAL_S = 0.25
CLEANUP_INTERVAL_S = 0.5
READY_QUARANTINED_AFTER_S = 15.0
"""Time from the end of the workload until the cluster has recorded every peer failure."""
DELETE_SCHEDULES_AFTER_S = 6.0
"""Time from the end of the workload until the cluster has processed every overdue scheduled run."""
CANCEL_DISTURBED_AFTER_S = 10.0
"""Time from the end of the workload until most workflows that can end by themselves have done so."""
CLEANUP = "cleanup of pauses, quotas and schedules has not finished"

ADMINISTRATIVE: dict[str, type[SimClient]] = {
    **dict.fromkeys(controls.OPERATIONS, controls.ControlClient),
    **dict.fromkeys(("kv_put", "kv_get"), controls.KvClient),
    **dict.fromkeys(shards.OPERATIONS, shards.ShardClient),
    "deploy": controls.Deployer,
    "submit_unique": UniqueKeyClient,
}
"""The operations after which the operator cleans up."""
CLIENTS: dict[str, type[SimClient]] = {
    **dict.fromkeys(("submit", "cancel", "retry", "read", "get", "list"), TaskClient),
    "wait": SlowWaiter,
    "subscribe": SlowSubscriber,
    **ADMINISTRATIVE,
    "run_workflow": WorkflowClient,
    "send_updates": UpdateClient,
    "submit_outbox": OutboxClient,
    "backup": BackupClient,
    "intervene": Operator,
    "acquire": LockClient,
    "arrive": BarrierClient,
    "vote": VoteClient,
    "increment": CounterClient,
    **dict.fromkeys(sessions.OPERATIONS, sessions.SessionRequestClient),
    **dict.fromkeys(temporary.OPERATIONS, temporary.WorkerOperator),
}
"""The client of each value of `Operation.do`."""


class SimClients(SharedState):
    """All clients of one simulation."""

    def start(self, operations: Sequence[Operation]) -> None:
        self.world.send_burst = self._send_burst
        self.pending[CLEANUP] = any(operation.do in ADMINISTRATIVE for operation in operations)
        if self.world.conditions.sharded:
            self._activate_shard()
        for operation in operations:
            self._schedule(operation)

    def _schedule(self, operation: Operation) -> None:
        label = OPERATION_STREAMS.get(operation.do, operation.do)
        rng = self.world.stream(f"operation {operation.at!r} {label} {operation.key} {operation.via}")
        self.world.after(operation.at - self.world.now, CLIENTS[operation.do](self, operation, rng).start)

    def _send_burst(self, peer: PeerId, count: int) -> None:
        """Send a number of submissions to one peer at once or, in a run without tasks, of session requests."""
        now = self.world.now
        for n in range(count):
            if self.world.conditions.raft_only:
                self._schedule(Operation(at=now + n * BURST_GAP_S, do="open_session", via=peer, key="burst"))
            else:
                key = f"burst {now:.6f} {peer} {n}"
                operation = Operation(at=now, do="submit", via=peer, key=key, flow=TaskFlow(run_s=0.001))
                TaskClient(self, operation, self.world.stream(key)).start()

    def stop(self) -> None:
        """Stop the workload. Submissions with an unknown outcome are still resent."""
        self.is_running = False
        if self.pending[CLEANUP]:
            self._clean_up(self.world.now + DELETE_SCHEDULES_AFTER_S, 0)
        self.world.after(READY_QUARANTINED_AFTER_S, self._ready_quarantined)
        if self.disturbed_roots:
            self.world.after(CANCEL_DISTURBED_AFTER_S, self._cancel_disturbed)

    def outstanding(self) -> str:
        """Describe what the clients are still waiting for, or return an empty string."""
        if unknown := sorted(self.submitted.keys() - self.accepted.keys() - self.rejected):
            return f"{len(unknown)} submissions still have an unknown outcome, including {unknown[0]}"
        return ", ".join(f"{count:d} {description}" for description, count in self.pending.items() if count)

    # --- The operator

    def _propose(self, leader: Peer, commands: Sequence[Command]) -> None:
        for command in commands:
            leader.propose(command, leader.now() + self.world.conditions.deadline_s, ignore)
        self.world.wake(leader.id)

    def _activate_shard(self) -> None:
        if (leader := self.world.leader()) and (local := leader.machine.shards.local):
            if local.is_active:
                return
            self._propose(leader, [ActivateShard()])
        self.world.after(ACTIVATION_INTERVAL_S, self._activate_shard)

    def _ready_quarantined(self) -> None:
        """Make tasks ready that were quarantined because injected faults killed the peers that ran them."""
        if leader := self.world.leader():
            for task in [task for task in leader.machine.tasks.values() if task.reason == "quarantined"]:
                self._propose(leader, [MakeReady(task.id)])

    def _cancel_disturbed(self) -> None:
        """Cancel the workflows that an operator has disturbed. A retry can outlive the client that was to end one."""
        self.world.after(CLEANUP_INTERVAL_S, self._cancel_disturbed)
        if leader := self.world.leader():
            tasks = [task for task in leader.machine.tasks.values() if task.handler in WORKFLOWS]
            self._propose(leader, [Cancel(task.id) for task in tasks if task.id in self.disturbed_roots])

    def _clean_up(self, schedules_at: float, clean_checks: int) -> None:
        leader = self.world.leader()
        is_due = self.world.now >= schedules_at
        for host in self.world.hosts.values():
            for schedule in host.deployed.schedules if host.deployed and is_due else ():
                controls.deploy(self.world, host, schedule.name, 0)
        commands = list(_cleanup_commands(leader, schedules=is_due)) if leader else []
        if leader:
            self._propose(leader, commands)
        # A late request may still commit, so wait until nothing has changed for a full request deadline.
        clean_checks = clean_checks + 1 if leader and is_due and not commands else 0
        if clean_checks * CLEANUP_INTERVAL_S > self.world.conditions.deadline_s:
            del self.pending[CLEANUP]
        else:
            self.world.after(CLEANUP_INTERVAL_S, self._clean_up, schedules_at, clean_checks)


def _cleanup_commands(leader: Peer, *, schedules: bool) -> Iterator[Command]:
    for paused in leader.machine.pauses.values():
        yield Resume(paused.kind, paused.name)  # type: ignore[arg-type]  # stored kinds are valid
    for namespace in leader.machine.namespaces.values():
        if namespace.live or namespace.running or namespace.rate:
            yield SetNamespace(namespace.name, namespace.weight)
    for schedule in leader.machine.schedules.in_namespace("") if schedules else ():
        yield DeleteSchedule(schedule.namespace, schedule.name)
