"""Mistakes in attempts, leases, dependants, history and reads."""

from typing import Any

from msgspec.structs import replace

from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.fsm import StateMachine, dispatch, housekeeping
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.timers import TaskTimers
from quorate.consensus.fsm.tasks import attempts, dependencies, effects, failures, leases, poison, submit, transitions
from quorate.consensus.leader.clock import LeaderClock
from quorate.consensus.protocol.commands import Applied, Claim, Done, Finish, Outcome, Refused
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.state import RaftState
from quorate.consensus.raft.progress import FollowerProgress
from quorate.consensus.raft.read_index import IndexReply, ReadIndexTracker
from quorate.consensus.raft.replication import Replication
from quorate.consensus.raft.view import RaftView
from quorate.consensus.replica.history import HistoryBackfill
from quorate.consensus.replica.reactor import Reactor
from quorate.consensus.replica.reads import LinearizableReads
from quorate.scheduling.model.task import Task, TaskId
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher

# --- one result, all or nothing, fences that rise ---


def forget_the_fence_check(patch: Patcher) -> None:
    """A completion ends whatever attempt is running."""
    finish = attempts.finish

    def finish_any(store: Store, command: Finish) -> Applied:
        task = store.tasks.records.get(command.task)
        return finish(store, replace(command, fence=task.fence) if task is not None else command)

    patch.setitem(dispatch.APPLY, Finish, finish_any)


def quarantine_at_the_first_death(patch: Patcher) -> None:
    """Whatever ran on a peer that died is taken to have killed it."""
    patch.setattr(
        poison,
        "recover_lost_attempt",
        lambda store, task, _failure, detail: failures.recover_lost_attempt(store, task, "poison", detail),
    )


def claim_without_compare(patch: Patcher) -> None:
    """Whatever the claimant saw, it gets the task."""
    claim = attempts.claim

    def claim_any(store: Store, command: Claim) -> Applied:
        tasks = store.tasks.records
        seen = tuple((task, tasks[task].attempt if task in tasks else attempt) for task, attempt in command.tasks)
        for task, _ in seen:
            if task in tasks and tasks[task].state == "running":
                transitions.requeue(store, tasks[task], "handed_back", "")
        return claim(store, replace(command, tasks=seen))

    patch.setitem(dispatch.APPLY, Claim, claim_any)


def give_out_a_fence_again(patch: Patcher) -> None:
    """The counter of fences stands still."""
    start = transitions.start

    def start_without_counting(store: Store, *rest: Any) -> None:
        start(store, *rest)
        store.now.fence -= 1

    patch.setattr(transitions, "start", start_without_counting)


def commit_the_result_without_what_was_staged(patch: Patcher) -> None:
    """What cannot be carried out is left out, and the attempt succeeds."""
    examine = submit.plan_submission

    def examine_leniently(*args: Any) -> Any:
        plan = examine(*args)
        return submit.SubmissionPlan() if isinstance(plan, Refused) else plan

    patch.setattr(effects, "plan_submission", examine_leniently)


def release_a_dependant_early(patch: Patcher) -> None:
    """Nothing is waited for."""
    place = transitions.enqueue

    def place_at_once(store: Store, task: Task, kind: str) -> None:
        task.pending_dependencies = 0
        place(store, task, kind)

    patch.setattr(submit, "enqueue", place_at_once)


def run_after_every_failure(patch: Patcher) -> None:
    """A task that needs the success of another runs when that one has failed."""
    patch.setattr(dependencies, "fails_dependant", always(False))


def recall_no_dependant(patch: Patcher) -> None:
    """A failed task gets another round, and who has heard of its end does not wait for the next one."""
    patch.setattr(submit, "retract_notifications", always(None))


def tell_no_dependant(patch: Patcher) -> None:
    """Who waits for an ended task is not told."""
    patch.setattr(dependencies, "unblock", always(None))


def drop_the_row_of_an_ended_task(patch: Patcher) -> None:
    """What has ended leaves the table and never arrives in history."""
    end = transitions._end

    def end_without_a_row(store: Store, task: Task, *rest: Any) -> None:
        end(store, task, *rest)
        store.rows.pop()

    patch.setattr(transitions, "_end", end_without_a_row)


def drop_a_timer(patch: Patcher) -> None:
    """The pause before the next attempt never ends."""
    add, remove = TaskTimers.add, TaskTimers.remove

    def add_others(self: TaskTimers, task: Task) -> None:
        if self._kind(task) is not self.retries:
            add(self, task)

    def remove_others(self: TaskTimers, task: Task) -> None:
        if self._kind(task) is not self.retries:
            remove(self, task)

    patch.setattr(TaskTimers, "add", add_others)
    patch.setattr(TaskTimers, "remove", remove_others)


def lose_a_wakeup(patch: Patcher) -> None:
    """Who waits for a task is not told of its end."""
    patch.setattr(Reactor, "_wake", always(None))


def start_nothing_while_a_completion_is_on_its_way(patch: Patcher) -> None:
    """Attempts granted inside a snapshot wait until nothing is being reported, and nobody looks again."""
    compare = AttemptManager.resync

    def timid(self: AttemptManager, machine: StateMachine) -> None:
        if not self._finishing:
            compare(self, machine)

    patch.setattr(AttemptManager, "resync", timid)


def let_a_claim_overtake_its_submission(patch: Patcher) -> None:
    """The claim that belongs to a submission has room of its own, ahead of it."""
    claim = AttemptManager._claim

    def reserved(self: AttemptManager, wanted: list[tuple[TaskId, int]], _offer: Any, *then: Any) -> None:
        claim(self, wanted, self._peer.proposer.propose_reserved, *then)

    patch.setattr(AttemptManager, "_claim", reserved)


# --- the holder stops first ---


def trust_the_session_twice_as_long(patch: Patcher) -> None:
    """A renewal is good for two."""
    answered = Proctor._on_outcome

    def trusting(self: Proctor, outcome: Outcome, sent_at: float, *rest: Any) -> None:
        answered(self, outcome, sent_at, *rest)
        if isinstance(outcome, Done):
            self._trusted_until += self._settings.session_ttl_s

    patch.setattr(Proctor, "_on_outcome", trusting)


def ignore_the_clock_rate_bound(patch: Patcher) -> None:
    """All clocks run alike."""
    answered = Proctor._on_outcome

    def exact(self: Proctor, outcome: Outcome, sent_at: float, *rest: Any) -> None:
        answered(self, outcome, sent_at, *rest)
        if isinstance(outcome, Done):
            self._trusted_until = sent_at + self._settings.session_ttl_s

    patch.setattr(Proctor, "_on_outcome", exact)


def trust_from_the_answer_on(patch: Patcher) -> None:
    """Counted from when the renewal was answered, not from when it was sent."""
    answered = Proctor._on_outcome

    def late(self: Proctor, outcome: Outcome, _sent_at: float, *rest: Any) -> None:
        answered(self, outcome, self._peer.ports.clock.monotonic(), *rest)

    patch.setattr(Proctor, "_on_outcome", late)


def count_leases_by_the_wall_clock(patch: Patcher) -> None:
    """Leases and timers of the state run by the leader's wall clock."""

    def elapsed(self: LeaderClock, _now: float) -> int:
        since: int = vars(self).setdefault("_since_wall", self._clock.wall_ms())
        return self._elapsed + max(0, self._clock.wall_ms() - since)

    patch.setattr(LeaderClock, "elapsed", elapsed)


def expire_sessions_early(patch: Patcher) -> None:
    """The cluster gives away what a session holds after three quarters of its time."""
    first = leases.first_to_expire

    def impatient(store: Store) -> Any:
        session = first(store)
        return session and replace(session, expires_elapsed=session.expires_elapsed - session.ttl_ms // 4)

    patch.setattr(leases, "first_to_expire", impatient)
    patch.setattr(housekeeping, "first_to_expire", impatient)


def never_expire_a_session(patch: Patcher) -> None:
    """What a dead peer held stays its own."""
    patch.setattr(leases, "first_to_expire", always(None))


# --- reads ---


def read_without_confirming_leadership(patch: Patcher) -> None:
    """A leader takes itself for one as long as nobody tells it otherwise."""
    patch.setattr(Replication, "echoed_by_majority", lambda self: self.probe)


def take_any_answer_for_an_echo(patch: Patcher) -> None:
    """Whatever a follower answers confirms the newest question too."""
    heard = Replication._record_response

    def heard_all(self: Replication, frm: PeerId, progress: FollowerProgress, *, voter: bool, probe: int) -> None:
        heard(self, frm, progress, voter=voter, probe=max(probe, self.probe))

    patch.setattr(Replication, "_record_response", heard_all)


def read_the_own_replica(patch: Patcher) -> None:
    """Nobody is asked."""

    def read_index(self: ReadIndexTracker, reply: IndexReply) -> None:
        reply(self._state.commit_index)

    patch.setattr(ReadIndexTracker, "read_index", read_index)


def read_before_the_replica_has_it(patch: Patcher) -> None:
    """The read point is given out when it is known."""
    step = LinearizableReads.step
    patch.setattr(LinearizableReads, "step", lambda self, now, _: step(self, now, 1 << 60))


def read_before_the_own_term_has_committed(patch: Patcher) -> None:
    """A new leader believes its own commit index."""
    patch.setattr(RaftState, "first_of_term", property(always(0), always(None)), raising=False)


def number_questions_from_one(patch: Patcher) -> None:
    """Each life of a follower numbers its questions anew: an answer to an earlier life is taken for its own (S6)."""
    begin = ReadIndexTracker.__init__

    def from_one(self: ReadIndexTracker, *args: Any) -> None:
        begin(self, *args)
        self._next_request = 0

    patch.setattr(ReadIndexTracker, "__init__", from_one)


def claim_a_stale_answer_is_fresh(patch: Patcher) -> None:
    """The age of an answer is told as nothing."""
    patch.setattr(RaftView, "leader_contact", property(lambda self: self.clock.monotonic()))


def read_with_a_gap_in_history(patch: Patcher) -> None:
    """A peer answers though it has not yet got back what it had lost."""
    refresh = HistoryBackfill.refresh

    def refresh_and_answer(self: HistoryBackfill) -> None:
        refresh(self)
        self.complete = True

    patch.setattr(HistoryBackfill, "refresh", refresh_and_answer)


def take_an_older_answer(patch: Patcher) -> None:
    """A read asked for while a question is out is answered with it."""

    def join(self: LinearizableReads, deadline: float, reply: Any) -> None:
        self.open += 1
        (self._in_flight if self._in_flight.reads else self._waiting).add(deadline, reply)

    patch.setattr(LinearizableReads, "add", join)


def join_a_probe_that_is_out(patch: Patcher) -> None:
    """A read is confirmed by a probe that was sent before it was asked for."""
    lead = ReadIndexTracker._step_leader

    def joining(self: ReadIndexTracker, now: float) -> None:
        if self._rounds:
            self._rounds[-1].replies.extend(self._take_waiting())
        lead(self, now)

    patch.setattr(ReadIndexTracker, "_step_leader", joining)
