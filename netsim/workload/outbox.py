"""People at sites: they give work to the peer beside them, which takes it in whether it reaches a majority or not.

Law: what is remembered is what somebody at the site was told: which peer has it, under which number.
"""

import hashlib

import msgspec

from quorate.consensus.protocol.commands import Done, Outcome
from quorate.netsim.checkers.core.client_record import ClientRecord, OutboxReceipt
from quorate.netsim.scenario.operations import OutboxParams
from quorate.netsim.scenario.scenario import Operation
from quorate.netsim.workload.dags import RETRY, TIMEOUT_MS
from quorate.netsim.workload.slow_clients import pick_live_host
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.workers import HANDLER, MERGE_HANDLER, HandlerBehavior
from quorate.netsim.world.world import World
from quorate.scheduling.model.options import Compensation, IslandOptions, OnConflict
from quorate.scheduling.model.task import NewTask, TaskOptions

COMPENSATION = Compensation(HANDLER, msgspec.json.encode(HandlerBehavior(0.05, 0)))
"""How any of it is undone."""


def merge_handler_for(rule: OnConflict) -> str:
    """The handler that merges, if any does."""
    return MERGE_HANDLER if rule == "merge" else ""


class SimOutboxClient:
    def __init__(self, world: World, record: ClientRecord) -> None:
        self._world = world
        self._record = record

    def submit(self, operation: Operation, draw: SeededEntropy) -> None:
        machine = pick_live_host(self._world, operation.via, draw)
        if machine is None or machine.peer is None:
            return
        peer, ask = machine.peer, operation.ask if isinstance(operation.ask, OutboxParams) else OutboxParams()
        args = msgspec.json.encode(HandlerBehavior(ask.run_s, ask.failures))
        task = NewTask(
            peer.new_id(),
            HANDLER,
            args,
            key=operation.key,
            digest=hashlib.blake2b(args, digest_size=16).digest(),
            timeout_ms=TIMEOUT_MS + round(ask.run_s * 1000),
            retry=RETRY,
            options=TaskOptions(
                island=IslandOptions(ask.on_partition, ask.run, ask.rule, merge_handler_for(ask.rule), COMPENSATION)
            ),
        )
        self._record.outbox_keys[task.id] = operation.key
        deadline, disk = peer.now() + self._world.conditions.deadline_s, machine.disk.wipes
        asked = self._record.add_request(machine.id, machine.boot_id, operation.do, operation.key, deadline)
        self._world.trace.record(self._world.now, "control", machine.id, do=operation.do, key=operation.key)

        def answered(outcome: Outcome, index: int) -> None:
            self._record.add_response(asked, outcome, index)
            if isinstance(outcome, Done):
                self._record.outbox_receipts.append(
                    OutboxReceipt(machine.id, disk, int(outcome.value[0]), operation.key)
                )

        peer.outbox.accept([task], answered)
        self._world.wake(machine.id)
