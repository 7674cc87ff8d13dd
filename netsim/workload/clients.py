"""Clients of a simulated cluster: they ask what a scenario says, ask again under the same key when they do not know,
and remember what they were told.

Laws:
- What is remembered is what a client can know: when it asked, what it was told and when.
- Clients judge nothing: `record` is what checkers judge by.
"""

from collections.abc import Callable
from typing import Literal

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Cancel, Done, Outcome, Refused
from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.checkers.core.client_record import ClientHistoryEntry, ClientRecord, HistoryValue, ObservedRequest
from quorate.netsim.scenario.scenario import (
    CONTROL_OPERATIONS,
    COORDINATION_OPERATIONS,
    OUTBOX_OPERATIONS,
    Flow,
    Operation,
    TaskFlow,
)
from quorate.netsim.workload.controls import ControlClient
from quorate.netsim.workload.coordination import CoordinationClients
from quorate.netsim.workload.dags import build_tasks
from quorate.netsim.workload.outbox import SimOutboxClient
from quorate.netsim.workload.slow_clients import SlowClients, pick_live_host
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TaskId

SLACK_S = 1.0
"""What a request may take beyond its deadline, by any clock within the bounds."""
MAX_TRIES = 100
"""After the load has ended; before, without end."""
PERMANENT_REJECTIONS = ("key_reused", "unknown_dependency", "too_large")


class SimRequest:
    """One thing asked of one life of one peer."""

    __slots__ = ("answered", "boot_id", "number", "observed", "operation", "peer", "rng", "timed_out", "tries")

    def __init__(
        self,
        number: int,
        operation: Operation,
        machine: SimHost,
        asked: ObservedRequest,
        tries: int,
        draw: SeededEntropy,
    ) -> None:
        self.number = number
        self.operation = operation
        self.observed = asked
        self.peer = machine.id
        self.boot_id = machine.boot_id
        self.tries = tries
        self.rng = draw
        self.answered = False
        self.timed_out = False


class SimClients:
    """`world.clients`, once made."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._deadline_s = world.conditions.deadline_s
        self._running = True
        self._sent_keys: set[str] = set()
        self.record = ClientRecord()
        self.accepted: dict[str, TaskId] = {}
        """By key, the first task of each submission that was acknowledged."""
        self.acknowledged: list[TaskId] = []
        """All tasks of acknowledged submissions, in that order."""
        self.rejected: dict[str, str] = {}
        """By key, why for good."""
        self._slow = SlowClients(world, self.record)
        self._controls = ControlClient(world, self.record, self.accepted, self._resubmit)
        self._coordination = CoordinationClients(world, self.record)
        self._outbox = SimOutboxClient(world, self.record)
        self._submitted: dict[str, Operation] = {}
        """By key, how it was asked first."""
        self.requests = 0
        self.open = 0
        self.responses = 0
        world.clients = self

    def schedule(self, operations: tuple[Operation, ...]) -> None:
        for operation in operations:
            draw = self._world.stream(f"operation {operation.at!r} {operation.do} {operation.key} {operation.via}")
            self._world.after(operation.at - self._world.now, self._send, operation, 0, draw)

    def burst(self, peer: PeerId, operations: int) -> None:
        """So many submissions at once."""
        now = self._world.now
        for n in range(operations):
            key = f"burst {now:.6f} {peer} {n}"
            operation = Operation(at=now, do="submit", via=peer, key=key, flow=TaskFlow(run_s=0.001))
            self._send(operation, 0, self._world.stream(key))

    def stop(self) -> None:
        """The load is over: what is still unknown is asked for again, but not without end."""
        self._running = self._slow.is_slow = False
        self._controls.stop()

    def outstanding(self) -> str:
        """What is still unanswered; "": nothing."""
        if self.open:
            return f"{self.open} requests unanswered"
        unknown = sorted(self._sent_keys - self.accepted.keys() - self.rejected.keys())
        if unknown:
            return f"{len(unknown)} submissions still without an answer, the first: {unknown[0]}"
        return self._slow.outstanding() or self._controls.outstanding()

    def _resubmit(self, key: str) -> None:
        """The same submission again, whose task is forgotten."""
        operation = self._submitted[key]
        self._send(operation, 0, self._world.stream(f"anew {key}"))

    # --- asking

    def _send(self, operation: Operation, tries: int, draw: SeededEntropy) -> None:
        key, do = operation.key, operation.do
        if do not in _SENDERS:
            self._delegate(operation, tries, draw)
            return
        if do == "submit":
            self._sent_keys.add(key)
            self._submitted.setdefault(key, operation)
            if tries and key in self.accepted:
                return
        elif do in ("cancel", "retry", "look") and key not in self.accepted:
            return  # nothing was acknowledged that it could speak of
        machine = self._pick_host(operation, tries, draw)
        if machine is None or machine.peer is None:
            self._resend_later(operation, tries, draw)
            return
        peer = machine.peer
        self.requests += 1
        self.open += 1
        deadline = peer.now() + self._deadline_s
        asked = self.record.add_request(machine.id, machine.boot_id, do, key, deadline)
        request = SimRequest(self.requests, operation, machine, asked, tries, draw)
        self._world.after(self._deadline_s + SLACK_S, self._on_timeout, request)
        self._world.wake(machine.id)
        _SENDERS[do](self, request, peer, deadline)

    def _delegate(self, operation: Operation, tries: int, draw: SeededEntropy) -> None:
        """Those who see to everything that is more than one request."""
        do = operation.do
        if do == "follow":
            self._slow.follow(operation, draw)
        elif do in COORDINATION_OPERATIONS:
            self._coordination.start(operation, draw)
        elif do in OUTBOX_OPERATIONS:
            self._outbox.submit(operation, draw)
        elif do in CONTROL_OPERATIONS:
            self._controls.send(operation, tries, draw)
        else:
            assert do == "wait", f"nobody knows how to ask for {do!r}"
            if operation.key in self.accepted:
                self._slow.wait(self.accepted[operation.key], operation, draw)

    def _pick_host(self, operation: Operation, tries: int, draw: SeededEntropy) -> SimHost | None:
        """The one it names; a repetition goes to any that lives."""
        return pick_live_host(self._world, "any" if tries else operation.via, draw)

    def _submit(self, request: SimRequest, peer: Peer, deadline: float) -> None:
        operation = request.operation
        flow: Flow = operation.flow or TaskFlow()
        tasks = build_tasks(flow, operation.key, peer.new_id, operation.at)
        self._record_invocation(request, str(tasks[0].id))
        request.observed.ids = tuple(task.id for task in tasks)
        if tasks[0].options is not None and tasks[0].options.at_deadline == "cancel":
            self.record.self_cancelling_keys.add(operation.key)

        def reply(outcome: Outcome, index: int) -> None:
            self.record.add_response(request.observed, outcome, index)
            if not self._mark_answered(request):
                return
            if isinstance(outcome, Done):
                self._accept(request, [TaskId(each) for each in outcome.value])
                return
            self._record_outcome(request, outcome)
            if isinstance(outcome, Refused) and outcome.reason in PERMANENT_REJECTIONS:
                self.rejected[operation.key] = outcome.reason
                return
            self._resend_later(operation, request.tries, request.rng)

        peer.submit(tasks, deadline, reply)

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
        """A linearizable question."""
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

    # --- being told

    def _on_outcome(self, request: SimRequest, outcome: Outcome) -> None:
        self.record.add_response(request.observed, outcome, 0)
        if self._mark_answered(request):
            self._record_outcome(request, outcome)

    def _mark_answered(self, request: SimRequest) -> bool:
        """Whether the client still waits for it."""
        if request.answered or request.timed_out:
            return False
        request.answered = True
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
        """The peer died with our request, is frozen with it, or broke its promise to answer within the deadline."""
        if request.answered:
            return
        request.timed_out = True
        self.open -= 1
        self._record_response(request, "info", None, "gone")
        if request.operation.do == "submit":
            self._resend_later(request.operation, request.tries, request.rng)

    def _resend_later(self, operation: Operation, tries: int, draw: SeededEntropy) -> None:
        if operation.do == "submit" and (self._running or tries < MAX_TRIES):
            self._world.after(0.2 + draw.random() * 0.3, self._send, operation, tries + 1, draw)

    # --- remembering

    def _record_invocation(self, request: SimRequest, value: HistoryValue) -> None:
        world, operation = self._world, request.operation
        self.record.history.append(
            ClientHistoryEntry(request.number, "invoke", operation.do, operation.key, value, world.now)
        )
        world.trace.record(
            world.now,
            "invoke",
            request.peer,
            n=request.number,
            client=operation.key,
            do=operation.do,
            key=operation.key,
        )

    def _record_response(
        self, request: SimRequest, kind: Literal["ok", "fail", "info"], value: HistoryValue, outcome: str
    ) -> None:
        world, operation = self._world, request.operation
        self.record.history.append(
            ClientHistoryEntry(request.number, kind, operation.do, operation.key, value, world.now)
        )
        detail = value if isinstance(value, str) else ""
        world.trace.record(
            world.now,
            "told",
            request.peer,
            n=request.number,
            client=operation.key,
            outcome=outcome,
            detail=detail,
        )


_SENDERS: dict[str, Callable[[SimClients, SimRequest, Peer, float], None]] = {
    "submit": SimClients._submit,
    "cancel": SimClients._cancel,
    "retry": SimClients._retry,
    "read": SimClients._read,
    "look": SimClients._get,
    "list": SimClients._list,
}
