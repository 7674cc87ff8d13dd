"""Simulated clients that send a scenario's operations and record the responses.

A submission with an unknown outcome is resent with the same idempotency key. The clients record only what a real client
could observe, and leave all verification to the checkers.
"""

from collections.abc import Callable
from typing import Literal

import msgspec

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Cancel, Done, Outcome, Refused
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.checkers.core.client_record import ClientHistoryEntry, ClientRecord, HistoryValue, ObservedRequest
from quorate.netsim.linearizability.history import EventType
from quorate.netsim.scenario.scenario import (
    CONTROL_OPERATIONS,
    COORDINATION_OPERATIONS,
    OUTBOX_OPERATIONS,
    SESSION_OPERATIONS,
    Flow,
    Operation,
    TaskFlow,
)
from quorate.netsim.scenario.streams import OPERATION_STREAMS
from quorate.netsim.workload.controls import ControlClient
from quorate.netsim.workload.coordination import CoordinationClients
from quorate.netsim.workload.dags import build_tasks
from quorate.netsim.workload.large_values import upload_arguments
from quorate.netsim.workload.outbox import SimOutboxClient
from quorate.netsim.workload.sessions import send_session_request
from quorate.netsim.workload.slow_clients import SlowClients, pick_live_host
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TaskId

SLACK_S = 1.0
"""How long a client waits beyond the request deadline, to allow for clock drift."""
BURST_GAP_S = 0.005
"""The time between the session requests of a burst, which gives each one its own log entry."""
MAX_TRIES = 100
"""Maximum number of times that a client sends one submission. The limit applies only after the workload has ended."""
PERMANENT_REJECTIONS = ("key_reused", "unknown_dependency", "too_large")


class SimRequest(msgspec.Struct):
    """A request that a simulated client has sent to a peer."""

    number: int
    operation: Operation
    observed: ObservedRequest
    tries: int
    rng: SeededEntropy
    is_open: bool = True
    """Whether the client is still waiting for the response."""


class SimClients:
    """All clients of one simulation. The constructor registers the instance as `world.clients`."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._deadline_s = world.conditions.deadline_s
        self._running = True
        self._sent_keys: set[str] = set()
        self.record = ClientRecord()
        self.accepted: dict[str, TaskId] = {}
        """The first task of each acknowledged submission, by idempotency key."""
        self.acknowledged: list[TaskId] = []
        """All acknowledged tasks, in order of acknowledgement."""
        self.rejected: dict[str, str] = {}
        """The reason for each permanent rejection, by idempotency key."""
        self._slow = SlowClients(world, self.record)
        self._controls = ControlClient(world, self.record, self.accepted, self._resubmit)
        self._coordination = CoordinationClients(world, self.record)
        self._outbox = SimOutboxClient(world, self.record)
        self._submitted: dict[str, Operation] = {}
        """The original operation for each idempotency key."""
        self.requests = 0
        self.open = 0
        self.responses = 0
        world.clients = self

    def schedule(self, operations: tuple[Operation, ...]) -> None:
        for operation in operations:
            label = OPERATION_STREAMS.get(operation.do, operation.do)
            rng = self._world.stream(f"operation {operation.at!r} {label} {operation.key} {operation.via}")
            self._world.after(operation.at - self._world.now, self._send, operation, 0, rng)

    def burst(self, peer: PeerId, operations: int) -> None:
        """Send a number of submissions to one peer at once or, in a run without tasks, of session requests."""
        now = self._world.now
        if self._world.conditions.raft_only:
            times = (now + n * BURST_GAP_S for n in range(operations))
            self.schedule(tuple(Operation(at=at, do="open_session", via=peer, key="burst") for at in times))
            return
        for n in range(operations):
            key = f"burst {now:.6f} {peer} {n}"
            operation = Operation(at=now, do="submit", via=peer, key=key, flow=TaskFlow(run_s=0.001))
            self._send(operation, 0, self._world.stream(key))

    def stop(self) -> None:
        """Stop the workload. Submissions with an unknown outcome are still resent, up to `MAX_TRIES` times."""
        self._running = self._slow.is_slow = False
        self._controls.stop()

    def outstanding(self) -> str:
        """Describe the requests that are still unanswered, or return an empty string."""
        if self.open:
            return f"{self.open} requests unanswered"
        unknown = sorted(self._sent_keys - self.accepted.keys() - self.rejected.keys())
        if unknown:
            return f"{len(unknown)} submissions still have an unknown outcome, including {unknown[0]}"
        return self._slow.outstanding() or self._controls.outstanding()

    def _resubmit(self, key: str) -> None:
        """Repeat a submission after its task has been purged."""
        operation = self._submitted[key]
        self._send(operation, 0, self._world.stream(f"anew {key}"))

    # --- Requests

    def _send(self, operation: Operation, tries: int, rng: SeededEntropy) -> None:
        key, do = operation.key, operation.do
        if do not in _SENDERS:
            self._delegate(operation, rng)
            return
        if do == "submit":
            self._sent_keys.add(key)
            self._submitted.setdefault(key, operation)
            if tries and key in self.accepted:
                return
        elif do in ("cancel", "retry", "get") and key not in self.accepted:
            return  # The task that the operation refers to was never acknowledged.
        host = pick_live_host(self._world, "any" if tries else operation.via, rng)
        if host is None or host.peer is None:
            self._resend_later(operation, tries, rng)
            return
        peer = host.peer
        self.requests += 1
        self.open += 1
        deadline = peer.now() + self._deadline_s
        observed = self.record.add_request(host.id, host.boot_id, do, key, deadline)
        request = SimRequest(self.requests, operation, observed, tries, rng)
        self._world.after(self._deadline_s + SLACK_S, self._on_timeout, request)
        self._world.wake(host.id)
        _SENDERS[do](self, request, peer, deadline)

    def _delegate(self, operation: Operation, rng: SeededEntropy) -> None:
        """Pass an operation to the specialized client that implements it."""
        do = operation.do
        if do == "subscribe":
            self._slow.subscribe(operation, rng)
        elif do in COORDINATION_OPERATIONS:
            self._coordination.start(operation, rng)
        elif do in SESSION_OPERATIONS:
            send_session_request(self._world, self.record, operation, rng)
        elif do in OUTBOX_OPERATIONS:
            self._outbox.submit(operation, rng)
        elif do in CONTROL_OPERATIONS:
            self._controls.send(operation, rng)
        else:
            assert do == "wait", f"unknown operation {do!r}"
            if operation.key in self.accepted:
                self._slow.wait(self.accepted[operation.key], operation, rng)

    def _submit(self, request: SimRequest, peer: Peer, deadline: float) -> None:
        operation = request.operation
        flow: Flow = operation.flow or TaskFlow()
        tasks = build_tasks(flow, operation.key, peer.new_id, operation.at)
        self._record_invocation(request, str(tasks[0].id))
        request.observed.ids = tuple(task.id for task in tasks)
        options = tasks[0].options
        if options is not None and (options.at_deadline == "cancel" or options.expires_in_ms or options.expires_at_ms):
            self.record.self_cancelling_keys.add(operation.key)

        def reply(outcome: Outcome, index: int) -> None:
            self.record.add_response(request.observed, outcome, index)
            if not self._mark_answered(request):
                return
            if isinstance(outcome, Done):
                self._accept(request, [TaskId(task_id) for task_id in outcome.value])
                return
            self._record_outcome(request, outcome)
            if isinstance(outcome, Refused) and outcome.reason in PERMANENT_REJECTIONS:
                self.rejected[operation.key] = outcome.reason
                return
            self._resend_later(operation, request.tries, request.rng)

        peer.submit(upload_arguments(self._world, peer, operation.key, tasks), deadline, reply)

    def _accept(self, request: SimRequest, tasks: list[TaskId]) -> None:
        key = request.operation.key
        self._record_response(request, "ok", str(tasks[0]), "done")
        if key not in self.accepted:
            self.accepted[key] = tasks[0]
            self.acknowledged += tasks

    def _cancel(self, request: SimRequest, peer: Peer, deadline: float) -> None:
        task = self.accepted[request.operation.key]
        self._record_invocation(request, str(task))
        peer.propose(Cancel(task), deadline, lambda outcome, _index: self._on_outcome(request, outcome))

    def _retry(self, request: SimRequest, peer: Peer, deadline: float) -> None:
        task = self.accepted[request.operation.key]
        self._record_invocation(request, str(task))
        peer.retry(task, deadline, lambda outcome, _index: self._on_outcome(request, outcome))

    def _read(self, request: SimRequest, peer: Peer, deadline: float) -> None:
        self._linearizable_read(request, peer, deadline, lambda index: index)

    def _get(self, request: SimRequest, peer: Peer, deadline: float) -> None:
        task = self.accepted[request.operation.key]

        def found(_index: int) -> HistoryValue:
            record = peer.find(task)
            return (str(task), "", 0) if record is None else (str(task), str(record.state), record.fence)

        self._linearizable_read(request, peer, deadline, found)

    def _list(self, request: SimRequest, peer: Peer, deadline: float) -> None:
        self._linearizable_read(request, peer, deadline, lambda _index: tuple(str(task) for task in peer.machine.tasks))

    def _linearizable_read(
        self, request: SimRequest, peer: Peer, deadline: float, found: Callable[[int], HistoryValue]
    ) -> None:
        self._record_invocation(request, None)
        read = self.record.begin_read(peer.id)

        def answered(index: int | None) -> None:
            self.record.add_response(request.observed, None, 0)
            if not self._mark_answered(request):
                return
            if index is None:
                self._record_response(request, "fail", None, "no_quorum")
                return
            self.record.end_read(read, index, peer.machine.index)
            self._record_response(request, "ok", found(index), "ok")

        peer.read(deadline, answered)

    # --- Responses

    def _on_outcome(self, request: SimRequest, outcome: Outcome) -> None:
        self.record.add_response(request.observed, outcome, 0)
        if self._mark_answered(request):
            self._record_outcome(request, outcome)

    def _mark_answered(self, request: SimRequest) -> bool:
        """Mark a request as answered, and return whether the client was still waiting for it."""
        if not request.is_open:
            return False
        request.is_open = False
        self.open -= 1
        self.responses += 1
        return True

    def _record_outcome(self, request: SimRequest, outcome: Outcome) -> None:
        if isinstance(outcome, Done):
            self._record_response(request, "ok", None, "done")
        elif isinstance(outcome, Refused):
            self._record_response(request, "fail", outcome.reason, "refused")
        else:
            self._record_response(request, "info", None, "unknown")

    def _on_timeout(self, request: SimRequest) -> None:
        """Abandon a request whose peer crashed, froze or missed the deadline."""
        if not request.is_open:
            return
        request.is_open = False
        self.open -= 1
        self._record_response(request, "info", None, "gone")
        if request.operation.do == "submit":
            self._resend_later(request.operation, request.tries, request.rng)

    def _resend_later(self, operation: Operation, tries: int, rng: SeededEntropy) -> None:
        if operation.do == "submit" and (self._running or tries < MAX_TRIES):
            self._world.after(0.2 + rng.random() * 0.3, self._send, operation, tries + 1, rng)

    # --- History

    def _record_invocation(self, request: SimRequest, value: HistoryValue) -> None:
        self._record(request, "invoke", value, do=request.operation.do, key=request.operation.key)

    def _record_response(
        self, request: SimRequest, kind: Literal["ok", "fail", "info"], value: HistoryValue, outcome: str
    ) -> None:
        self._record(request, kind, value, outcome=outcome, detail=value if isinstance(value, str) else "")

    def _record(self, request: SimRequest, kind: EventType, value: HistoryValue, **fields: str) -> None:
        """Add an event to the client history, and to the trace with the given fields."""
        now, operation, event = self._world.now, request.operation, "invoke" if kind == "invoke" else "response"
        self.record.history.append(ClientHistoryEntry(request.number, kind, operation.do, operation.key, value, now))
        self._world.trace.record(now, event, request.observed.peer, n=request.number, client=operation.key, **fields)


_SENDERS: dict[str, Callable[[SimClients, SimRequest, Peer, float], None]] = {
    "submit": SimClients._submit,
    "cancel": SimClients._cancel,
    "retry": SimClients._retry,
    "read": SimClients._read,
    "get": SimClients._get,
    "list": SimClients._list,
}
