"""The rules for the end of an attempt, for the sessions of peers, and for an operator's commands on one task."""

from msgspec.structs import replace

from quorate.consensus.fsm.records.sort_keys import effective_priority
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.fsm.tasks import leases, releases
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.commands.entry import Expiry
from quorate.consensus.protocol.events import Event, SessionEvent
from quorate.netsim.rules import outcomes, workflows
from quorate.netsim.rules.lifecycle import refresh_dependencies
from quorate.netsim.rules.model import (
    CANCELLED,
    FAILED,
    HELD,
    READY,
    RUNNING,
    SCHEDULED,
    SUCCEEDED,
    Change,
    Model,
    Session,
    TaskModel,
)
from quorate.netsim.rules.outcomes import change, with_fields
from quorate.netsim.rules.rule import Contract, Effects, Rejections, Rule, contract
from quorate.netsim.rules.signals import reject_ended
from quorate.scheduling.model import journal as j
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.effects import EXCEEDED_LIMITS, CustomEvent
from quorate.scheduling.model.lifecycle import RETRIED_HOLDS
from quorate.scheduling.model.options import Throttle
from quorate.scheduling.model.outcomes import SNOOZES_MAX
from quorate.scheduling.model.task import TaskError
from quorate.scheduling.model.types import TaskId


class AttemptOutcomes(Rule):
    """Only the running attempt can commit an outcome, and a revoked one keeps what it holds until it has stopped."""

    guarantee = "guarantee 2, C5 and C6"

    @contract(c.Finish)
    def finish(self, command: c.Finish) -> Contract:
        model = self.model
        task = model.find_attempt(command.task, command.fence)
        ops = [op for op in command.ops if isinstance(op, c.OutcomeOp)]
        has_effects = len(command.ops) > len(ops)
        done = yield {
            "stale_fence": task is None,
            "malformed.outcome_count": len(ops) != 1,
            "malformed.effects_without_result": has_effects and not any(isinstance(op, c.SetResult) for op in ops),
        }
        assert task is not None
        if done.value:
            _, code = done.value
            outcome = outcomes.fail_by_policy(
                model, task, TaskError("StagedRefused", "", code), is_final=code in EXCEEDED_LIMITS
            )
        else:
            outcome = self._predict(task, ops[0])
        model.expect(task, with_fields(outcome, revokes=False) if command.is_running and not has_effects else outcome)
        if isinstance(op := ops[0], c.Requeue) and op.group_size:
            yield None
            record = model.store.find_task(task.id)
            is_kept = record and record.runtime and record.runtime.group_size == op.group_size
            self.require(is_kept, "task {} is no longer suspected of ending its worker", task.id)

    def _predict(self, task: TaskModel, op: c.OutcomeOp) -> Change:
        model = self.model
        if isinstance(op, c.SetResult) and task.is_failing:
            return change("failed", FAILED)
        if isinstance(op, c.SetResult):
            workflows.write_finally(model, task, op.final_write)
            return change("succeeded", SUCCEEDED, result=op.result, error="")
        if isinstance(op, c.SetError):
            retry = task.request.retry
            may_retry = op.retry_ms is not None and (task.is_failing or (retry and task.failures < retry.max))
            default = "retry" if may_retry else outcomes.final_action(task), op.retry_ms or 0
            action, delay_ms = (op.plan.action, op.plan.delay_ms) if op.plan else default
            return outcomes.fail_attempt(model, task, op.error, action, delay_ms)
        if isinstance(op, c.SnoozeAttempt) and task.snoozes >= SNOOZES_MAX:
            return outcomes.fail_by_policy(model, task, TaskError("TooManySnoozes", ""))
        if isinstance(op, c.SnoozeAttempt):
            wake = model.store.age + op.delay_ms, True
            return change("snoozed", SCHEDULED, wake=wake, snoozes=task.snoozes + 1, stalled_age=None)
        if isinstance(op, c.Requeue):
            return change("handed_back", READY)
        if task.is_failing:
            return outcomes.fail_by_policy(model, task, TaskError("BadArguments", ""))
        return workflows.predict_outcome(model, task, op)

    @contract(Effects)
    def emit_events(self, effects: Effects) -> Contract:
        yield {}
        for _ in [op for op in effects.ops if isinstance(op, CustomEvent)]:
            self.model.expect(effects.task, change("event", RUNNING))

    @contract(c.WithdrawClaim)
    def withdraw(self, command: c.WithdrawClaim) -> Contract:
        task = self.model.find_attempt(command.task, command.fence)
        yield {"stale_fence": task is None}
        assert task is not None
        self.model.expect(task, change("withdrawn", READY, attempts=task.attempts - 1))
        shown = self.model.store.tasks.records[task.id].attempt
        self.require(shown == task.attempts, "the attempt number of task {} has decreased", task.id)

    @contract(c.ReportStop)
    def report_stop(self, command: c.ReportStop) -> Contract:
        model = self.model
        attempt = model.stopping.get(command.task)
        yield {"stale_fence": attempt is None or attempt.fence != command.fence}
        assert attempt is not None
        model.stopping[command.task] = attempt._replace(needs_stack=False)
        record = model.store.find_task(command.task)
        is_kept = record is not None and record.end_seq and model.is_retained(record)
        if attempt.needs_stack and command.stack and record and is_kept and record.fence == attempt.fence:
            has_stack = record.error.traceback == command.stack if record.error else record.state is not CANCELLED
            self.require(has_stack, "the error of task {} lacks the stack of its handler", command.task)
        if command.has_stopped:
            workflows.stop_handler(model, command.task)


class OperatorActions(Rule):
    guarantee = "C2, C4 and B4"

    def _reject_unless_live(self, task: TaskId) -> Rejections:
        return {} if task in self.model.live else reject_ended(self.model, task)

    @contract(c.Cancel)
    def cancel(self, command: c.Cancel) -> Contract:
        model = self.model
        task = model.tasks.get(command.task)
        if task and task.state is CANCELLED and model.store.knows_task(task.id):
            yield {}
            return
        has_started = task is not None and command.if_unstarted and task.attempts > 0
        yield self._reject_unless_live(command.task) or {"already_started": has_started}
        assert task is not None
        task.journal.inherited_fate = "discard" if command.force else "pass_on"
        model.expect(
            task, outcomes.cancel(command.reason) if command.force else outcomes.cancel_gracefully(task, command.reason)
        )

    @contract(c.MakeReady)
    def release(self, command: c.MakeReady) -> Contract:
        model = self.model
        task = model.live.get(command.task)
        yield self._reject_unless_live(command.task) or {"not_held.task": task is not None and not task.is_held}
        assert task is not None
        for child in [model.live[each] for each in task.journal.children if each in model.live]:
            if child.reason in RETRIED_HOLDS and child.is_held:
                self._release(child, c.MakeReady(child.id))
        self._release(task, command)

    def _release(self, task: TaskModel, command: c.MakeReady) -> None:
        model = self.model
        refresh_dependencies(model, task)
        if task.reason == "needs_intervention":  # It was held instead of failed, so its limits begin again.
            task.failures = 0
            total_ms = task.options.total_timeout_ms
            if total_ms and not (task.total_at or task.is_failing or task.cancellation is not None):
                task.total_at = model.elapsed + total_ms
        if command.not_before_ms is not None:
            task.start = command.not_before_ms, False
        if task.journal.is_started and not task.is_failing:
            model.owe(task, j.Released, command.skip, command.accept, task.hold)
            task.hold, task.suspended_at = "", None
        model.expect(task, change("made_ready", peer_failures=0, stalled_age=None))

    @contract(c.SetPriority)
    def prioritize(self, command: c.SetPriority) -> Contract:
        model = self.model
        yield self._reject_unless_live(command.task)
        task, offset_ms = model.live[command.task], command.priority_offset_ms
        has_options = task.request.options is not None or offset_ms is not None
        options = replace(task.options, priority_offset_ms=offset_ms) if has_options else None
        request = replace(task.request, priority=command.priority, inherits_priority=False, options=options)
        model.expect(task, change("prioritized", task.state, request=request))
        yield None
        self._check_inheritance(task)

    @contract(c.Submit)
    def inherit_priorities(self, command: c.Submit) -> Contract:
        if any(new.after for new in command.tasks):
            new_ids = [new.id for new in command.tasks if new.id not in self.model.live]
            yield {}
            yield None
            for task in [self.model.live[each] for each in new_ids if each in self.model.live]:
                if not (task.is_failing or task.state is HELD):
                    self._check_inheritance(task)

    def _check_inheritance(self, task: TaskModel) -> None:
        """Check that a task has passed its priority to its waiting dependencies, and to the calls that inherit it."""
        model, records = self.model, self.model.store.tasks.records
        priority = effective_priority(records[task.id])
        for each in model.iter_dependencies(task):
            is_lower = (
                each.state is not RUNNING and not each.has_ended and effective_priority(records[each.id]) < priority
            )
            self.require(not is_lower, "task {} has a lower priority than its dependent {}", each.id, task.id)
        for child in task.journal.children + task.journal.earlier_children:
            if child in model.live and model.live[child].request.inherits_priority:
                self.require(records[child].priority == priority, "the call {} lacks its workflow's priority", child)
                if not model.live[child].request.after:
                    self._check_inheritance(model.live[child])


class PeerSessions(Rule):
    """Attempts end with their session. A task is blamed for the failure of its peer, unless others failed too."""

    guarantee = "guarantee 4, B6 and C9"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._losses: dict[str, tuple[list[TaskId], set[str]]] = {}
        """For each failed peer, the tasks that were blamed, and the peers that have shown no activity since."""
        self._declared: dict[str, dict[str, Declaration]] = {}
        self._releases: dict[bytes, int] = {}
        self._throttles: dict[str, Throttle | None] = {}
        self._expected: list[tuple[str, str]] = []

    def note_activity(self, peer: str, incarnation: int) -> None:
        if self._losses and (session := self.model.sessions.get(peer)) and session.incarnation == incarnation:
            for _, silent in self._losses.values():
                silent.discard(peer)

    @contract(c.OpenSession)
    def open(self, command: c.OpenSession) -> Contract:
        model, peer, info = self.model, command.peer, command.info
        session = model.sessions.get(peer)
        declared = {each.name: each for each in info.declared if each.name in info.handlers}
        id_key = model.store.now.id_key or command.id_key
        yield {
            "superseded": session is not None and session.incarnation > command.incarnation,
            "too_many_sessions.peer": session is None and len(model.sessions) >= leases.MAX_SESSIONS,
            "too_many_handlers": len(model.machine.handlers.keys() | info.handlers) > leases.MAX_HANDLERS,
        }
        self.require(model.store.now.id_key == id_key, "the IDs are not derived from the secret of the first session")
        if session is not None and session.incarnation != command.incarnation:
            self._lose(peer, "replaced")
        if peer not in model.sessions:
            self._expected.append(("opened", peer))
        release = self._find_release(command)
        model.sessions[peer] = Session(command.incarnation, model.store.now.index, info.slots, info, release)
        model.has_versions |= bool(info.versions)
        self._declared[peer] = declared
        self._check_declarations()

    def _find_release(self, command: c.OpenSession) -> int:
        """Check that known code keeps its place in the order of releases, and that other code comes last."""
        info, store = command.info, self.model.store
        code = encode((info.handlers, info.declared, info.schedules, info.versions))
        number = self._releases.setdefault(code, 1 + max(self._releases.values(), default=0))
        actual = store.sessions.records[command.peer].release
        if len(self._releases) > releases.MAX_UNUSED_RELEASES:  # The state machine may have forgotten the code.
            return actual
        self.require(actual == number, "peer {} runs release {} instead of {}", command.peer, actual, number)
        return number

    @contract(c.ExpireDeclarations, c.ActivateShard, c.RecordOwners, c.TransferNamespace)
    def take_over(self, _command: object) -> Contract:
        yield {}
        self._check_declarations()

    def _check_declarations(self) -> None:
        """The newest live release decides, and no live peer's own declaration is lost."""
        model = self.model
        decided: set[str] = set()
        deciding = {session.peer for session in releases.list_deciding(model.store)}
        for peer in sorted(model.sessions, key=lambda peer: -model.sessions[peer].release):
            for name, declaration in self._declared[peer].items():
                handler = model.machine.handlers[name]
                is_kept = handler.declaration_on(peer) == declaration
                self.require(is_kept, "the declaration of {} by peer {} is lost", name, peer)
                is_right = peer not in deciding or name in decided or handler.declared == declaration
                self.require(is_right, "the newest declaration of {} is not in effect", name)
                model.has_versions |= handler.declared is None or handler.declared.signature != declaration.signature
                if handler.throttle != self._throttles.get(name):
                    self._throttles[name] = handler.throttle
                    model.throttle_changes[name] = model.store.now.seq
            decided.update(model.sessions[peer].info.handlers if peer in deciding else ())

    @contract(c.UpdateSession, c.CloseSession)
    def update(self, command: c.UpdateSession | c.CloseSession) -> Contract:
        session = self.model.sessions.get(command.peer)
        yield {"no_session.peer": session is None or session.incarnation != command.incarnation}
        assert session is not None
        if isinstance(command, c.UpdateSession):
            session.slots = command.slots
            return
        for task in self._list_tasks(command.peer):
            self.model.expect(task, change("requeued", READY))
        self._drop(command.peer, "closed")

    @contract(Expiry)
    def expire(self, expiry: Expiry) -> Contract:
        yield {}
        session = expiry.peer and self.model.sessions.get(expiry.peer.id)
        if expiry.peer and session and session.opened_index == expiry.peer.opened_index:
            self._lose(expiry.peer.id, "expired")

    def _list_tasks(self, peer: str) -> list[TaskModel]:
        return [attempt.task for attempt in self.model.running.values() if attempt.peer == peer]

    def _lose(self, peer: str, kind: str) -> None:
        model = self.model
        limit = model.store.bounds.poison_limit
        shared = [(blamed, silent) for blamed, silent in self._losses.values() if peer in silent]
        for blamed, silent in shared:
            silent.remove(peer)
            for task in [model.live[each] for each in blamed if each in model.live and model.live[each].peer_failures]:
                task.peer_failures -= 1
                is_free = task.state is HELD and task.reason == "quarantined" and task.peer_failures < limit
                model.expect(task, change("unquarantined", READY) if is_free and not task.expected else None)
            blamed.clear()
        lost = self._list_tasks(peer)
        for task in lost:
            task.peer_failures += not shared
            model.expect(task, outcomes.lose_attempt(model, task, is_poison=not shared and task.peer_failures >= limit))
        self._drop(peer, kind)
        if not shared and model.sessions:
            self._losses[peer] = [task.id for task in lost], set(model.sessions)

    def _drop(self, peer: str, kind: str) -> None:
        del self.model.sessions[peer]
        self._expected.append((kind, peer))

    def on_event(self, event: Event) -> None:
        if isinstance(event, SessionEvent) and event.kind != "renewed":
            is_expected = self._expected and self._expected.pop(0) == (event.kind, event.peer)
            self.require(is_expected, "the session of peer {} was {} without a cause", event.peer, event.kind)
            if event.kind != "opened":
                for task in sorted(task for task, attempt in self.model.stopping.items() if attempt.peer == event.peer):
                    workflows.stop_handler(self.model, task)

    def after_step(self) -> None:
        self.require(not self._expected, "the session events {} are missing", self._expected)

    def when_settled(self) -> None:
        stopping = {task: attempt.fence for task, attempt in self.model.stopping.items()}
        actual = {task: attempt.fence for task, attempt in self.model.machine.stopping.items()}
        self.require(actual == stopping, "the attempts {} are stopping instead of {}", actual, stopping)
