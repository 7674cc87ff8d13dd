"""The client of a simulated cluster, which works in virtual time and without HTTP.

Invariants:
- Requests pass the same validation as `POST /v1/tasks` and raise the same errors.
- Like the real client, it stays with one peer, fails over with the same idempotency key, and has a deadline.
"""

import itertools
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

import msgspec

from quorate.api import tasks as tasks_api
from quorate.api.tasks import TaskInfo, TaskRequest
from quorate.client.protocol.failover import PEER_TIMEOUT_S, TRANSIENT_STATUSES
from quorate.client.protocol.tasks import encode_tasks
from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.records.groups import GroupRecord
from quorate.consensus.peer import Peer
from quorate.consensus.protocol import commands
from quorate.consensus.protocol.commands import Cancel, Done, Outcome
from quorate.errors import (
    ConnectError,
    NotFoundError,
    OutcomeUnknownError,
    QuorateError,
    RequestRejectedError,
    make_rejection_error,
)
from quorate.netsim.world.world import World
from quorate.node.admission.decode import decode
from quorate.node.admission.defaults import TaskDefaults
from quorate.node.admission.errors import ProblemError, invalid_field, problem_from_outcome, unknown_handler_message
from quorate.node.admission.tasks import SubmissionContext, admit_batch, admit_task
from quorate.node.handlers.effects import DEFAULT_STAGING
from quorate.node.handlers.registry import HandlerRegistry
from quorate.node.http.serialization import encode
from quorate.node.http.task_info import render_task
from quorate.scheduling.model.task import TERMINAL_STATES, NewTask, Task, TaskId

T = TypeVar("T")

TIMEOUT_S = 30.0
"""The real client's default timeout, including failover."""
PAUSE_S = 0.1
"""Delay before trying the next peer."""
PRINCIPAL = "test"

Reply = Callable[[Outcome, int], None]
Start = Callable[[Peer, float, Reply], None]


class AcceptedTask(NamedTuple):
    id: TaskId
    key: str
    handler: str


class FixtureClient:
    def __init__(self, world: World, registry: HandlerRegistry) -> None:
        self._world = world
        self._registry = registry
        self._keys = itertools.count(1)
        self._peer_index = int(world.stream("client").random() * len(world.ids))

    def submit(self, tasks: Iterable[Mapping[str, Any]], via: str | None) -> list[AcceptedTask]:
        """Submit tasks atomically through the peer `via`, or through any peer if that is None."""
        keyed = [task if task.get("key") else {**task, "key": f"auto-{next(self._keys)}"} for task in tasks]
        try:
            requests = [decode(body, TaskRequest) for body in encode_tasks(keyed)]
            self.check_handlers(
                requests, [""] if len(requests) == 1 else [f"tasks[{n}]." for n in range(len(requests))]
            )
        except ProblemError as problem:
            raise as_error(problem) from None

        def start(peer: Peer, deadline: float, reply: Reply) -> None:
            peer.submit(_new_tasks(requests, peer), deadline, reply)

        ids = self.send(start, via)
        return [AcceptedTask(TaskId(task), sent["key"], sent["handler"]) for task, sent in zip(ids, keyed, strict=True)]

    def cancel(self, task: TaskId, reason: str) -> None:
        """Cancel a task, or raise `ConflictError` if it has finished."""
        self.send(lambda peer, deadline, reply: peer.propose(Cancel(task, reason), deadline, reply), None)

    def find(self, task: TaskId) -> tuple[Task, Peer] | None:
        """Find a task on the most up-to-date running peer that has it."""
        best: tuple[Task, Peer] | None = None
        for host in self._world.live():
            peer = host.peer
            found = None if peer is None else peer.find(task)
            if peer is None or found is None:
                continue
            if best is None or peer.machine.index > best[1].machine.index:
                best = found, peer
        return best

    def info(self, task: TaskId) -> TaskInfo:
        """Return a task's details, or raise `NotFoundError` if no running peer has it."""
        found = self.find(task)
        if found is None:
            raise NotFoundError(404, {"detail": f"task {task} not found on any running peer"})
        return tasks_api.GET.decode(encode(render_task(found[0], found[1].machine)))

    def group(self, group: TaskId) -> GroupRecord:
        """Return the replicated state of a task group, or raise `NotFoundError`."""
        found = self.latest_state().groups.get(group)
        if found is None:
            raise NotFoundError(404, {"detail": f"group {group} not found on any running peer"})
        return found

    def value(self, namespace: str, key: str) -> Any:
        found = self.latest_state().kv.value(namespace, key)
        return None if found is None else msgspec.json.decode(found.value)

    def checkpoints(self, task: TaskId) -> list[Any]:
        record = self.latest_state().kv.checkpoints(task)
        return (
            [] if record is None else [msgspec.json.decode(checkpoint.state) for checkpoint in reversed(record.saved)]
        )

    def latest_state(self) -> StateMachine:
        """Return the state machine of the most up-to-date running peer, or raise `ConnectError` if all are down."""
        machines = [host.peer.machine for host in self._world.live() if host.peer is not None]
        if not machines:
            raise ConnectError("no peer is running")
        return max(machines, key=lambda machine: machine.index)

    def has_ended(self, task: TaskId) -> bool:
        """Return whether the task has finished on any replica, which implies that its outcome is committed."""
        for host in self._world.live():
            found = None if host.peer is None else host.peer.find(task)
            if found is not None and found.state in TERMINAL_STATES:
                return True
        return False

    def send(self, start: Start, via: str | None) -> Sequence[str]:
        give_up_at = self._world.now + TIMEOUT_S
        error: QuorateError = ConnectError("no peer is running")
        while self._world.now < give_up_at:
            outcome = self._send_to(via or self._world.ids[self._peer_index], start, give_up_at)
            if isinstance(outcome, Done):
                return list(outcome.value or ())
            failure = _failure(outcome)
            if not _is_transient(failure):
                raise failure
            # A later rejection does not resolve an earlier unknown outcome.
            error = error if isinstance(error, OutcomeUnknownError) else failure
            self._peer_index = (self._peer_index + 1) % len(self._world.ids)
            self._world.run(PAUSE_S)
        raise error

    def _send_to(self, peer_id: str, start: Start, give_up_at: float) -> Outcome | None:
        """Send a request to one peer, or return None if it is down.

        A frozen peer reads the request when it resumes.
        """
        host = self._world.hosts[peer_id]
        process = host.peer
        if process is None:
            return None
        outcomes: list[Outcome] = []
        deadline = process.now() + min(PEER_TIMEOUT_S, give_up_at - self._world.now)

        def arrive(peer: Peer) -> None:
            start(peer, deadline, lambda outcome, _index: outcomes.append(outcome))

        self._world.call_catching_kill(self._world.deliver_input, host, arrive)
        self._world.run_until(lambda: bool(outcomes) or host.peer is not process, PEER_TIMEOUT_S)
        return outcomes[0] if outcomes else _NO_RESPONSE

    def check_handlers(self, requests: Sequence[TaskRequest], prefixes: Sequence[str]) -> None:
        """Reject tasks whose handlers are not registered.

        `prefixes` gives each task's location in the request, so that the error can name the offending field.
        """
        for task, prefix in zip(requests, prefixes, strict=True):
            if not task.allow_unknown_handler and self._registry.get(task.handler) is None:
                raise invalid_field(
                    f"{prefix}handler",
                    f"{unknown_handler_message(task.handler)}; in a test, call cluster.register(...)",
                )


def submission_context(peer: Peer) -> SubmissionContext:
    """Return what a peer needs to validate a submission: the caller's identity, the limits and handler defaults."""
    handlers = peer.machine.handlers
    return SubmissionContext(
        PRINCIPAL,
        "",
        DEFAULT_STAGING.attempt_timeout_ms,
        DEFAULT_STAGING.args_max_bytes,
        defaults=TaskDefaults(lambda name: handlers[name].declared if name in handlers else None),
    )


def _new_tasks(requests: Sequence[TaskRequest], peer: Peer) -> list[NewTask]:
    context = submission_context(peer)
    try:
        if len(requests) == 1:
            return [admit_task(requests[0], "", context, {}, peer.new_id)]
        return run_inline(admit_batch(requests, "", context, peer.new_id))
    except ProblemError as problem:
        raise as_error(problem) from None


def run_inline(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never waits for I/O, and return its result."""
    try:
        while True:
            coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result


def _is_transient(failure: QuorateError) -> bool:
    return isinstance(failure, OutcomeUnknownError | ConnectError) or (
        isinstance(failure, RequestRejectedError) and failure.status in TRANSIENT_STATUSES
    )


def _failure(outcome: Outcome | None) -> QuorateError:
    if outcome is None or isinstance(outcome, Done):
        return ConnectError("the peer is down or frozen")
    return as_error(problem_from_outcome(outcome))


def as_error(problem: ProblemError) -> QuorateError:
    body = problem.to_info()
    if body.outcome == "unknown":
        return OutcomeUnknownError(body.detail)
    return make_rejection_error(body.status, {**msgspec.to_builtins(body), "type": body.kind}, problem.retry_after_s)


_NO_RESPONSE = commands.Unknown("the peer died or did not respond before the deadline")
