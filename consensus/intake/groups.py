"""Submit and retry task groups.

Invariant: the state machine never reads the task history. This module looks up the finished tasks that a command needs
and includes them in the command.
"""

from collections.abc import Sequence
from functools import partial

import msgspec

from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.execution.plugins import TaskAnnotator
from quorate.consensus.fsm.tasks.groups import reject_purged_key
from quorate.consensus.intake.tasks import TaskSubmitter
from quorate.consensus.protocol.commands import Done, Outcome, Refused, RetryGroup, RetryTask, SubmitGroup
from quorate.consensus.replica.lookup import find_group_by_key, look_up_ended, look_up_submission
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.replica.replica import Replica
from quorate.scheduling.model.group import NewGroup, attach_group_key, first_task_key
from quorate.scheduling.model.task import NewTask, TaskId

MAX_RETRIES_PER_COMMAND = 10_000
"""The maximum number of a group's tasks that one request retries. Repeat the request to retry more."""


class GroupSubmitter:
    def __init__(
        self, replica: Replica, attempts: AttemptManager, annotator: TaskAnnotator, submitter: TaskSubmitter
    ) -> None:
        self._replica = replica
        self._attempts = attempts
        self._annotator = annotator
        self._submitter = submitter

    def submit(
        self, group: NewGroup, tasks: Sequence[NewTask], items: Sequence[bytes], deadline: float, reply: Reply
    ) -> None:
        """Atomically submit a group and its initial tasks. The result is the ID of the new or existing group."""
        if self._replica.reject_submission_if_unavailable(reply):
            return
        annotated = self._annotator.annotate(attach_group_key(group, tasks))
        proceed = partial(self._submit, group, annotated, tuple(items), deadline, reply)
        self._submitter.with_history(deadline, reply, proceed)

    def retry(self, group: TaskId, deadline: float, reply: Reply) -> None:
        """Retry the failed and cancelled members of a group."""
        if not self._replica.reject_write_if_unavailable(reply):
            proceed = partial(self._retry, group, deadline, reply)
            self._submitter.with_history(deadline, reply, proceed)

    def _submit(
        self, group: NewGroup, tasks: tuple[NewTask, ...], items: tuple[bytes, ...], deadline: float, reply: Reply
    ) -> None:
        replica = self._replica
        if _is_key_in_state(replica, group):
            # The state machine has the key, so no history lookup is needed.
            self._propose(SubmitGroup(group, tasks, 0, (), items), deadline, reply)
        elif group.key and find_group_by_key(replica, group) is not None:
            # This replica may not yet have applied the group's creation or the purge of its first task.
            replica.read(deadline, partial(self._submit_after_read, group, tasks, items, deadline, reply))
        else:
            self._look_up(group, tasks, items, deadline, reply)

    def _submit_after_read(
        self,
        group: NewGroup,
        tasks: tuple[NewTask, ...],
        items: tuple[bytes, ...],
        deadline: float,
        reply: Reply,
        confirmed: int | None,
    ) -> None:
        replica = self._replica
        first = find_group_by_key(replica, group)
        if confirmed is None:
            detail = "cannot verify the group's idempotency key: no quorum before the timeout; retry the request"
            reply(Refused("no_quorum", detail), 0)
        elif first is None or _is_key_in_state(replica, group):
            self._submit(group, tasks, items, deadline, reply)
        else:
            reply(reject_purged_key(group, first.id, first.digest), 0)

    def _look_up(
        self,
        group: NewGroup,
        tasks: tuple[NewTask, ...],
        items: tuple[bytes, ...],
        deadline: float,
        reply: Reply,
        *,
        is_current: bool = False,
    ) -> None:
        lookup = look_up_submission(self._replica, tasks)
        if isinstance(lookup, Refused) and not is_current:
            # This replica may not have applied the submission of a dependency yet.
            repeat = partial(self._look_up, group, tasks, items, deadline, reply, is_current=True)
            self._submitter.after_read(deadline, reply, repeat)
            return
        if isinstance(lookup, Refused):
            reply(lookup, 0)
            return
        self._propose(SubmitGroup(group, tasks, self._replica.machine.index, lookup.found, items), deadline, reply)

    def _propose(self, command: SubmitGroup, deadline: float, reply: Reply) -> None:
        replica, group = self._replica, command.group

        def on_outcome(outcome: Outcome, index: int) -> None:
            if isinstance(outcome, Refused) and outcome.reason == "stale_lookup" and replica.now() < deadline:
                self._submit(group, command.tasks, command.items, deadline, reply)
                return
            reply(outcome, index)

        replica.propose(command, deadline, on_outcome)
        self._attempts.claim_with_submission(command.tasks)

    def _retry(self, group: TaskId, deadline: float, reply: Reply) -> None:
        replica = self._replica
        unsuccessful = replica.machine.groups.unsuccessful(group, MAX_RETRIES_PER_COMMAND)
        if not unsuccessful:
            reply(_nothing_to_retry(replica, group), replica.machine.index)
            return
        retries = [retry for member in unsuccessful if (retry := _retry_command(replica, member)) is not None]

        def on_outcome(outcome: Outcome, index: int) -> None:
            is_stale = isinstance(outcome, Done) and "stale_lookup" in outcome.value
            if is_stale and replica.now() < deadline:
                self._retry(group, deadline, reply)
                return
            reply(outcome, index)

        replica.propose(RetryGroup(group, tuple(retries)), deadline, on_outcome)


def _is_key_in_state(replica: Replica, group: NewGroup) -> bool:
    if not group.key:
        return False
    machine = replica.machine
    return (
        machine.groups.by_key(group.namespace, group.key) is not None
        or machine.by_key(group.namespace, first_task_key(group.key)) is not None
    )


def _retry_command(replica: Replica, member: TaskId) -> RetryTask | None:
    record = replica.find(member)
    if record is None:
        return None
    tombstone = replica.machine.tombstones.get(member)
    is_known = tombstone is not None and tombstone.packed
    found, _missing = look_up_ended(replica, record.after)
    return RetryTask(member, b"" if is_known else msgspec.msgpack.encode(record), replica.machine.index, found)


def _nothing_to_retry(replica: Replica, group: TaskId) -> Refused:
    known = replica.machine.groups.get(group)
    if known is None:
        return Refused("not_found", f"group {group} does not exist")
    return Refused("not_failed", f"group {group} has no failed or cancelled tasks")
