"""Simulated clients that submit tasks to a peer's outbox or with unique keys."""

import hashlib
from math import inf

from quorate.consensus.protocol.commands import Done, Outcome, Unknown
from quorate.netsim.checkers.core.client_record import OutboxReceipt, UniqueResponse
from quorate.netsim.scenario.operations import OutboxParams, UniqueParams
from quorate.netsim.workload.base import Connection, SingleRequestClient
from quorate.netsim.workload.dags import RETRY, TIMEOUT_MS, new_task
from quorate.netsim.world.workers import HANDLER, MERGE_HANDLER, HandlerBehavior
from quorate.scheduling.model.options import Compensation, PartitionOptions
from quorate.scheduling.model.task import NewTask, TaskId, TaskOptions

COMPENSATION = Compensation(HANDLER, HandlerBehavior(0.05, 0).encode())
"""The task that undoes a duplicate execution when a task ran on both sides of a network partition."""
MAX_TRIES = 10
RESEND_S = 1.0


class OutboxClient(SingleRequestClient):
    """Submits a task to a peer's outbox, and records the peer and the submission's number in that outbox."""

    def send(self, connection: Connection) -> None:
        host = connection.host
        peer = connection.peer
        params = self.operation.params_as(OutboxParams)
        args = HandlerBehavior(params.run_s, params.failures).encode()
        disk = host.disk.wipes
        merge = MERGE_HANDLER if params.on_conflict == "merge" else ""
        partition = PartitionOptions(params.on_partition, params.run_offline, params.on_conflict, merge, COMPENSATION)
        task = NewTask(
            peer.new_id(),
            HANDLER,
            args,
            key=self.key,
            digest=hashlib.blake2b(args, digest_size=16).digest(),
            timeout_ms=TIMEOUT_MS + round(params.run_s * 1000),
            retry=RETRY,
            options=TaskOptions(partition=partition),
        )
        self.record.outbox_keys[task.id] = self.key
        self.record.outbox_owners[task.id] = host.id
        reply = connection.track()
        request = connection.request

        def on_response(outcome: Outcome, index: int) -> None:
            if not isinstance(request.outcome, Unknown):
                reply(outcome, index)
            if isinstance(outcome, Done):
                self.record.outbox_receipts.append(OutboxReceipt(host.id, disk, int(outcome.value[0]), self.key))

        def time_out() -> None:
            # The outbox has no deadline and replies after its flush. The HTTP gateway gives up on a hung disk.
            if not request.response_count and host.boot_id == request.boot_id and host.disk.flushing_since < inf:
                reply(Unknown("the outbox write did not complete"), 0)

        self.world.after(self.world.conditions.deadline_s, time_out)
        peer.outbox.accept(connection.upload_arguments([task]), on_response)


class UniqueKeyClient(SingleRequestClient):
    """Repeats a submission until it is acknowledged, and then once more, as if that response had been lost."""

    _is_answered = False

    def start(self, tries: int = 0) -> None:
        if not self._is_answered and tries < MAX_TRIES:
            super().start()
            self.world.after(RESEND_S, self.start, tries + 1)

    def send(self, connection: Connection) -> None:
        peer = connection.peer
        params = self.operation.params_as(UniqueParams)
        debounce_ms = round(params.debounce_s * 1000)
        debounce_max_ms = round(params.debounce_max_s * 1000)
        options = TaskOptions(unique_key=params.unique_key, debounce_ms=debounce_ms, debounce_max_ms=debounce_max_ms)
        behavior = HandlerBehavior(params.run_s, int(params.fails))
        delay_ms = round(params.delay_s * 1000)
        task = new_task(peer.new_id(), behavior, key=self.key, options=options, delay_ms=delay_ms)
        (task,) = connection.upload_arguments([task])
        sent_at = self.shared.first_sent_at.setdefault(self.key, peer.machine.index)

        def on_response(outcome: Outcome, _index: int) -> None:
            if not isinstance(outcome, Done):
                return
            response = UniqueResponse(self.key, TaskId(outcome.value[0]), sent_at, peer.machine.index, task.args)
            self.record.unique_responses.append(response)
            if not self._is_answered:
                self._is_answered = True
                self.world.after(params.repeat_after_s, SingleRequestClient.start, self)
                if params.fails:
                    self.world.after(params.repeat_after_s, self.retry_once, response.task)

        peer.submit([task], connection.deadline, connection.track(on_response))
