"""Claim tasks, start their attempts and commit the outcomes.

Invariants:

- A handler starts only after its claim is applied locally, and only while this peer is sure that its session has not
  expired. A claim that another peer made on this peer's behalf also needs a confirmation (see `delegation.py`).
- A peer whose disk is nearly full claims no tasks. Their results would fill the rest and stop the peer, which could
  then not even carry out a purge.
- Each handler outcome is proposed with the attempt's fencing token, in a `Finish` command. The state machine decides
  whether the token is still current.
- Each stopping attempt of this process in the replicated state is reported as stopped once no handler runs for it.
- A worker slot counts as free as soon as the attempt has ended, so that its outcome and the next claim can share one
  log entry. The outcome is always proposed before that claim.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from math import inf
from typing import Protocol

from quorate.consensus.execution.delegation import DelegatedClaims
from quorate.consensus.execution.placement import NO_LOAD, LoadMeter, is_distant
from quorate.consensus.execution.planner import Planner, UrgentQueue, find_successors, find_woken, may_wake_at_once
from quorate.consensus.execution.plugins import TaskAnnotator, plan_recovery
from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.execution.staging import StagedBatches
from quorate.consensus.fsm import PeerSession, StateMachine
from quorate.consensus.fsm.records.sort_keys import effective_priority, sort_priority
from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.resources.namespaces import check_bursts
from quorate.consensus.protocol.commands import (
    Claim,
    Command,
    Done,
    Finish,
    FinishOp,
    Outcome,
    Refused,
    ReportStop,
    Requeue,
    SetError,
    SetResult,
    SnoozeAttempt,
    StageBatch,
    StageTasks,
    Unknown,
    WithdrawClaim,
)
from quorate.consensus.protocol.commands.outcomes import rejection_of
from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.consensus.protocol.handler_rpc import PUSHED_PAGE_BYTES
from quorate.consensus.protocol.members import is_temporary
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.batch import ENTRY_WORK
from quorate.consensus.replica.lookup import HISTORY_INCOMPLETE, READ_FAILED, SubmissionLookup, look_up_current
from quorate.consensus.replica.proposer import Reply, ignore
from quorate.consensus.replica.replica import Replica
from quorate.consensus.replica.ticker import Tickable
from quorate.scheduling.model.effects import EXCEEDED_LIMITS
from quorate.scheduling.model.hlc import clock_offset_ms
from quorate.scheduling.model.journal import JournalPage, Restart, Suspend, WorkflowOutcome
from quorate.scheduling.model.options import DEFAULT_OPTIONS, OnPartition
from quorate.scheduling.model.task import (
    NO_ROOM,
    Attempt,
    AttemptOutcome,
    Failed,
    NewTask,
    RetryOverride,
    Returned,
    Snoozed,
    State,
    Stopping,
    Succeeded,
    Task,
    TaskError,
    TaskId,
)
from quorate.scheduling.policy.retry import FAILURE_HANDLER_RETRY


def on_partition(task: Task) -> OnPartition:
    """Return what an attempt does when its peer loses the quorum. The default is `stop`.

    It always stops on a temporary peer, which would lose its result together with its directory.
    """
    options = task.options
    if options is None or options.partition is None or is_temporary(task.peer):
        return "stop"
    return options.partition.on_partition


def can_run_offline(task: NewTask) -> bool:
    """Return whether a task opted in to running in a minority partition and needs no cluster state to start."""
    options = task.options
    if options is None or options.partition is None or not options.partition.run:
        return False
    if task.held or task.after or task.not_before_ms or task.delay_ms:
        return False
    if options.expires_in_ms or options.expires_at_ms:
        return False
    return not (options.requires or options.where or options.throttle is not None or options.unique_key)


def build_attempt(machine: StateMachine, task: Task, fence: int, now: float) -> Attempt:
    """Build the description that the workers need to run a task whose claim was applied at the monotonic time `now`."""
    options = task.options or DEFAULT_OPTIONS
    runtime = task.runtime
    workflow = machine.workflows.get(task.id) if runtime is not None and runtime.has_journal else None
    is_failing = runtime is not None and runtime.failure_handler.is_active
    retry = FAILURE_HANDLER_RETRY if is_failing else task.retry
    return Attempt(
        task=task.id,
        handler=task.current_handler,
        args=task.current_args,
        attempt=task.attempt,
        fence=fence,
        timeout_ms=task.timeout_ms,
        deadline_ms=task.deadline_ms,
        results=machine.results_for(task),
        namespace=task.namespace,
        queue=task.queue,
        principal=task.principal,
        labels=task.labels or {},
        key=task.key,
        trace=task.trace,
        seq=task.seq,
        priority=sort_priority(task),
        task_priority=effective_priority(task),
        has_retry_left=retry is not None and task.failures < retry.max,
        failure=task.error if is_failing else None,
        checkpoint_interval_ms=options.checkpoint_interval_ms,
        schedule=options.schedule,
        occurrence_ms=options.occurrence_ms,
        checkpoints=machine.kv.resume_candidates(task.id),
        on_partition=on_partition(task),
        version="" if runtime is None else runtime.variants.version,
        rollouts=() if runtime is None else runtime.variants.rollouts,
        group_size=0 if runtime is None else runtime.group_size,
        clock_offset_ms=clock_offset_ms(machine.scheduling_ms, now),
        id_key=machine.id_key,
        timeline=task.timeline,
        event_count=task.event_count,
        lineage=task.lineage,
        undoes="" if runtime is None else runtime.undoes,
        needs_replay=workflow is not None and workflow.seen > 0,
        journal=None if workflow is None else _read_first_page(machine, workflow),
        defaults_index=machine.defaults_index,
        published_moments=None if workflow is None else workflow.published_moments,
        resumed_fence=0 if workflow is None else workflow.resumed_fence,
        has_recorded_arguments=task.has_recorded_arguments and not is_failing,
        types_digest=b"" if is_failing else machine.find_expected_types(task),
        producers=_find_producers(machine, task) if task.after and b'"$result' in task.current_args else {},
    )


def _read_first_page(machine: StateMachine, workflow: WorkflowRecord) -> JournalPage:
    """Return the entries that a cached workflow has yet to see, or else the beginning of the journal."""
    return machine.workflows.read(workflow.task, workflow.seen if workflow.resumed_fence else 0, PUSHED_PAGE_BYTES)


def _find_producers(machine: StateMachine, task: Task) -> dict[TaskId, tuple[str, str]]:
    producers = {}
    for tombstone in filter(None, map(machine.tombstones.get, task.after)):
        record = tombstone.record
        if producer := tombstone.producer if record is None else record.producer:
            producers[tombstone.id] = producer
    return producers


def staging_error(refused: Refused) -> TaskError:
    """Build the error for an attempt whose handler submitted a task that was rejected."""
    message = f"a staged submission was rejected: {refused.reason}: {refused.detail}"
    return TaskError("StagedRefused", message, refused.reason)


FINISH_DEADLINE_S = 3_600.0
"""The timeout of one `Finish` proposal.

A proposal that times out is sent again, because the task stays in the running state until `Finish` is applied.
"""
TRANSIENT_REJECTIONS = frozenset({"no_quorum", "overloaded"})
"""Rejection codes meaning that the command has had no effect, and can be proposed again."""
BLOB_REJECTIONS = frozenset({"unknown_blob", "blob_lost", "blobs_full", "quota"})
"""Rejection codes meaning that a large value in the outcome of an attempt was not stored."""
BLOB_DELETED = Returned("a large value was deleted before it was stored")
CLAIM_DEADLINE_S = 5.0
MAX_UNAWAITED_SHORT = 2
"""A loop or batch that does not wait for its results keeps only this many tasks here, in case they turn out long."""
MAX_STOPPING = 1_000
"""A peer claims no tasks while this many of its handlers have not stopped, which bounds the replicated records."""

Ops = tuple[FinishOp, ...]
Claims = list[tuple[TaskId, int, str]]
"""The ID, the number of attempts so far and the handler of each task to claim."""
ProposeFunction = Callable[[Command, float, Reply], None]


class IslandHooks(Protocol):
    """Callbacks for attempts that keep running after the lease is lost (see `on_partition`)."""

    def tasks(self) -> Collection[TaskId]:
        """Return the tasks that ran without a quorum.

        This peer must not claim them until their results are uploaded.
        """

    def on_lease_lost(self, held: Mapping[TaskId, int], /) -> None: ...

    def is_continued(self, task: TaskId, fence: int, /) -> bool: ...

    def on_work_done(self, task: TaskId, fence: int, result: AttemptOutcome, /) -> bool:
        """Offer an attempt's outcome to the component that handles network partitions.

        Return True if that component takes over reporting the outcome. Otherwise, the caller must report it.
        """


class AttemptManager(Tickable):
    """Tracks the attempts of this peer from claim to commit."""

    island: IslandHooks
    """The callbacks for attempts that run during a network partition. `Peer` sets them after construction."""

    def __init__(self, replica: Replica, proctor: Proctor, meter: LoadMeter, annotator: TaskAnnotator) -> None:
        settings = replica.settings
        ports = replica.ports
        self.slots = 0
        """The maximum number of tasks that this peer may have claimed at once, whether running or prefetched."""
        self.on_effects_rejected: Callable[[Task, TaskError], None] = lambda _task, _error: None
        """Called when an attempt fails after its handler has returned, because the cluster rejected its effects."""
        self._settings = settings
        self._ports = ports
        self._hit = ports.failpoints.hit
        self._replica = replica
        self._proctor = proctor
        self._meter = meter
        self._annotator = annotator
        self.planner = Planner(
            settings.me, settings.steal_delay_s, settings.placement, ports.work.slots_for, replica.peer_loads
        )
        self.delegated = DelegatedClaims(replica, self._start_delegated)
        self._urgent = UrgentQueue()
        self._claim_in_flight = False
        """Whether this peer is still waiting for the outcome of its last claim for ready tasks."""
        self._held: dict[TaskId, int] = {}
        """The fencing token of each task that the workers have started and not yet finished."""
        self._stopping: dict[TaskId, int] = {}
        """The same for attempts that were asked to stop. Their handlers are still running, but no longer use a slot."""
        self._reported_stops: set[int] = set()
        """The fencing tokens in the uncommitted reports that a handler has stopped."""
        self._finishing: set[tuple[TaskId, int]] = set()
        """Attempts that have finished locally and whose outcome is not yet committed."""
        self.busy = True
        """Whether `step` must be called even if no task is ready, for example to resend a `Finish` command."""
        self.has_backlog = False
        """Whether the last step found a claimable task for this peer that it was not already claiming."""
        self._finish_retries: list[Callable[[], None]] = []
        """`Finish` proposals to retry, because they timed out or need task history that is still being fetched."""

    @property
    def held(self) -> int:
        return len(self._held)

    @property
    def finishing(self) -> int:
        """The number of attempts whose outcome is not yet committed."""
        return len(self._finishing)

    def free_slots(self) -> int:
        """Return the number of tasks that this peer can claim now.

        This is limited both by the free local worker slots and by the free slots of the peer's replicated session.
        """
        session = self._replica.own_session()
        if session is None or not self._may_claim() or len(self._stopping) >= MAX_STOPPING:
            return 0
        local = self.slots - len(self._held) - len(self.delegated.unconfirmed)
        granted = session.slots - max(0, session.running - len(self._finishing))
        return min(local, granted) - self.planner.claiming

    def _may_claim(self) -> bool:
        return self._may_start() and not self._replica.is_disk_full()

    def _may_start(self) -> bool:
        return self._replica.serving and self._proctor.trusted(self._replica.now())

    def step(self, now: float) -> None:
        if self.delegated.due != inf:
            self.delegated.step(now)
        if self._finish_retries:
            retries = self._finish_retries
            self._finish_retries = []
            for finish in retries:
                finish()
        if self._urgent:
            self._claim_urgent()
        if self._replica.machine.claimable.unchecked:
            self._replica.machine.claimable.check_code()
        self.has_backlog = not self.planner.is_idle(self._replica.machine)
        if not self.has_backlog:
            self.busy = bool(self._finish_retries or self._urgent)
            return
        self.busy = True
        # Send only one claim command at a time. Each command then covers more tasks, and a task that becomes ready
        # waits behind at most one earlier command from this peer.
        free = 0 if self._claim_in_flight else self.free_slots()
        offline = self.island.tasks()
        held = self._held.keys() | offline if offline else self._held
        if self._stopping:
            # These tasks are ready if the session that they started in has expired.
            held = {*held, *(task for task in self._stopping if task not in self._replica.machine.stopping)}
        chosen = self.planner.choose(self._replica.machine, held, free, now)
        if chosen:
            self._claim_in_flight = True
            claims = [(task.id, task.started_attempts, task.current_handler) for task in chosen]
            self._claim(self._settings.me, claims, self._replica.propose_reserved, True)

    def _retry_finish(self, finish: Callable[[], None]) -> None:
        self._finish_retries.append(finish)
        self.busy = True

    def claim_with_submission(self, tasks: Sequence[NewTask], *, is_awaited: bool = False) -> None:
        """Claim newly submitted tasks in the same batch as their submission, if that overtakes no claimable task.

        Short tasks stay on this peer, and any other is claimed for the least loaded peer. A task then needs only two
        Raft commits: one to submit and claim it, and one for its result. If the submission is rejected, the claim is
        rejected too. A rejected claim does not affect the submission. A bulk submission is not claimed here, because
        the claim would overtake it.
        """
        machine = self._replica.machine
        session = machine.sessions.get(self._settings.me)
        if session is None or len(tasks) > ENTRY_WORK:
            return
        if not machine.claimable.counts:
            self._claim_new(tasks, session, is_awaited=is_awaited)
            return
        planner = self.planner
        handlers = {task.handler for task in tasks}
        queued = {handler for handler in handlers if planner.has_backlog_everywhere(machine, handler)}
        self._claim_new([task for task in tasks if task.handler not in queued], session, is_awaited=is_awaited)
        urgent = [
            task
            for task in tasks
            if task.priority > 0
            and task.handler in session.info.handlers
            and planner.has_backlog(machine, session.peer, task.handler)
            and not planner.is_claiming(task.id)
            and self._can_claim_immediately(task)
        ]
        if urgent:
            self._urgent.add(urgent, machine, session, self._replica.cluster_time.elapsed())
            self.busy = True
            self._claim_urgent()

    def _claim_new(self, tasks: Sequence[NewTask], session: PeerSession, *, is_awaited: bool) -> None:
        """Claim those of the new tasks for which a peer without a backlog has a free worker."""
        claimable = [task for task in tasks if self._can_claim_immediately(task)]
        if not claimable:
            return
        free = self.free_slots()
        if self._are_short(claimable, session, free, is_awaited=is_awaited):
            self._claim(session.peer, [(task.id, 0, task.handler) for task in claimable], self._replica.propose)
            return
        claimable.sort(key=lambda task: -task.priority)
        placed = self.planner.place_new(self._replica.machine, claimable, self._nearby_peers(), len(self._held), free)
        for peer, assigned in placed.items():
            self._claim(peer, [(task.id, 0, task.handler) for task in assigned], self._replica.propose)

    def _are_short(self, tasks: Sequence[NewTask], session: PeerSession, free: int, *, is_awaited: bool) -> bool:
        """Return whether this peer can finish `tasks` so soon that moving them to other peers would not pay."""
        held = len(self._held) + self.planner.claiming + len(tasks)
        handlers = {task.handler for task in tasks}
        machine = self._replica.machine
        # A workflow with short steps gains from every commit that it shares with the leader, whoever waits for it.
        if held > MAX_UNAWAITED_SHORT and not is_awaited and not all(map(machine.workflows.is_declared, handlers)):
            return False
        for handler in handlers:
            if handler not in session.info.handlers or held > self._ports.work.short_slots_for(handler):
                return False
            if self.planner.has_backlog(machine, session.peer, handler):
                return False
        return len(tasks) <= free and machine.takes_tasks(session.peer)

    def _claim_successors(self, task: TaskId, children: Sequence[NewTask] = ()) -> None:
        """Claim the tasks that become ready when the result of `task`, which has just finished, is committed."""
        successors = find_successors(self._replica.machine, task, children)
        if successors and self.free_slots() > 0:
            self._claim_in_advance(successors, self._replica.propose_reserved)

    def claim_with_signal(self, task: TaskId) -> None:
        """Claim a workflow in the same batch as a signal that wakes it, if that overtakes no claimable task."""
        self._claim_in_advance(find_woken(self._replica.machine, task), self._replica.propose)

    def _claim_in_advance(self, successors: Sequence[Task | NewTask], propose: ProposeFunction) -> None:
        """Claim the tasks that the command which was just passed to `propose` is expected to make ready."""
        machine = self._replica.machine
        me = self._settings.me
        # A workflow that still runs here receives the event, or is claimed again when it suspends.
        successors = [successor for successor in successors if successor.id not in self._held]
        if not successors or any(self.planner.has_backlog_everywhere(machine, task.handler) for task in successors):
            return
        peers = [me, *self._nearby_peers()] if self.free_slots() > 0 else self._nearby_peers()
        # The leader is the first to learn of a commit, so a chain advances fastest there.
        preferred = sorted(peers, key=lambda peer: peer != self._replica.raft.leader)
        placed = self.planner.place_successors(machine, successors, preferred, len(self._finishing))
        own = placed.get(me)
        if own is not None and len(self._held) + self.planner.claiming >= self._ports.work.slots_for(own.handler):
            return
        for peer, successor in placed.items():
            attempts = successor.started_attempts if isinstance(successor, Task) else 0
            self._claim(peer, [(successor.id, attempts, successor.handler)], propose)

    def _nearby_peers(self) -> list[PeerId]:
        """Return the other peers that are expected to start a task promptly if this peer claims it for them."""
        machine = self._replica.machine
        raft = self._replica.raft
        me = self._settings.me
        loads = self._replica.peer_loads
        return [
            peer
            for peer, session in sorted(machine.sessions.items())
            if peer != me
            and not session.missed_claim
            and (not is_distant(loads.get(peer, NO_LOAD)) or peer == raft.leader)
            and raft.is_reachable(peer)
            and not raft.eligibility.has_restarted_since(peer, session.incarnation)
        ]

    def _can_claim_immediately(self, task: NewTask) -> bool:
        waits = task.held or task.not_before_ms or task.delay_ms or task.after
        return not waits and task.options is None and self.planner.can_claim_immediately(task, self._replica.machine)

    def _claim_urgent(self) -> None:
        machine = self._replica.machine
        me = self._settings.me
        free = self.free_slots()
        if free <= 0:
            return
        tasks = self._urgent.take(machine, free, partial(self.planner.free_slots_for, machine, free))
        if tasks:
            self._claim(me, [(task.id, 0, task.handler) for task in tasks], self._replica.propose)

    def _claim(self, peer: PeerId, claims: Claims, propose: ProposeFunction, is_planned: bool = False) -> None:
        """Propose a `Claim` command for `peer`.

        A claim for a task that was just submitted uses the same proposal queue as the submission, so that it cannot
        overtake the submission. Other claims use reserved queue space, so that a flood of submissions cannot block
        them.
        """
        self._hit("claim.propose")
        machine = self._replica.machine
        is_async = {handler: machine.is_async(handler, peer) for handler in {handler for _, _, handler in claims}}
        for task, _, handler in claims:
            self.planner.on_claim_sent(task, peer, is_async[handler])

        def on_outcome(_outcome: Outcome, _index: int) -> None:
            for task, _, _ in claims:
                self.planner.on_claim_resolved(task)
            if is_planned:
                self._claim_in_flight = False

        versions = self._version_overrides(peer, claims) if machine.rollouts else {}
        delegated = peer != self._settings.me
        incarnation = machine.sessions[peer].incarnation if delegated else self._replica.proposer.incarnation
        command = Claim(peer, incarnation, tuple([claim[:2] for claim in claims]), delegated, versions)
        propose(command, self._replica.now() + CLAIM_DEADLINE_S, on_outcome)

    def _version_overrides(self, peer: PeerId, claims: Claims) -> dict[TaskId, str]:
        machine = self._replica.machine
        routes = {task: machine.router.route(machine.tasks[task]) for task, _, _ in claims if task in machine.tasks}
        return {task: route[peer] for task, route in routes.items() if route and route.get(peer)}

    # --- applied events

    def on_events(self, events: Sequence[Event]) -> None:
        """Start the attempts that were granted to this peer, and cancel those that were revoked."""
        me = self._settings.me
        incarnation = self._replica.proposer.incarnation
        held = self._held
        for event in events:
            if type(event) is not TaskEvent:
                continue
            if event.kind == "running" and event.record.delegated:
                self.delegated.on_granted(event.record, event.fence, event.peer, event.incarnation)
            elif event.kind == "running" and event.peer == me and event.incarnation == incarnation:
                self._start(event.record, event.fence)
            elif (old := held.get(event.task)) is None or (event.state is State.RUNNING and event.fence == old):
                continue
            elif event.kind == "cancelled" or not self.island.is_continued(event.task, old):
                self._ports.work.cancel(event.task, old)
        if self._replica.machine.stopping:
            self._report_stopped()

    def _report_stopped(self) -> None:
        """Release the stopping attempts whose handlers have stopped or have never started."""
        own = (self._settings.me, self._replica.proposer.incarnation)
        for attempt in list(self._replica.machine.stopping.values()):
            if (attempt.peer, attempt.incarnation) == own:
                self._report_if_stopped(attempt.task, attempt.fence)

    def _report_if_stopped(self, task: TaskId, fence: int) -> None:
        if fence not in (self._held.get(task), self._stopping.get(task)) and fence not in self._reported_stops:
            self._reported_stops.add(fence)
            self._commit(ReportStop(task, fence, "", True), lambda _outcome: self._reported_stops.discard(fence))

    def _commit(
        self, command: Finish | StageBatch | ReportStop | WithdrawClaim, then: Callable[[Outcome], None]
    ) -> None:
        """Propose a command until the state machine has answered it, and pass that answer to `then`."""

        def on_outcome(outcome: Outcome, _index: int) -> None:
            if isinstance(outcome, Unknown) or (
                isinstance(outcome, Refused) and outcome.reason in TRANSIENT_REJECTIONS
            ):
                self._retry_finish(partial(self._commit, command, then))
            else:
                then(outcome)

        self._replica.propose_reserved(command, self._replica.now() + FINISH_DEADLINE_S, on_outcome)

    def _is_stopping(self, task: TaskId, fence: int) -> bool:
        attempt = self._replica.machine.stopping.get(task)
        return attempt is not None and attempt.fence == fence

    def on_stopping(self, task: TaskId, fence: int, report: Stopping) -> None:
        """Commit the timeout or the stack of an attempt whose handler is still running."""
        if self._held.get(task) != fence or self.island.is_continued(task, fence):
            return
        if self._is_stopping(task, fence):
            self._commit(ReportStop(task, fence, report.stack, False), ignore)
        elif report.timeout is not None:
            self._finish(task, fence, self._operations(task, report.timeout), is_running=True)
        else:
            return  # The attempt ends with its outcome, for example at shutdown.
        if report.timeout is not None:
            self._meter.record_attempt(report.timeout)
        self._stopping[task] = self._held.pop(task)

    def _start_delegated(self, task: Task) -> None:
        """Start an attempt that another peer claimed for this one, or withdraw the claim if it cannot start now."""
        if self._may_claim() and len(self._held) < min(self.slots, self._ports.work.slots_for(task.current_handler)):
            self._start(task, task.fence)
        else:
            self.delegated.withdraw(task.id, task.fence, f"peer {self._settings.me} had no free worker")

    def _start(self, task: Task, fence: int) -> None:
        self._hit("claim.grant")
        if not self._may_start():
            self._finish(task.id, fence, (Requeue("the peer was stopping or its lease had expired"),))
        elif (old := self._held.get(task.id) or self._stopping.get(task.id)) is not None:
            # A revoked attempt of this task still occupies a worker. Contexts are keyed by task, so a second attempt
            # cannot run here at the same time.
            self._ports.work.cancel(task.id, old)
            self._finish(task.id, fence, (Requeue("an earlier attempt is still running on this peer"),))
        elif not self._replica.machine.router.allows(task, self._settings.me):
            # A declaration changed after the claim was made.
            self._finish(task.id, fence, (Requeue("the peer's handler does not accept the arguments"),))
        else:
            self._hit("work.start")
            self._held[task.id] = fence
            self._ports.work.start(build_attempt(self._replica.machine, task, fence, self._replica.now()))

    def on_work_done(self, task: TaskId, fence: int, result: AttemptOutcome) -> None:
        """Commit the outcome of an attempt. The workers call this exactly once per started attempt."""
        if self._held.get(task) != fence:
            if self._stopping.get(task) == fence:
                del self._stopping[task]
                if self._is_stopping(task, fence):
                    self._report_if_stopped(task, fence)
            return
        self._hit("work.done")
        self._meter.record_attempt(result)
        del self._held[task]
        if self.island.on_work_done(task, fence, result):
            self._finishing.add((task, fence))
        elif isinstance(result, Succeeded) and result.staged:
            batches = StagedBatches(result, self._settings.atomic_tasks)
            self._finish_with_staged(task, fence, batches)
        elif isinstance(result, Returned) and not result.has_started:
            self._withdraw(task, fence, result.reason)
        elif isinstance(result, Restart):
            self._finish(task, fence, (result,), partial(self._fail_if_too_large, task, fence))
        else:
            self._finish(task, fence, self._operations(task, result))
            if isinstance(result, Succeeded):
                self._claim_successors(task)
            elif isinstance(result, Suspend) and may_wake_at_once(self._replica.machine, task, result):
                self._claim_in_advance(find_woken(self._replica.machine, task), self._replica.propose_reserved)
        if self._replica.machine.stopping and self._is_stopping(task, fence):
            self._report_if_stopped(task, fence)

    def _withdraw(self, task: TaskId, fence: int, reason: str) -> None:
        """Undo a claim for which there was no worker, so that the handler's first run is still attempt 1."""
        self._finishing.add((task, fence))
        self._commit(WithdrawClaim(task, fence, reason), lambda _outcome: self._finishing.discard((task, fence)))

    def _finish_with_staged(self, task: TaskId, fence: int, batches: StagedBatches) -> None:
        """Propose the next batch of the tasks that a handler submitted, or else the attempt's result.

        The idempotency keys and dependencies of those tasks are first looked up in the task history.
        """
        self._finishing.add((task, fence))
        staged = self._annotator.annotate(batches.prepare())
        deadline = self._replica.now() + FINISH_DEADLINE_S
        then = partial(self._finish_looked_up, task, fence, batches)
        look_up_current(self._replica, staged, deadline, then, batches.namespaces)

    def _finish_looked_up(
        self, task: TaskId, fence: int, batches: StagedBatches, lookup: SubmissionLookup | Refused
    ) -> None:
        if lookup in (HISTORY_INCOMPLETE, READ_FAILED):
            self._retry_finish(partial(self._finish_with_staged, task, fence, batches))
            return
        if isinstance(lookup, Refused):
            self._fail_staged(task, fence, lookup)
            return

        def on_outcome(outcome: Outcome) -> None:
            if isinstance(outcome, Refused) and outcome.reason == "stale_lookup":
                self._finish_with_staged(task, fence, batches)
            self._fail_if_too_large(task, fence, outcome)

        # Missing dependencies need no check here, because the state machine rejects them.
        stage = StageTasks(lookup.new_tasks, self._replica.machine.index, lookup.found)
        if not batches.is_stored:
            self._commit(StageBatch(task, fence, stage), partial(self._on_batch, task, fence, batches, lookup))
            return
        self._finish(task, fence, (stage, *self._operations(task, batches.result)), on_outcome)
        self._claim_successors(task, lookup.new_tasks)

    def _on_batch(
        self, task: TaskId, fence: int, batches: StagedBatches, lookup: SubmissionLookup, outcome: Outcome
    ) -> None:
        if isinstance(outcome, Done):
            batches.on_stored(lookup)
        elif isinstance(outcome, Refused) and outcome.reason == "unknown_blob":
            self._finish(task, fence, self._operations(task, BLOB_DELETED))
            return
        elif isinstance(outcome, Refused) and outcome.reason in ("quota", "quota_rate"):
            # If the batches exceed a quota by themselves, a retry would only use it up again.
            excess = rejection_of(check_bursts, self._replica.machine.namespaces, batches.count_by_namespace(lookup))
            self._fail_staged(task, fence, excess or outcome)
            return
        elif isinstance(outcome, Refused) and outcome.reason != "stale_lookup":
            self._fail_staged(task, fence, outcome)
            return
        self._finish_with_staged(task, fence, batches)

    def _fail_if_too_large(self, task: TaskId, fence: int, outcome: Outcome) -> None:
        if isinstance(outcome, Refused) and outcome.reason == "too_large":
            self._fail_staged(task, fence, outcome)

    def _fail_staged(self, task: TaskId, fence: int, refused: Refused) -> None:
        """Fail an attempt with a `StagedRefused` error, because a task that its handler submitted was rejected."""
        override: RetryOverride = "fail" if refused.reason in EXCEEDED_LIMITS else ""
        operations = self._operations(task, Failed(staging_error(refused), retry_override=override))
        self._finish(task, fence, operations, lambda _outcome: self._report_rejected_effects(task, fence))

    def _report_rejected_effects(self, task: TaskId, fence: int) -> None:
        record = self._replica.find(task)
        if record is not None and record.fence == fence and record.error and record.error.type == "StagedRefused":
            self.on_effects_rejected(record, record.error)

    def _operations(self, task: TaskId, result: AttemptOutcome) -> Ops:
        if isinstance(result, Succeeded):
            return (*result.effects, SetResult(result.result, result.final_write))
        if isinstance(result, Returned):
            if result == NO_ROOM:
                self.planner.avoid(task, self._replica.now())
            return (Requeue(result.reason, result.group_size),)
        if isinstance(result, Snoozed):
            return (SnoozeAttempt(result.delay_ms, result.reason),)
        if isinstance(result, WorkflowOutcome):
            return (result,)
        machine = self._replica.machine
        record = machine.tasks.get(task)
        plan = None if record is None else plan_recovery(self._settings.recoveries, machine, record, result)
        return (SetError(result.error, None, plan),)

    def _finish(
        self, task: TaskId, fence: int, ops: Ops, then: Callable[[Outcome], None] = ignore, *, is_running: bool = False
    ) -> None:
        self._hit("work.finish")
        self._finishing.add((task, fence))

        def on_outcome(outcome: Outcome) -> None:
            self._finishing.discard((task, fence))
            if isinstance(outcome, Refused) and outcome.reason in BLOB_REJECTIONS:
                error = TaskError("ValueNotStored", f"cannot store a large value: {outcome.detail}", outcome.reason)
                result = BLOB_DELETED if outcome.reason == "unknown_blob" else Failed(error)
                self._finish(task, fence, self._operations(task, result))
                return
            if isinstance(outcome, Done) and outcome.value and outcome.value[0] == "staged_refused":
                self._report_rejected_effects(task, fence)
            then(outcome)

        self._commit(Finish(task, fence, ops, is_running), on_outcome)

    def requeue_all(self, reason: str) -> None:
        """Requeue every task that is running on this peer. This does not count as a failure."""
        for task, fence in list(self._held.items()):
            record = self._replica.machine.tasks.get(task)
            runs = record is not None and record.state is State.RUNNING and record.fence == fence
            if runs and (task, fence) not in self._finishing:
                self._finish(task, fence, (Requeue(reason),), is_running=True)

    def on_lease_lost(self) -> None:
        """Notify the running handlers and the network partition hooks that this peer's session may have expired."""
        self._ports.work.notify_lease_lost()
        self.island.on_lease_lost(self._held)

    def requeue_unfinished(self, task: TaskId, fence: int) -> None:
        """Requeue an attempt that continued during a network partition but produced no result."""
        self._finish(task, fence, (Requeue("the attempt did not finish during the partition"),))

    def on_reconciled(self, task: TaskId, fence: int) -> None:
        """Stop tracking an attempt that finished during a network partition, now that its result is committed."""
        self._finishing.discard((task, fence))

    def resync(self, machine: StateMachine) -> None:
        """Start and cancel local attempts to match the state in a newly installed snapshot.

        Events normally trigger these actions, but installing a snapshot emits no events.
        """
        current = {
            task.id: task
            for task in machine.running_on(self._settings.me)
            if task.state is State.RUNNING and task.incarnation == self._replica.proposer.incarnation
        }
        for task_id, fence in list(self._held.items()):
            task = current.pop(task_id, None)
            if (task is None or task.fence != fence) and not self.island.is_continued(task_id, fence):
                self._ports.work.cancel(task_id, fence)
        for task in current.values():
            if (task.id, task.fence) in self._finishing:
                continue
            if task.delegated:
                self.delegated.await_confirmation(task.id, task.fence)
            else:
                self._start(task, task.fence)
        self._report_stopped()
