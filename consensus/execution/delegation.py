"""Confirm or withdraw the claims that one peer makes on behalf of another.

The peer that accepts a task claims it for the least loaded peer in the same log entry as the submission, and a peer
that finishes a task does the same for its successors. The chosen peer has not asked for the task and may be frozen or
unreachable. It therefore starts the attempt only after the leader has confirmed the claim, which the leader does when
the peer has acknowledged the log entry. The confirmation normally travels together with the commit index, so it adds no
round trip.

Invariants:

- Only the leader that appended a delegated claim may confirm it, and that leader either confirms or withdraws it.
- The chosen peer either starts the attempt after a confirmation or withdraws the claim.
- A withdrawn attempt has therefore never started, and the task can move to another peer before the lease expires.
"""

from collections.abc import Callable
from math import inf
from typing import NamedTuple

from quorate.consensus.protocol.bounds import MAX_ITEMS
from quorate.consensus.protocol.commands import Done, Outcome, WithdrawClaim
from quorate.consensus.protocol.messages import ConfirmClaims
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.replica import Replica
from quorate.scheduling.model.task import State, Task, TaskId

ACK_HEARTBEATS = 2
"""How many heartbeat intervals the leader waits for the chosen peer to acknowledge the log entry."""
CONFIRM_HEARTBEATS = 4
"""How many heartbeat intervals the chosen peer waits for the confirmation, which a leader change can prevent."""
MAX_APPLY_LAG = 100
"""The number of log entries by which a peer may be behind in applying the log and still get a confirmation."""
WITHDRAW_DEADLINE_S = 60.0


class DelegatedClaim(NamedTuple):
    """A delegated claim that is neither confirmed nor withdrawn."""

    task: TaskId
    peer: PeerId
    incarnation: int
    log_index: int
    deadline: float


class DelegatedClaims:
    """Plays both roles: the leader that confirms claims, and the chosen peer that waits for a confirmation.

    Args:
        replica: The local replica.
        start: Starts the attempt of a task whose claim was confirmed.
    """

    def __init__(self, replica: Replica, start: Callable[[Task], None]) -> None:
        self._replica = replica
        self._me = replica.settings.me
        self._heartbeat_s = replica.settings.heartbeat_s
        self._start = start
        self._unacknowledged: dict[int, DelegatedClaim] = {}
        """The claims that this peer must confirm or withdraw because it appended them, by fencing token."""
        self.unconfirmed: dict[int, tuple[TaskId, float]] = {}
        """The task and deadline of each claim for this peer that the leader has not confirmed, by fencing token."""
        self._early_confirmations: dict[int, float] = {}
        """The expiry time of each confirmation that arrived before this peer applied the claim, by fencing token."""
        self._withdrawing: set[int] = set()
        self._withdraw_retries: list[tuple[TaskId, int, str]] = []
        self.due = inf
        """The earliest deadline. `step` must run in every step of the peer while this is finite."""

    def on_granted(self, task: Task, fence: int, peer: PeerId, incarnation: int) -> None:
        """Handle a delegated claim in the log entry that is being applied."""
        replica = self._replica
        is_mine = peer == self._me and incarnation == replica.proposer.incarnation
        appended_here = replica.raft.leading and replica.raft.term == replica.machine.term
        if is_mine and (appended_here or self._early_confirmations.pop(fence, None) is not None):
            self._start_if_current(task.id, fence)
        elif is_mine:
            self.await_confirmation(task.id, fence)
        elif appended_here:
            deadline = replica.now() + ACK_HEARTBEATS * self._heartbeat_s
            self._unacknowledged[fence] = DelegatedClaim(task.id, peer, incarnation, replica.machine.index, deadline)
            self.due = min(self.due, deadline)
            replica.raft.expedite(peer)

    def await_confirmation(self, task: TaskId, fence: int) -> None:
        """Wait for the leader to confirm a claim that was made for this peer."""
        if fence in self.unconfirmed or fence in self._withdrawing:
            return
        deadline = self._replica.now() + CONFIRM_HEARTBEATS * self._heartbeat_s
        self.unconfirmed[fence] = task, deadline
        self.due = min(self.due, deadline)

    def on_confirmed(self, _leader: PeerId, message: ConfirmClaims) -> None:
        for fence in message.fences:
            if fence in self.unconfirmed:
                self._start_if_current(self.unconfirmed.pop(fence)[0], fence)
            elif len(self._early_confirmations) < MAX_ITEMS:
                expiry = self._replica.now() + CONFIRM_HEARTBEATS * self._heartbeat_s
                self._early_confirmations[fence] = expiry
                self.due = min(self.due, expiry)

    def _start_if_current(self, task_id: TaskId, fence: int) -> None:
        if (task := self._current(task_id, fence)) is not None:
            self._start(task)

    def _current(self, task_id: TaskId, fence: int) -> Task | None:
        task = self._replica.machine.tasks.get(task_id)
        return task if task is not None and task.state is State.RUNNING and task.fence == fence else None

    def step(self, now: float) -> None:
        """Confirm the claims that have been acknowledged, and withdraw those that are overdue."""
        retries = self._withdraw_retries
        self._withdraw_retries = []
        for task, fence, reason in retries:
            self.withdraw(task, fence, reason)
        if self._unacknowledged:
            self._decide(now)
        if now >= self.due:
            self._expire(now)
        self.due = self._next_deadline(now)

    def _decide(self, now: float) -> None:
        raft = self._replica.raft
        confirmed: dict[PeerId, list[int]] = {}
        for fence, claim in list(self._unacknowledged.items()):
            if self._is_acknowledged(claim):
                confirmed.setdefault(claim.peer, []).append(fence)
            elif now >= claim.deadline or claim.peer == self._me or not raft.is_reachable(claim.peer):
                self.withdraw(claim.task, fence, f"peer {claim.peer} did not respond")
            else:
                continue
            del self._unacknowledged[fence]
        for peer, fences in confirmed.items():
            self._replica.send(peer, ConfirmClaims(tuple(fences)))

    def _is_acknowledged(self, claim: DelegatedClaim) -> bool:
        """Return whether the process that holds the session has stored the claim and is about to apply it."""
        progress = self._replica.raft.follower_progress(claim.peer)
        return (
            progress is not None
            and progress.match >= claim.log_index
            and progress.applied >= claim.log_index - MAX_APPLY_LAG
            and progress.identity is not None
            and progress.identity[1] <= claim.incarnation
        )

    def _expire(self, now: float) -> None:
        for fence, (task, deadline) in list(self.unconfirmed.items()):
            if now >= deadline:
                del self.unconfirmed[fence]
                self.withdraw(task, fence, "the leader did not confirm the claim")
        self._early_confirmations = {fence: at for fence, at in self._early_confirmations.items() if now < at}

    def _next_deadline(self, now: float) -> float:
        due = now + self._heartbeat_s if self._withdraw_retries else inf
        # Each table is in the order of its deadlines.
        if self._unacknowledged:
            due = min(due, next(iter(self._unacknowledged.values())).deadline)
        if self.unconfirmed:
            due = min(due, next(iter(self.unconfirmed.values()))[1])
        return min(due, next(iter(self._early_confirmations.values()), inf))

    def withdraw(self, task: TaskId, fence: int, reason: str) -> None:
        """Return a task to the queue. The caller guarantees that its attempt has not started and never will."""
        if self._current(task, fence) is None:
            self._withdrawing.discard(fence)
            return
        self._withdrawing.add(fence)

        def on_outcome(outcome: Outcome, _index: int) -> None:
            if isinstance(outcome, Done) or self._current(task, fence) is None:
                self._withdrawing.discard(fence)
                return
            self._withdraw_retries.append((task, fence, reason))
            self.due = min(self.due, self._replica.now() + self._heartbeat_s)

        deadline = self._replica.now() + WITHDRAW_DEADLINE_S
        self._replica.propose_reserved(WithdrawClaim(task, fence, reason), deadline, on_outcome)
