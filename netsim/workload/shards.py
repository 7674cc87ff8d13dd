"""A simulated client that moves namespaces between the simulated Raft group and other shards.

The Raft group is the default shard. This client plays the other shards, the operator who empties a namespace, and the
applications that keep writing to it, whichever shard owns it. It sends each request once.

Invariant: the other shards follow the protocol. They take over only committed records, and only the owner of a
namespace creates its next record. Their messages may be late, repeated or out of order.
"""

import msgspec

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import (
    Acquire,
    ActivateShard,
    ChangeValue,
    Command,
    DeleteSchedule,
    Done,
    OpenClientSession,
    Outcome,
    OwnerRecord,
    PurgeTasks,
    RecordOwners,
    SetSchedule,
    ShardGroup,
    Submit,
    TransferNamespace,
)
from quorate.netsim.checkers.core.client_record import ClientRecord, NamespaceWrite
from quorate.netsim.scenario.scenario import LOCAL_SHARD, OTHER_SHARDS, Operation
from quorate.netsim.workload.dags import TIMEOUT_MS
from quorate.netsim.workload.slow_clients import pick_live_host
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import HANDLER, HandlerBehavior
from quorate.netsim.world.world import World
from quorate.scheduling.cron.schedule import ScheduleSpec
from quorate.scheduling.model.effects import DeleteValue, PutValue
from quorate.scheduling.model.task import NewTask, TaskId

ACTIVATION_INTERVAL_S = 0.25
WRITES = ("task", "key", "lock", "schedule", "handler")
MAX_TOKENS_USED = 1_000
"""The most tokens that another shard issues before it passes a namespace on."""
MAX_KEYS = 1_000


class ShardClient:
    def __init__(self, world: World, record: ClientRecord) -> None:
        self._world = world
        self._record = record
        self._remote = record.remote_owners
        self._sent: list[OwnerRecord] = []
        """Every record that the other shards have seen or created, for sending it again later."""
        if world.conditions.sharded:
            self._activate()

    def _activate(self) -> None:
        leader = self._world.leader()
        local = None if leader is None else leader.machine.shards.local
        if leader is not None and local is not None:
            if local.is_active:
                return
            self._propose(leader, ActivateShard())
        self._world.after(ACTIVATION_INTERVAL_S, self._activate)

    def send(self, operation: Operation, rng: SeededEntropy) -> None:
        host, namespace = pick_live_host(self._world, operation.via, rng), operation.key
        if host is None or (peer := host.peer) is None:
            return
        self._world.trace.record(self._world.now, "control", host.id, do=operation.do, key=namespace)
        if operation.do == "write_namespace":
            self._write(peer, namespace, rng.choice(WRITES), rng)
        elif operation.do == "empty_namespace":
            self._empty(peer, namespace, _finished_tasks(host, peer, namespace))
        elif operation.do == "transfer_namespace":
            # The proposer checks only the task history. The state machine must find all other data.
            if peer.replica.history_complete and not _finished_tasks(host, peer, namespace):
                self._propose(peer, TransferNamespace(namespace, OTHER_SHARDS[0], peer.machine.index))
        elif operation.do == "receive_namespace":
            self._receive(peer, namespace)
        elif operation.do == "return_namespace":
            self._return(peer, namespace, rng)
        elif records := [record for record in self._sent if record.namespace == namespace]:
            self._propose(peer, RecordOwners(tuple(rng.choice(records) for _ in range(1 + rng.below(3)))))

    def _propose(self, peer: Peer, command: Command, write: NamespaceWrite | None = None) -> None:
        deadline = peer.now() + self._world.conditions.deadline_s
        boot_id = self._world.hosts[peer.id].boot_id
        request = self._record.add_request(peer.id, boot_id, type(command).__name__, "", deadline)
        if isinstance(command, Submit):
            request.ids = tuple(task.id for task in command.tasks)

        def on_response(outcome: Outcome, index: int) -> None:
            self._record.add_response(request, outcome, index)
            if write is not None and isinstance(outcome, Done):
                self._record.namespace_writes.append(write._replace(at_response=self._remote.get(write.namespace)))

        self._world.wake(peer.id)
        peer.propose(command, deadline, on_response)

    # --- Applications and the operator

    def _write(self, peer: Peer, namespace: str, kind: str, rng: SeededEntropy) -> None:
        name, run_s = f"w{len(self._record.requests)}", round(rng.between(0.01, 0.3), 3)
        write = NamespaceWrite(namespace, kind, self._remote.get(namespace))
        if kind == "task":
            self._propose(peer, Submit((_task(peer.new_id(), namespace, HandlerBehavior(run_s, 0)),)), write)
        elif kind == "key":
            self._propose(peer, ChangeValue(PutValue(namespace, name, b"1")), write)
        elif kind == "lock":
            self._propose(peer, OpenClientSession(name, 1_000))
            self._propose(
                peer, Acquire("lock", namespace, (name,), name, "", name, hold_ms=round(run_s * 2_000)), write
            )
        elif kind == "schedule":
            spec = ScheduleSpec("every 1s", "UTC", _task(TaskId(""), namespace, HandlerBehavior(run_s, 0)))
            self._propose(peer, SetSchedule(namespace, name, spec, (peer.scheduling_ms() // 1000 + 1) * 1000), write)
        else:
            behavior = HandlerBehavior(run_s, 0, stages=1, target=namespace)
            self._propose(peer, Submit((_task(peer.new_id(), "default", behavior),)))

    def _empty(self, peer: Peer, namespace: str, finished: tuple[tuple[TaskId, int], ...]) -> None:
        for schedule in peer.machine.schedules.in_namespace(namespace):
            self._propose(peer, DeleteSchedule(namespace, schedule.name))
        for value in peer.machine.kv.values(namespace, "", "", MAX_KEYS):
            self._propose(peer, ChangeValue(DeleteValue(namespace, value.key)))
        if finished and peer.replica.history_complete:
            self._record.purge_requested.update(task for task, _ in finished)
            self._propose(peer, PurgeTasks(finished, peer.machine.index))

    # --- The other shards

    def _receive(self, peer: Peer, namespace: str) -> None:
        """Read the namespace's record from a peer, which may lag behind, and take it over if it is new."""
        record, known = peer.machine.shards.owners.get(namespace), self._remote.get(namespace)
        if record is not None and (known is None or record.epoch > known.epoch):
            self._remote[namespace] = record
            self._sent.append(record)

    def _return(self, peer: Peer, namespace: str, rng: SeededEntropy) -> None:
        """Use the namespace and give it back, sometimes by way of a third shard. Then send its latest record."""
        self._receive(peer, namespace)
        while (record := self._remote.get(namespace)) is not None and record.owner != LOCAL_SHARD:
            fence, version = (token + rng.below(MAX_TOKENS_USED) + 1 for token in (record.fence, record.version))
            self._record.remote_tokens += [
                (namespace, "fencing token", record.fence + 1, fence),
                (namespace, "key version", record.version + 1, version),
            ]
            to = OTHER_SHARDS[1] if record.owner == OTHER_SHARDS[0] and rng.with_probability(0.3) else LOCAL_SHARD
            self._remote[namespace] = OwnerRecord(namespace, to, record.epoch + 1, peer.wall_ms(), fence, version)
            self._sent.append(self._remote[namespace])
        if record is not None and (local := peer.machine.shards.local) is not None:
            # Another shard may also name an unrelated group. It comes too late to replace this one.
            self._propose(peer, RecordOwners((record,), (local.group, ShardGroup(LOCAL_SHARD, "unrelated"))))


def _task(task: TaskId, namespace: str, behavior: HandlerBehavior) -> NewTask:
    return NewTask(task, HANDLER, msgspec.json.encode(behavior), namespace=namespace, timeout_ms=TIMEOUT_MS)


def _finished_tasks(host: SimHost, peer: Peer, namespace: str) -> tuple[tuple[TaskId, int], ...]:
    rows = [row for row in host.history.latest_rows() if row.namespace == namespace]
    return tuple((row.id, row.end_seq) for row in rows if not peer.machine.is_purged(row.end_seq))
