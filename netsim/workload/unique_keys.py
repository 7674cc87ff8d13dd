"""A simulated client that submits tasks with unique keys, delays and debouncing.

The client repeats each request until it is acknowledged, and then once more, as if that response had been lost.
"""

import msgspec

from quorate.consensus.protocol.commands import Done, Outcome
from quorate.netsim.checkers.core.client_record import ClientRecord, UniqueResponse
from quorate.netsim.scenario.operations import UniqueParams
from quorate.netsim.scenario.scenario import Operation
from quorate.netsim.workload.dags import TIMEOUT_MS
from quorate.netsim.workload.large_values import upload_arguments
from quorate.netsim.workload.slow_clients import pick_live_host
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.workers import HANDLER, HandlerBehavior
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import NewTask, TaskId, TaskOptions

MAX_TRIES = 10
RESEND_S = 1.0


class UniqueKeyClient:
    def __init__(self, world: World, record: ClientRecord) -> None:
        self._world = world
        self._record = record
        self._first_sent_at: dict[str, int] = {}
        """The log index that had been applied when each idempotency key was first sent."""
        self._answered: set[str] = set()

    def submit(self, operation: Operation, rng: SeededEntropy, tries: int = 0) -> None:
        if operation.key not in self._answered and tries < MAX_TRIES:
            self._send(operation, "any" if tries else operation.via, rng)
            self._world.after(RESEND_S, self.submit, operation, rng, tries + 1)

    def _send(self, operation: Operation, via: str, rng: SeededEntropy) -> None:
        host = pick_live_host(self._world, via, rng)
        if host is None or host.peer is None:
            return
        peer, key = host.peer, operation.key
        params = operation.params_as(UniqueParams)
        task = NewTask(
            peer.new_id(),
            HANDLER,
            msgspec.json.encode(HandlerBehavior(params.run_s, int(params.fails))),
            key=key,
            timeout_ms=TIMEOUT_MS,
            options=TaskOptions(
                unique_key=params.unique_key,
                debounce_ms=round(params.debounce_s * 1000),
                debounce_max_ms=round(params.debounce_max_s * 1000),
            ),
            delay_ms=round(params.delay_s * 1000),
        )
        (task,) = upload_arguments(self._world, peer, key, [task])
        self._record.delays_ms[task.id] = task.delay_ms
        sent_at = self._first_sent_at.setdefault(key, peer.machine.index)
        deadline = peer.now() + self._world.conditions.deadline_s
        request = self._record.add_request(host.id, host.boot_id, operation.do, key, deadline)
        self._world.trace.record(self._world.now, "control", host.id, do=operation.do, key=key)

        def on_response(outcome: Outcome, index: int) -> None:
            self._record.add_response(request, outcome, index)
            if not isinstance(outcome, Done):
                return
            returned = TaskId(outcome.value[0])
            self._record.unique_responses.append(UniqueResponse(key, returned, sent_at, peer.machine.index, task.args))
            if key not in self._answered:
                self._answered.add(key)
                self._world.after(params.repeat_after_s, self._send, operation, "any", rng)
                if params.fails:
                    self._world.after(params.repeat_after_s, self._retry, returned, rng)

        peer.submit([task], deadline, on_response)
        self._world.wake(host.id)

    def _retry(self, task: TaskId, rng: SeededEntropy) -> None:
        host = pick_live_host(self._world, "any", rng)
        if host is not None and host.peer is not None:
            host.peer.retry(task, host.peer.now() + self._world.conditions.deadline_s, lambda _outcome, _index: None)
            self._world.wake(host.id)
