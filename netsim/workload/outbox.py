"""A simulated client that submits tasks to a peer's outbox, which stores them until a quorum is reachable.

The client records only which peer stored each submission, and the submission's number in that peer's outbox.
"""

import hashlib
from math import inf

import msgspec

from quorate.consensus.protocol.commands import Done, Outcome, Unknown
from quorate.netsim.checkers.core.client_record import ClientRecord, OutboxReceipt
from quorate.netsim.scenario.operations import OutboxParams
from quorate.netsim.scenario.scenario import Operation
from quorate.netsim.workload.dags import RETRY, TIMEOUT_MS
from quorate.netsim.workload.large_values import upload_arguments
from quorate.netsim.workload.slow_clients import pick_live_host
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.workers import HANDLER, MERGE_HANDLER, HandlerBehavior
from quorate.netsim.world.world import World
from quorate.scheduling.model.options import Compensation, OnConflict, PartitionOptions
from quorate.scheduling.model.task import NewTask, TaskOptions

COMPENSATION = Compensation(HANDLER, msgspec.json.encode(HandlerBehavior(0.05, 0)))
"""The task that undoes a duplicate execution when a task ran on both sides of a network partition."""


def merge_handler_for(rule: OnConflict) -> str:
    """Return the merge handler's name for the `merge` conflict policy, and an empty string otherwise."""
    return MERGE_HANDLER if rule == "merge" else ""


class SimOutboxClient:
    def __init__(self, world: World, record: ClientRecord) -> None:
        self._world = world
        self._record = record

    def submit(self, operation: Operation, rng: SeededEntropy) -> None:
        host = pick_live_host(self._world, operation.via, rng)
        if host is None or host.peer is None:
            return
        peer, params = host.peer, operation.params_as(OutboxParams)
        args = msgspec.json.encode(HandlerBehavior(params.run_s, params.failures))
        merge = merge_handler_for(params.on_conflict)
        partition = PartitionOptions(params.on_partition, params.run_offline, params.on_conflict, merge, COMPENSATION)
        task = NewTask(
            peer.new_id(),
            HANDLER,
            args,
            key=operation.key,
            digest=hashlib.blake2b(args, digest_size=16).digest(),
            timeout_ms=TIMEOUT_MS + round(params.run_s * 1000),
            retry=RETRY,
            options=TaskOptions(partition=partition),
        )
        self._record.outbox_keys[task.id] = operation.key
        self._record.outbox_owners[task.id] = host.id
        deadline, disk = peer.now() + self._world.conditions.deadline_s, host.disk.wipes
        request = self._record.add_request(host.id, host.boot_id, operation.do, operation.key, deadline)
        self._world.trace.record(self._world.now, "control", host.id, do=operation.do, key=operation.key)

        def on_response(outcome: Outcome, index: int) -> None:
            if not isinstance(request.outcome, Unknown):
                self._record.add_response(request, outcome, index)
            if isinstance(outcome, Done):
                self._record.outbox_receipts.append(OutboxReceipt(host.id, disk, int(outcome.value[0]), operation.key))

        def time_out() -> None:
            # The outbox has no deadline and replies after its flush. The HTTP gateway gives up on a hung disk.
            if not request.response_count and host.boot_id == request.boot_id and host.disk.flushing_since < inf:
                self._record.add_response(request, Unknown("the outbox write did not complete"), 0)

        self._world.after(self._world.conditions.deadline_s, time_out)
        peer.outbox.accept(upload_arguments(self._world, peer, operation.key, [task]), on_response)
        self._world.wake(host.id)
