"""Deliberate bugs in attempts, leases, dependencies, history and reads."""

from typing import Any

from msgspec.structs import replace

from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.fsm import dispatch
from quorate.consensus.fsm.lifecycle import transitions
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import attempts, claims, dependencies, effects, endings, submit
from quorate.consensus.protocol.commands import Applied, Claim, Done, Finish, Rejection
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.state import RaftState
from quorate.consensus.raft.raft import Raft
from quorate.consensus.raft.read_index import IndexReply, ReadIndexTracker
from quorate.consensus.raft.replication import Replication
from quorate.consensus.replica.history import HistoryBackfill
from quorate.consensus.replica.reads import LinearizableReads
from quorate.scheduling.model.task import Task
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher, override_instance_attribute

# --- atomic results and fencing ---


def skip_fence_check(patch: Patcher) -> None:
    """Accept a result without checking its fencing token."""
    finish = attempts.finish

    def finish_any(store: Store, command: Finish) -> Done | None:
        task = store.tasks.records.get(command.task)
        return finish(store, replace(command, fence=task.fence) if task is not None else command)

    patch.setitem(dispatch.APPLY, Finish, finish_any)


def claim_without_attempt_check(patch: Patcher) -> None:
    """Grant a claim even if another peer has already claimed the task."""
    claim = claims.claim

    def claim_any(store: Store, command: Claim) -> Applied:
        tasks = store.tasks.records
        seen = tuple((task, tasks[task].attempt if task in tasks else attempt) for task, attempt in command.tasks)
        for task, _ in seen:
            if task in tasks and tasks[task].state == "running":
                transitions.requeue(store, tasks[task], "handed_back", "")
        return claim(store, replace(command, tasks=seen))

    patch.setitem(dispatch.APPLY, Claim, claim_any)


def reuse_attempt_fencing_token(patch: Patcher) -> None:
    """Do not increment the fencing token when an attempt starts."""
    start = transitions.start

    def start_without_counting(store: Store, *rest: Any) -> None:
        start(store, *rest)
        store.now.fence -= 1

    patch.setattr(transitions, "start", start_without_counting)


def commit_result_without_staged_tasks(patch: Patcher) -> None:
    """Commit a task's result although the new tasks that had to be created atomically with it were rejected."""
    examine = submit.plan_submission

    def mutated(*args: Any, **options: Any) -> Any:
        try:
            return examine(*args, **options)
        except Rejection:
            return submit.SubmissionPlan()

    patch.setattr(effects, "plan_submission", mutated)


def release_a_dependent_early(patch: Patcher) -> None:
    """Make a task ready without waiting for its dependencies."""
    patch.setattr(submit, "_count_dependencies", always(None))


def never_unblock_dependents(patch: Patcher) -> None:
    """Do not unblock dependents when a task finishes."""
    patch.setattr(dependencies, "unblock", always(None))


def drop_history_row(patch: Patcher) -> None:
    """Remove a finished task without writing it to the history."""
    end = endings._end

    def end_without_a_row(store: Store, task: Task, *rest: Any) -> None:
        end(store, task, *rest)
        store.output.ended.pop()

    patch.setattr(endings, "_end", end_without_a_row)


# --- lease safety ---


def trust_the_session_twice_as_long(patch: Patcher) -> None:
    """Treat each session renewal as valid for twice the TTL."""
    original = Proctor._on_renewal

    def mutated(self: Proctor, sent_at: float, info: Any, *, is_renewed: bool) -> None:
        original(self, sent_at, info, is_renewed=is_renewed)
        if is_renewed:
            self._trusted_until += self._settings.session_ttl_s

    patch.setattr(Proctor, "_on_renewal", mutated)


def ignore_the_clock_rate_bound(patch: Patcher) -> None:
    """Compute the local lease expiry without a margin for clock drift."""
    original = Proctor._on_renewal

    def exact(self: Proctor, sent_at: float, info: Any, *, is_renewed: bool) -> None:
        original(self, sent_at, info, is_renewed=is_renewed)
        if is_renewed:
            self._trusted_until = sent_at + self._settings.session_ttl_s

    patch.setattr(Proctor, "_on_renewal", exact)


def start_lease_at_renewal_reply(patch: Patcher) -> None:
    """Start a lease's TTL when the reply to a renewal arrives, instead of when the renewal request was sent."""
    original = Proctor._on_renewal

    def late(self: Proctor, _sent_at: float, info: Any, *, is_renewed: bool) -> None:
        original(self, self._replica.ports.clock.monotonic(), info, is_renewed=is_renewed)

    patch.setattr(Proctor, "_on_renewal", late)


# --- reads ---


def read_without_confirming_leadership(patch: Patcher) -> None:
    """Serve a read index without confirming leadership with a quorum."""
    patch.setattr(Replication, "echoed_by_majority", lambda self: self.probe)


def confirm_read_with_old_reply(patch: Patcher) -> None:
    """Confirm leadership for a read with any follower reply, even one that was sent before the read arrived."""
    original = Replication._deliver

    def mutated(self: Replication, sender: PeerId, message: Any, index: int, **effects: bool) -> None:
        original(self, sender, message, index, **effects)
        self.progress[sender].probe_echoed = self.probe

    patch.setattr(Replication, "_deliver", mutated)


def read_at_local_commit_index(patch: Patcher) -> None:
    """Use the local commit index as the read index, without contacting the leader."""

    def read_index(self: ReadIndexTracker, reply: IndexReply) -> None:
        reply(self._state.commit_index)

    patch.setattr(ReadIndexTracker, "read_index", read_index)


def read_before_index_is_applied(patch: Patcher) -> None:
    """Serve a read before the replica has applied the read index."""
    step = LinearizableReads.step
    patch.setattr(LinearizableReads, "step", lambda self, now, _: step(self, now, 1 << 60))


def read_before_first_commit_of_term(patch: Patcher) -> None:
    """Let a new leader serve reads before it commits an entry of its term."""
    override_instance_attribute(patch, RaftState, "first_of_term", property(always(0), always(None)))


def reuse_read_request_ids(patch: Patcher) -> None:
    """Reuse ReadIndex request IDs after a restart, so that replies to old requests match new requests."""
    original_init = ReadIndexTracker.__init__

    def from_one(self: ReadIndexTracker, *args: Any) -> None:
        original_init(self, *args)
        self._next_request = 0

    patch.setattr(ReadIndexTracker, "__init__", from_one)


def report_zero_staleness(patch: Patcher) -> None:
    """Make a replica report that its data is zero seconds old, however stale the data is."""
    patch.setattr(Raft, "current_at", property(lambda self: self.clock.monotonic()))


def read_with_a_gap_in_history(patch: Patcher) -> None:
    """Serve reads while the peer is still copying missing records of finished tasks from other peers."""
    refresh = HistoryBackfill.refresh

    def refresh_and_answer(self: HistoryBackfill) -> None:
        refresh(self)
        self.complete = True

    patch.setattr(HistoryBackfill, "refresh", refresh_and_answer)


def share_pending_read_index(patch: Patcher) -> None:
    """Attach a new read to a ReadIndex request that is already in flight."""

    def join(self: LinearizableReads, deadline: float, reply: Any) -> None:
        self.open += 1
        (self._in_flight if self._in_flight.reads else self._waiting).add(deadline, reply)

    patch.setattr(LinearizableReads, "add", join)


def share_pending_leader_probe(patch: Patcher) -> None:
    """Confirm leadership for a read with a round of heartbeats that was sent before the read arrived."""
    lead = ReadIndexTracker._step_leader

    def mutated(self: ReadIndexTracker, now: float) -> None:
        if self._rounds:
            self._rounds[-1].replies.extend(self._take_waiting())
        lead(self, now)

    patch.setattr(ReadIndexTracker, "_step_leader", mutated)
