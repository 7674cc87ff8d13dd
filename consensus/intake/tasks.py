"""Submit and retry tasks, adding the data that the state machine needs from the history.

Invariant: `apply` never reads the history. This module looks up idempotency keys, finished dependencies and tasks to
retry, and the command carries the log index of the lookup. If a task ended after that index and has already left the
replicated state, the lookup may have missed it. The state machine then rejects the command with `stale_lookup` and the
lookup is repeated.
"""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import msgspec

from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.protocol.commands import Done, IdempotentCommand, Outcome, Refused, RetryTask, Submit
from quorate.consensus.replica.lookup import (
    HISTORY_INCOMPLETE,
    READ_FAILED,
    SubmissionLookup,
    look_up_current,
    look_up_ended,
    reject_unknown_dependency,
)
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.replica.replica import Replica
from quorate.scheduling.model.task import NewTask, TaskId

MAX_DEFERRED = 1_000
"""The maximum number of requests that can wait while this peer fetches missing task history from other peers."""


class DeferredRequest(NamedTuple):
    deadline: float
    proceed: Callable[[], None]
    reply: Reply


class TaskSubmitter:
    def __init__(self, replica: Replica, attempts: AttemptManager) -> None:
        self._replica = replica
        self._attempts = attempts
        self._deferred: list[DeferredRequest] = []

    def step(self, now: float) -> None:
        if not self._deferred:
            return
        if self._replica.history_complete:
            deferred, self._deferred = self._deferred, []
            for item in deferred:
                item.proceed()
            return
        expired = [item for item in self._deferred if item.deadline <= now]
        self._deferred = [item for item in self._deferred if item.deadline > now]
        self._replica.ticker.request_tick()
        for item in expired:
            item.reply(HISTORY_INCOMPLETE, 0)

    def wake_at(self) -> float:
        return min([item.deadline for item in self._deferred]) if self._deferred else float("inf")

    def _with_history(self, deadline: float, reply: Reply, proceed: Callable[[], None]) -> None:
        """Call `proceed` once the local history is complete, or reject the request at its deadline."""
        if self._replica.history_complete:
            proceed()
        elif len(self._deferred) >= MAX_DEFERRED:
            reply(HISTORY_INCOMPLETE, 0)
        else:
            self._deferred.append(DeferredRequest(deadline, proceed, reply))
            self._replica.ticker.request_tick()

    # --- submissions

    def submit(self, tasks: tuple[NewTask, ...], deadline: float, reply: Reply, *, is_awaited: bool = False) -> None:
        if self._replica.settings.shard and self._replica.machine.shards.local is None:
            reply(_SHARD_UNKNOWN, 0)  # The state machine cannot check the ownership of namespaces yet.
            return
        if any(task.key or task.after for task in tasks):
            then = partial(self._submit_looked_up, tasks, deadline, reply, is_awaited)
            self._with_history(deadline, reply, partial(look_up_current, self._replica, tasks, deadline, then))
            return
        self._replica.propose(Submit(tasks), deadline, reply)
        self._attempts.claim_with_submission(tasks, is_awaited=is_awaited)

    def _submit_looked_up(
        self,
        tasks: tuple[NewTask, ...],
        deadline: float,
        reply: Reply,
        is_awaited: bool,
        lookup: SubmissionLookup | Refused,
    ) -> None:
        if isinstance(lookup, Refused):
            reply(lookup, 0)
            return
        if lookup.missing:
            reply(reject_unknown_dependency(lookup.missing), 0)
            return
        if not lookup.new_tasks:
            # After a restart, the history can be ahead of the state machine, which starts from a snapshot.
            known_index = max(self._replica.machine.index, self._replica.ports.history.readable_index())
            reply(Done([lookup.duplicates[task.id] for task in tasks]), known_index)
            return

        def on_outcome(outcome: Outcome, index: int) -> None:
            if isinstance(outcome, Refused) and outcome.reason == "stale_lookup" and self._replica.now() < deadline:
                self.submit(tasks, deadline, reply)
                return
            if isinstance(outcome, Done) and lookup.duplicates:
                ids = dict(zip((task.id for task in lookup.new_tasks), outcome.value, strict=True))
                outcome = Done([lookup.duplicates.get(task.id) or ids[task.id] for task in tasks])
            reply(outcome, index)

        submit = Submit(lookup.new_tasks, self._replica.machine.index, lookup.found)
        self._replica.propose(submit, deadline, on_outcome)
        self._attempts.claim_with_submission(lookup.new_tasks, is_awaited=is_awaited)

    # --- manual retries

    def retry(self, task: TaskId, key: str, deadline: float, reply: Reply) -> None:
        self._with_history(deadline, reply, partial(self._look_up_and_retry, task, key, deadline, reply))

    def _look_up_and_retry(
        self, task: TaskId, key: str, deadline: float, reply: Reply, *, has_caught_up: bool = False
    ) -> None:
        def on_read(index: int | None) -> None:
            if index is None:
                reply(READ_FAILED, 0)
            else:
                self._look_up_and_retry(task, key, deadline, reply, has_caught_up=True)

        record = self._replica.find(task)
        if record is None and not has_caught_up:
            self._replica.read(deadline, on_read)
            return
        if record is None:
            reply(Refused("not_found", f"task {task} does not exist"), 0)
            return

        def on_outcome(outcome: Outcome, index: int) -> None:
            if isinstance(outcome, Refused) and outcome.reason == "stale_lookup" and self._replica.now() < deadline:
                self.retry(task, key, deadline, reply)
                return
            reply(outcome, index)

        tombstone = self._replica.machine.tombstones.get(task)
        known = task in self._replica.machine.tasks or (tombstone is not None and tombstone.packed)
        data = b"" if known else msgspec.msgpack.encode(record)
        found, _missing = look_up_ended(self._replica, record.after)  # `apply` reports missing tasks.
        retry = RetryTask(task, data, self._replica.machine.index, found)
        command = IdempotentCommand(key, msgspec.msgpack.encode(retry)) if key else retry
        self._replica.propose(command, deadline, on_outcome)


_SHARD_UNKNOWN = Refused("no_quorum", "this peer has not yet caught up with its shard; retry the request")
