"""A simulated client that submits one scripted workflow, signals it, and cancels or retries it.

Invariant: each request is repeated with its idempotency key until the cluster gives a final answer. A signal is sent
only after the previous one was acknowledged, so the workflow must read the values 1, 2, 3 and so on.
"""

from collections.abc import Callable

import msgspec

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Cancel, Done, IdempotentCommand, Outcome, Refused, SendSignal
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.scenario.operations import WorkflowParams
from quorate.netsim.scenario.scenario import Operation
from quorate.netsim.workload.large_values import upload_arguments
from quorate.netsim.workload.slow_clients import pick_live_host
from quorate.netsim.world.clock import WALL_START_MS, SeededEntropy
from quorate.netsim.world.workers import WORKFLOW
from quorate.netsim.world.workflows import CHANGE_S, SIGNAL, WorkflowScript
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TERMINAL_STATES, NewTask, TaskId, TaskOptions

RESEND_S = 0.7
TIMEOUT_MS = 800
"""The timeout of an attempt. It is short, so that faults and series of steps often exceed it."""
FINAL_REJECTIONS = ("already_ended", "not_found", "not_failed", "not_retryable")

Reply = Callable[[Outcome, int], None]
Send = Callable[[Peer, float, Reply], None]


class WorkflowClient:
    def __init__(self, world: World, record: ClientRecord, operation: Operation, rng: SeededEntropy) -> None:
        self._world = world
        self._record = record
        self._key = operation.key
        self._params = operation.params_as(WorkflowParams)
        self._rng = rng
        self._changed_at = world.now + self._params.change_s if self._params.change_s else -CHANGE_S
        self._deadline_ms = WALL_START_MS + round((world.now + self._params.stop_s) * 1000)
        self._task = TaskId("")
        self.open_requests: set[object] = set()
        self._request(0.0, self._submit, self._on_submitted)

    def _request(self, delay_s: float, send: Send, on_done: Callable[[Done], None]) -> None:
        world, token = self._world, object()
        self.open_requests.add(token)

        def try_once() -> None:
            if token not in self.open_requests:
                return
            world.after(RESEND_S, try_once)
            host = pick_live_host(world, "any", self._rng)
            if host is None or host.peer is None:
                return
            deadline = host.peer.now() + world.conditions.deadline_s
            request = self._record.add_request(host.id, host.boot_id, "run_workflow", self._key, deadline)

            def reply(outcome: Outcome, index: int) -> None:
                self._record.add_response(request, outcome, index)
                if isinstance(outcome, Done) and token in self.open_requests:
                    on_done(outcome)
                if isinstance(outcome, Done) or (isinstance(outcome, Refused) and outcome.reason in FINAL_REJECTIONS):
                    self.open_requests.discard(token)

            world.wake(host.id)
            send(host.peer, deadline, reply)

        world.after(delay_s, try_once)

    def _submit(self, peer: Peer, deadline: float, reply: Reply) -> None:
        params, stop_ms = self._params, max(1, round(self._params.stop_s * 1000))
        script = WorkflowScript(params.actions, params.is_saga, params.run_s, self._changed_at)
        task = NewTask(
            peer.new_id(),
            WORKFLOW,
            msgspec.json.encode(script),
            key=self._key,
            timeout_ms=TIMEOUT_MS,
            deadline_ms=self._deadline_ms * (params.stop == "deadline"),
            options=TaskOptions(at_deadline="cancel", total_timeout_ms=stop_ms * (params.stop == "total_timeout")),
        )
        peer.submit(upload_arguments(self._world, peer, self._key, [task]), deadline, reply)

    def _on_submitted(self, done: Done) -> None:
        self._task, stop = TaskId(done.value[0]), self._params.stop
        self._signal_after(0)
        if stop in ("cancel", "force"):
            cancel = Cancel(self._task, force=stop == "force")
            self._request(self._params.stop_s, lambda peer, *rest: peer.propose(cancel, *rest), lambda _done: None)
        elif stop == "retry":
            # The failed workflow may have rejected a signal, so the client sends all of them again.
            self._request(self._params.stop_s, self._retry, lambda _done: self._signal_after(0))

    def _retry(self, peer: Peer, deadline: float, reply: Reply) -> None:
        found = peer.find(self._task)
        if found is None or found.state not in TERMINAL_STATES:
            reply(Refused("no_quorum", "the client waits for the workflow to end"), 0)
        else:
            peer.retry(self._task, deadline, reply, f"retry of {self._key}")

    def _signal_after(self, previous: int) -> None:
        """Note that the signal `previous` was acknowledged, and send the next one or repeat an earlier one."""
        number = previous + (not previous or self._rng.with_probability(0.7))
        acknowledged, sent = self._record.signals.get(self._task, (0, 0))
        self._record.signals[self._task] = max(acknowledged, previous), max(sent, min(number, self._params.signals))
        if number <= self._params.signals:
            signal = msgspec.msgpack.encode(SendSignal(self._task, SIGNAL, b"%d" % number))
            command = IdempotentCommand(f"{self._key}/{number}", signal)
            self._request(
                self._rng.between(0.0, 0.4),
                lambda peer, *rest: peer.propose(command, *rest),
                lambda _done: self._signal_after(number),
            )
