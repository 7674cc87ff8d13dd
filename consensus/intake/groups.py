"""Submissions and retries of groups: what only history knows is looked up here and put into the operation.

Law: as for tasks (`submitter.py`): `apply` never reads history, and an operation says how far its submitter could see.
"""

from collections.abc import Sequence
from functools import partial
from typing import Protocol

import msgspec

from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.execution.plugins import PriorityOffsets, RecoveryPrecomputer
from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.tasks.groups import reject_purged_key
from quorate.consensus.intake.tasks import TaskSubmitter
from quorate.consensus.protocol.commands import Done, Outcome, Refused, RetryGroup, RetryTask, SubmitGroup
from quorate.consensus.protocol.ports import Ports
from quorate.consensus.replica.history import find_group_by_key, look_up_ended, look_up_submission
from quorate.consensus.replica.proposer import Proposer, Reply
from quorate.consensus.replica.reads import ReadReply
from quorate.scheduling.model.group import NewGroup, attach_group_key, first_task_key
from quorate.scheduling.model.task import NewTask, Task, TaskId

MAX_RETRIES_PER_COMMAND = 10_000
"""Members of one group that one operation gives a fresh round; who has more asks again."""


class Surroundings(Protocol):
    machine: StateMachine
    proposer: Proposer
    attempts: AttemptManager
    ports: Ports
    submitter: TaskSubmitter
    priority_offsets: PriorityOffsets
    recovery_precomputer: RecoveryPrecomputer

    def now(self) -> float: ...

    def read(self, deadline: float, reply: ReadReply) -> None: ...

    def find(self, task: TaskId) -> Task | None: ...

    def reject_write_if_unavailable(self, reply: Reply) -> bool: ...

    def reject_submission_if_unavailable(self, reply: Reply) -> bool: ...


class GroupSubmitter:
    def __init__(self, peer: Surroundings) -> None:
        self._peer = peer

    def submit(
        self, group: NewGroup, tasks: Sequence[NewTask], items: Sequence[bytes], deadline: float, reply: Reply
    ) -> None:
        """A group with its first tasks, all or none. `Done.value`: its id, or that of the first one with its key."""
        if self._peer.reject_submission_if_unavailable(reply):
            return
        peer = self._peer
        foreseen = peer.recovery_precomputer.annotate(attach_group_key(group, tasks), peer.machine)
        decided = peer.priority_offsets.annotate(foreseen, peer.machine, peer.ports.clock.wall_ms())
        go = partial(self._submit, group, decided, tuple(items), deadline, reply)
        self._peer.submitter.with_history(deadline, reply, go)

    def retry(self, group: TaskId, deadline: float, reply: Reply) -> None:
        """A fresh round for every member that has failed or was cancelled."""
        if not self._peer.reject_write_if_unavailable(reply):
            go = partial(self._retry, group, deadline, reply)
            self._peer.submitter.with_history(deadline, reply, go)

    def _submit(
        self, group: NewGroup, tasks: tuple[NewTask, ...], items: tuple[bytes, ...], deadline: float, reply: Reply
    ) -> None:
        peer = self._peer
        if _is_key_in_state(peer, group):
            # The state decides, and has seen all that its own record says: what history knows was not looked up.
            self._propose(SubmitGroup(group, tasks, 0, (), items), deadline, reply)
        elif group.key and find_group_by_key(peer, group) is not None:
            # This replica may not have heard of the group yet, or not that its first task was forgotten.
            peer.read(deadline, partial(self._submit_after_read, group, tasks, items, deadline, reply))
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
        peer = self._peer
        first = find_group_by_key(peer, group)
        if confirmed is None:
            detail = "its key is known here, and no majority told in time what became of its group; ask again"
            reply(Refused("no_quorum", detail), 0)
        elif first is None or _is_key_in_state(peer, group):
            self._submit(group, tasks, items, deadline, reply)
        else:
            reply(reject_purged_key(group, first.id, first.digest), 0)

    def _look_up(
        self, group: NewGroup, tasks: tuple[NewTask, ...], items: tuple[bytes, ...], deadline: float, reply: Reply
    ) -> None:
        looked = look_up_submission(self._peer, tasks)
        if isinstance(looked, Refused):
            reply(looked, 0)
            return
        self._propose(SubmitGroup(group, tasks, self._peer.machine.index, looked.found, items), deadline, reply)

    def _propose(self, command: SubmitGroup, deadline: float, reply: Reply) -> None:
        peer, group = self._peer, command.group

        def answered(outcome: Outcome, index: int) -> None:
            if isinstance(outcome, Refused) and outcome.reason == "stale_lookup" and peer.now() < deadline:
                self._submit(group, command.tasks, command.items, deadline, reply)
                return
            reply(outcome, index)

        peer.proposer.propose(command, deadline, answered)
        peer.attempts.claim_with_submission(command.tasks)

    def _retry(self, group: TaskId, deadline: float, reply: Reply) -> None:
        peer = self._peer
        lost = peer.machine.groups.unsuccessful(group, MAX_RETRIES_PER_COMMAND)
        if not lost:
            reply(_nothing_to_retry(peer, group), peer.machine.index)
            return
        again = [one for member in lost if (one := _retry_command(peer, member)) is not None]

        def answered(outcome: Outcome, index: int) -> None:
            is_stale = isinstance(outcome, Done) and "stale_lookup" in outcome.value
            if is_stale and peer.now() < deadline:
                self._retry(group, deadline, reply)
                return
            reply(outcome, index)

        peer.proposer.propose(RetryGroup(group, tuple(again)), deadline, answered)


def _is_key_in_state(peer: Surroundings, group: NewGroup) -> bool:
    """Whether the state here knows the key."""
    if not group.key:
        return False
    machine = peer.machine
    return (
        machine.groups.by_key(group.namespace, group.key) is not None
        or machine.by_key(group.namespace, first_task_key(group.key)) is not None
    )


def _retry_command(peer: Surroundings, member: TaskId) -> RetryTask | None:
    record = peer.find(member)
    if record is None:
        return None
    stub = peer.machine.tombstones.get(member)
    is_known = stub is not None and stub.packed
    found, _missing = look_up_ended(peer, record.after)
    return RetryTask(member, b"" if is_known else msgspec.msgpack.encode(record), peer.machine.index, found)


def _nothing_to_retry(peer: Surroundings, group: TaskId) -> Refused:
    known = peer.machine.groups.get(group)
    if known is None:
        return Refused("not_found", f"there is no group {group}")
    return Refused("not_failed", f"no member of group {group} has failed or was cancelled")
