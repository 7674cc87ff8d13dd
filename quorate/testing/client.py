"""The client of a simulated cluster: what a `quorate.Client` does, in virtual time and without a network.

Laws:
- What is asked passes the very checks of `POST /v1/tasks`, and is refused with the same errors.
- As a real client: it keeps to one peer, goes to the next when that one fails, repeats under the same key, and ends
  within its time as done, `Refused`, `NoQuorum`, `CannotConnect` or `Unknown`.
"""

import itertools
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from quorate.client.protocol.failover import PEER_TIMEOUT_S, TRANSIENT_STATUSES
from quorate.client.protocol.responses import TaskInfo, read_task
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
from quorate.node.admission.errors import ProblemError, invalid_field, problem_from_outcome
from quorate.node.admission.tasks import SubmissionContext, admit_batch, admit_task
from quorate.node.handlers.effects import DEFAULT_STAGING
from quorate.node.handlers.registry import HandlerRegistry
from quorate.node.http.tasks.task_info import encode, render_task
from quorate.node.http.tasks.validation import unknown_handler_message
from quorate.node.wire.model import TaskRequest
from quorate.scheduling.model.task import TERMINAL_STATES, NewTask, Task, TaskId

TIMEOUT_S = 30.0
"""As long as a real client tries, over all peers."""
PAUSE_S = 0.1
"""Before the next peer is asked."""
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
        """All or none. Raises QuorateError."""
        keyed = [task if task.get("key") else {**task, "key": f"auto-{next(self._keys)}"} for task in tasks]
        try:
            asked = [decode(body, TaskRequest) for body in encode_tasks(keyed)]
            self.check_handlers(asked, [""] if len(asked) == 1 else [f"tasks[{n}]." for n in range(len(asked))])
        except ProblemError as problem:
            raise as_error(problem) from None

        def start(peer: Peer, deadline: float, reply: Reply) -> None:
            peer.submit(_new_tasks(asked, peer), deadline, reply)

        ids = self.send(start, via)
        return [AcceptedTask(TaskId(task), sent["key"], sent["handler"]) for task, sent in zip(ids, keyed, strict=True)]

    def cancel(self, task: TaskId, reason: str) -> None:
        """Raises Conflict if it has ended, NotFound, and as `submit`."""
        self.send(lambda peer, deadline, reply: peer.propose(Cancel(task, reason), deadline, reply), None)

    def find(self, task: TaskId) -> tuple[Task, Peer] | None:
        """As the running peer knows it that has applied most."""
        best: tuple[Task, Peer] | None = None
        for machine in self._world.live():
            peer = machine.peer
            found = None if peer is None else peer.find(task)
            if peer is None or found is None:
                continue
            if best is None or peer.machine.index > best[1].machine.index:
                best = found, peer
        return best

    def info(self, task: TaskId) -> TaskInfo:
        """Raises NotFound when no running peer knows it."""
        found = self.find(task)
        if found is None:
            raise NotFoundError(404, {"detail": f"no running peer knows the task {task}"})
        return read_task(encode(render_task(found[0], found[1].machine)))

    def group(self, group: TaskId) -> GroupRecord:
        """Raises NotFound when no running peer knows it."""
        found = self.latest_state().groups.get(group)
        if found is None:
            raise NotFoundError(404, {"detail": f"no running peer knows the group {group}"})
        return found

    def value(self, namespace: str, key: str) -> Any:
        found = self.latest_state().kv.value(namespace, key)
        return None if found is None else msgspec.json.decode(found.value)

    def checkpoints(self, task: TaskId) -> list[Any]:
        kept = self.latest_state().kv.checkpoints(task)
        return [] if kept is None else [msgspec.json.decode(saved.state) for saved in reversed(kept.saved)]

    def latest_state(self) -> StateMachine:
        """Raises CannotConnect when no peer runs."""
        machines = [one.peer.machine for one in self._world.live() if one.peer is not None]
        if not machines:
            raise ConnectError("no peer runs")
        return max(machines, key=lambda machine: machine.index)

    def has_ended(self, task: TaskId) -> bool:
        """For good: an end that one replica has applied is committed."""
        for machine in self._world.live():
            found = None if machine.peer is None else machine.peer.find(task)
            if found is not None and found.state in TERMINAL_STATES:
                return True
        return False

    # --- one request, over all peers

    def send(self, start: Start, via: str | None) -> Sequence[str]:
        until = self._world.now + TIMEOUT_S
        error: QuorateError = ConnectError("no peer runs")
        while self._world.now < until:
            outcome = self._send_to(via or self._world.ids[self._peer_index], start, until)
            if isinstance(outcome, Done):
                return list(outcome.value or ())
            failure = _failure(outcome)
            if not _is_transient(failure):
                raise failure
            # What may have been done stays unknown, whatever the next peer says of its own try.
            error = error if isinstance(error, OutcomeUnknownError) else failure
            self._peer_index = (self._peer_index + 1) % len(self._world.ids)
            self._world.run(PAUSE_S)
        raise error

    def _send_to(self, peer_id: str, start: Start, until: float) -> Outcome | None:
        """None: nothing was sent. A frozen peer's kernel takes the request; it is read when the peer thaws."""
        machine = self._world.hosts[peer_id]
        process = machine.peer
        if process is None:
            return None
        answers: list[Outcome] = []
        deadline = process.now() + min(PEER_TIMEOUT_S, until - self._world.now)

        def arrive(peer: Peer) -> None:
            start(peer, deadline, lambda outcome, _index: answers.append(outcome))

        self._world.call_catching_kill(self._world.deliver_input, machine, arrive)
        self._world.run_until(lambda: bool(answers) or machine.peer is not process, PEER_TIMEOUT_S)
        return answers[0] if answers else _NO_RESPONSE

    def check_handlers(self, asked: Sequence[TaskRequest], where: Sequence[str]) -> None:
        """`where`: what stands before the name of a field in what is refused. Raises Problem."""
        for task, place in zip(asked, where, strict=True):
            if not task.allow_unknown_handler and self._registry.get(task.handler) is None:
                raise invalid_field(
                    f"{place}handler", f"{unknown_handler_message(task.handler)}; in a test: cluster.register(...)"
                )


def submission_context(peer: Peer) -> SubmissionContext:
    """By whom, and with what a task leaves open filled in from what that peer knows of handlers."""
    handlers = peer.machine.handlers
    return SubmissionContext(
        PRINCIPAL,
        "",
        DEFAULT_STAGING.attempt_timeout_ms,
        DEFAULT_STAGING.args_max_bytes,
        defaults=TaskDefaults(lambda name: handlers[name].declared if name in handlers else None),
    )


def _new_tasks(asked: Sequence[TaskRequest], peer: Peer) -> list[NewTask]:
    by = submission_context(peer)
    try:
        if len(asked) == 1:
            return [admit_task(asked[0], "", by, {}, peer.new_id)]
        making = admit_batch(asked, "", by, peer.new_id)
        while True:
            making.send(None)  # it only ever yields to let others go on
    except StopIteration as made:
        tasks: list[NewTask] = made.value
        return tasks
    except ProblemError as problem:
        raise as_error(problem) from None


def _is_transient(failure: QuorateError) -> bool:
    """Another peer or a later time may do it."""
    return isinstance(failure, OutcomeUnknownError | ConnectError) or (
        isinstance(failure, RequestRejectedError) and failure.status in TRANSIENT_STATUSES
    )


def _failure(outcome: Outcome | None) -> QuorateError:
    if outcome is None or isinstance(outcome, Done):
        return ConnectError("the peer that was asked does not run, or is frozen")
    return as_error(problem_from_outcome(outcome))


def as_error(problem: ProblemError) -> QuorateError:
    told = problem.to_info()
    if told.outcome == "unknown":
        return OutcomeUnknownError(told.detail)
    return make_rejection_error(told.status, {**msgspec.to_builtins(told), "type": told.kind}, problem.retry_after_s)


_NO_RESPONSE = commands.Unknown("the peer died, or did not answer within the deadline")
