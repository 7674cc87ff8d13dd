"""A simulated client that moves namespaces between the simulated Raft group and other shards.

The Raft group is the default shard. This client plays the other shards, the operator who empties a namespace, and the
applications that keep writing to it, whichever shard owns it. It sends each request once.

Invariant: the other shards follow the protocol. They take over only committed records, and only the owner of a
namespace creates its next record. Their messages may be late, repeated or out of order.
"""

from quorate.consensus.fsm.history.retention import purge_target
from quorate.consensus.fsm.recovery import token_floor
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import (
    Acquire,
    ChangeValue,
    Command,
    DeleteSchedule,
    OpenClientSession,
    OwnerRecord,
    PurgedTask,
    PurgeTasks,
    RecordOwners,
    SetSchedule,
    ShardGroup,
    Submit,
    TransferNamespace,
)
from quorate.netsim.scenario.scenario import LOCAL_SHARD, OTHER_SHARDS
from quorate.netsim.workload.base import Connection, SingleRequestClient
from quorate.netsim.workload.dags import new_task
from quorate.netsim.world.workers import HandlerBehavior
from quorate.scheduling.cron.schedule import ScheduleSpec
from quorate.scheduling.model.effects import DeleteValue, PutValue
from quorate.scheduling.model.task import TaskId

OPERATIONS = (
    "write_namespace", "empty_namespace", "transfer_namespace", "receive_namespace", "return_namespace", "replay_owners"
)  # fmt: skip
"""The key is the namespace."""
WRITES = ("task", "key", "lock", "schedule", "handler")
MAX_TOKENS_USED = 1_000
"""The most tokens that another shard issues before it passes a namespace on."""
MAX_KEYS = 1_000


class ShardClient(SingleRequestClient):
    def send(self, connection: Connection) -> None:
        self._connection = connection
        peer = connection.peer
        namespace = self.key
        do = self.operation.do
        if do == "write_namespace":
            self._write(peer, namespace, self.rng.choice(WRITES))
        elif do == "empty_namespace":
            self._empty(peer, namespace, self._finished_tasks())
        elif do == "transfer_namespace":
            # The proposer checks only the task history. The state machine must find all other data.
            if peer.replica.history_complete and not self._finished_tasks():
                self._propose(TransferNamespace(namespace, OTHER_SHARDS[0], peer.machine.index))
        elif do == "receive_namespace":
            self._receive(peer, namespace)
        elif do == "return_namespace":
            self._return(peer, namespace)
        elif records := [record for record in self.shared.owner_records if record.namespace == namespace]:
            self._propose(RecordOwners(tuple(self.rng.choice(records) for _ in range(1 + self.rng.below(3)))))

    def _propose(self, command: Command) -> None:
        connection = self._connection
        reply = connection.track()
        if isinstance(command, Submit):
            connection.request.ids = tuple(task.id for task in command.tasks)
        connection.peer.propose(command, connection.deadline, reply)

    def _finished_tasks(self) -> tuple[PurgedTask, ...]:
        machine = self._connection.peer.machine
        rows = [row for row in self._connection.host.history.latest_rows() if row.namespace == self.key]
        return tuple(purge_target(row) for row in rows if not machine.is_purged(row.end_seq))

    # --- Applications and the operator

    def _write(self, peer: Peer, namespace: str, kind: str) -> None:
        name = f"w{len(self.record.requests)}"
        run_s = self.rng.rounded(0.01, 0.3, 3)
        if kind == "task":
            self._propose(Submit((new_task(peer.new_id(), HandlerBehavior(run_s, 0), namespace=namespace),)))
        elif kind == "key":
            self._propose(ChangeValue(PutValue(namespace, name, b"1")))
        elif kind == "lock":
            self._propose(OpenClientSession(name, 1_000))
            self._propose(Acquire("lock", namespace, (name,), name, "", name, hold_ms=round(run_s * 2_000)))
        elif kind == "schedule":
            spec = ScheduleSpec("every 1s", "UTC", new_task(TaskId(""), HandlerBehavior(run_s, 0), namespace=namespace))
            self._propose(SetSchedule(namespace, name, spec, (peer.scheduling_ms() // 1000 + 1) * 1000))
        else:
            behavior = HandlerBehavior(run_s, 0, stages=1, target=namespace)
            self._propose(Submit((new_task(peer.new_id(), behavior),)))

    def _empty(self, peer: Peer, namespace: str, finished: tuple[PurgedTask, ...]) -> None:
        for schedule in peer.machine.schedules.in_namespace(namespace):
            self._propose(DeleteSchedule(namespace, schedule.name))
        for value in peer.machine.kv.values(namespace, "", "", MAX_KEYS):
            self._propose(ChangeValue(DeleteValue(namespace, value.key)))
        if finished and peer.replica.history_complete:
            self.record.purge_requested.update(task.id for task in finished)
            self._propose(PurgeTasks(finished, peer.machine.index))

    # --- The other shards

    def _receive(self, peer: Peer, namespace: str) -> None:
        """Read the namespace's record from a peer, which may lag behind, and take it over if it is new."""
        record = peer.machine.shards.owners.get(namespace)
        known = self.shared.remote_owners.get(namespace)
        if record is not None and (known is None or record.epoch > known.epoch):
            self.shared.remote_owners[namespace] = record
            self.shared.owner_records.append(record)

    def _return(self, peer: Peer, namespace: str) -> None:
        """Use the namespace and give it back, sometimes by way of a third shard. Then send its latest record."""
        self._receive(peer, namespace)
        while (record := self.shared.remote_owners.get(namespace)) is not None and record.owner != LOCAL_SHARD:
            was_recovered = self.world.conditions.past and self.rng.with_probability(0.3)
            floor = token_floor(peer.wall_ms()) if was_recovered else 0
            tokens = (record.fence, record.version)
            fence, version = (max(token, floor) + self.rng.below(MAX_TOKENS_USED) + 1 for token in tokens)
            to = OTHER_SHARDS[1] if record.owner == OTHER_SHARDS[0] and self.rng.with_probability(0.3) else LOCAL_SHARD
            self.shared.remote_owners[namespace] = OwnerRecord(
                namespace, to, record.epoch + 1, peer.wall_ms(), fence, version
            )
            self.shared.owner_records.append(self.shared.remote_owners[namespace])
        if record is not None and (local := peer.machine.shards.local) is not None:
            # Another shard may also name an unrelated group. It comes too late to replace this one.
            self._propose(RecordOwners((record,), (local.group, ShardGroup(LOCAL_SHARD, "unrelated"))))
