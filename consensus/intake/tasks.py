"""Submissions and retries: what only history knows is looked up here and put into the operation.

Law: `apply` never reads history. A used key, an ended dependency or an ended task to be retried is looked up at an
index, and the operation carries that index; the state refuses it as `stale_lookup` if something it should have seen
left the stubs since, and we look again.
"""

from collections.abc import Callable
from typing import NamedTuple, Protocol

import msgspec

from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import Done, IdempotentCommand, Outcome, Refused, RetryTask, Submit
from quorate.consensus.protocol.ports import Ports
from quorate.consensus.replica.history import look_up_ended, look_up_submission
from quorate.consensus.replica.proposer import Proposer, Reply
from quorate.consensus.replica.reads import ReadReply
from quorate.consensus.replica.ticker import Ticker
from quorate.scheduling.model.task import NewTask, Task, TaskId

MAX_DEFERRED = 1_000
"""Submissions that may wait for the history of this peer to be complete."""


class Surroundings(Protocol):
    ticker: Ticker
    machine: StateMachine
    proposer: Proposer
    attempts: AttemptManager
    ports: Ports

    @property
    def history_complete(self) -> bool: ...

    def read(self, deadline: float, reply: ReadReply) -> None: ...

    def now(self) -> float: ...

    def find(self, task: TaskId) -> Task | None: ...


class DeferredRequest(NamedTuple):
    deadline: float
    proceed: Callable[[], None]
    reply: Reply


class TaskSubmitter:
    def __init__(self, peer: Surroundings) -> None:
        self._peer = peer
        self._deferred: list[DeferredRequest] = []

    def step(self, now: float) -> None:
        if not self._deferred:
            return
        if self._peer.history_complete:
            parked, self._deferred = self._deferred, []
            for item in parked:
                item.proceed()
            return
        late = [item for item in self._deferred if item.deadline <= now]
        self._deferred = [item for item in self._deferred if item.deadline > now]
        self._peer.ticker.request_tick()
        for item in late:
            item.reply(_HISTORY_INCOMPLETE, 0)

    def wake_at(self) -> float:
        return min([item.deadline for item in self._deferred]) if self._deferred else float("inf")

    def with_history(self, deadline: float, reply: Reply, go: Callable[[], None]) -> None:
        if self._peer.history_complete:
            go()
        elif len(self._deferred) >= MAX_DEFERRED:
            reply(_HISTORY_INCOMPLETE, 0)
        else:
            self._deferred.append(DeferredRequest(deadline, go, reply))
            self._peer.ticker.request_tick()

    # --- submissions

    def submit(self, tasks: tuple[NewTask, ...], deadline: float, reply: Reply) -> None:
        if any(task.key or task.after for task in tasks):
            self.with_history(deadline, reply, lambda: self._look_up_and_submit(tasks, deadline, reply))
            return
        self._peer.proposer.propose(Submit(tasks), deadline, reply)
        self._peer.attempts.claim_with_submission(tasks)

    def _look_up_and_submit(self, tasks: tuple[NewTask, ...], deadline: float, reply: Reply) -> None:
        looked = look_up_submission(self._peer, tasks)
        if isinstance(looked, Refused) or looked.missing or looked.duplicates:
            # What history knows of a key may have been forgotten, which this replica has yet to hear.
            self._after_read(deadline, reply, lambda: self._submit_looked_up(tasks, deadline, reply))
        else:
            self._submit_looked_up(tasks, deadline, reply)

    def _submit_looked_up(self, tasks: tuple[NewTask, ...], deadline: float, reply: Reply) -> None:
        looked = look_up_submission(self._peer, tasks)
        if isinstance(looked, Refused):
            reply(looked, 0)
            return
        if looked.missing:
            detail = f"there is no task {looked.missing} to wait for, or it ended so long ago that it is forgotten"
            reply(Refused("unknown_dependency", detail, "after"), 0)
            return
        if not looked.new_tasks:
            # History may know more than the state, which after a restart begins at a snapshot.
            reflects = max(self._peer.machine.index, self._peer.ports.history.readable_index())
            reply(Done([looked.duplicates[task.id] for task in tasks]), reflects)
            return

        def answered(outcome: Outcome, index: int) -> None:
            if isinstance(outcome, Refused) and outcome.reason == "stale_lookup" and self._peer.now() < deadline:
                self._look_up_and_submit(tasks, deadline, reply)
                return
            if isinstance(outcome, Done):
                ids = dict(zip((task.id for task in looked.new_tasks), outcome.value, strict=True))
                outcome = Done([looked.duplicates.get(task.id) or ids[task.id] for task in tasks])
            reply(outcome, index)

        submit = Submit(looked.new_tasks, self._peer.machine.index, looked.found)
        self._peer.proposer.propose(submit, deadline, answered)
        self._peer.attempts.claim_with_submission(looked.new_tasks)

    def _after_read(self, deadline: float, reply: Reply, go: Callable[[], None]) -> None:
        """What this replica does not know may only not have reached it yet."""

        def confirmed(index: int | None) -> None:
            if index is None:
                reply(_READ_FAILED, 0)
            else:
                go()

        self._peer.read(deadline, confirmed)

    # --- a fresh round for a failed task

    def retry(self, task: TaskId, key: str, deadline: float, reply: Reply) -> None:
        self.with_history(deadline, reply, lambda: self._look_up_and_retry(task, key, deadline, reply))

    def _look_up_and_retry(self, task: TaskId, key: str, deadline: float, reply: Reply) -> None:
        if self._peer.find(task) is None:
            self._after_read(deadline, reply, lambda: self._retry_looked_up(task, key, deadline, reply))
        else:
            self._retry_looked_up(task, key, deadline, reply)

    def _retry_looked_up(self, task: TaskId, key: str, deadline: float, reply: Reply) -> None:
        record = self._peer.find(task)
        if record is None:
            reply(Refused("not_found", f"there is no task {task}"), 0)
            return

        def answered(outcome: Outcome, index: int) -> None:
            if isinstance(outcome, Refused) and outcome.reason == "stale_lookup" and self._peer.now() < deadline:
                self._look_up_and_retry(task, key, deadline, reply)
                return
            reply(outcome, index)

        stub = self._peer.machine.tombstones.get(task)
        known = task in self._peer.machine.tasks or (stub is not None and stub.packed)
        data = b"" if known else msgspec.msgpack.encode(record)
        found, _missing = look_up_ended(self._peer, record.after)  # what is missing, the state refuses by name
        again = RetryTask(task, data, self._peer.machine.index, found)
        command = IdempotentCommand(key, msgspec.msgpack.encode(again)) if key else again
        self._peer.proposer.propose(command, deadline, answered)


_HISTORY_INCOMPLETE = Refused(
    "history_incomplete", "this peer is still fetching its history after a restart; ask another, or again shortly"
)
_READ_FAILED = Refused(
    "no_quorum", "what it names is not known here, and no majority told in time whether that is still so; ask again"
)
