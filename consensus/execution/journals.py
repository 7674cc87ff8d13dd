"""Serve the journal reads and appends of the workflows that run on this peer, and push new entries to them.

Invariant: entries come from the local replica. It has applied the attempt's claim and appends, and the state machine
makes a workflow ready again if it suspends without having seen a later entry.
"""

import re
from collections.abc import Callable, Sequence
from functools import partial

from msgspec.structs import replace

from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.execution.drain import is_drained
from quorate.consensus.execution.plugins import TaskAnnotator
from quorate.consensus.fsm.store.store import ApplyResult
from quorate.consensus.protocol.commands import AppendJournal, Done, FinishedDependency, Outcome, Refused, StageTasks
from quorate.consensus.protocol.handler_rpc import PUSHED_PAGE_BYTES, RPC_TIMEOUT_S, RpcResponse
from quorate.consensus.protocol.levels import pack
from quorate.consensus.replica.archives import restore_archives
from quorate.consensus.replica.lookup import HISTORY_INCOMPLETE, SubmissionLookup, look_up_current
from quorate.consensus.replica.replica import Replica
from quorate.scheduling.model.failures import has_failed_for_caller
from quorate.scheduling.model.journal import Called, Ended, JournalPage, name_receivers
from quorate.scheduling.model.task import NewTask, State, Task, TaskId

DELAYING_REASONS = re.compile("too_many_.*|quota|quota_rate|namespace_closed|wrong_shard")
"""The rejections that pass with time, so that they delay a call instead of failing it."""

Respond = Callable[[RpcResponse], None]


class JournalService:
    def __init__(self, replica: Replica, attempts: AttemptManager, annotator: TaskAnnotator) -> None:
        self._replica = replica
        self._attempts = attempts
        self._annotator = annotator
        self._is_draining = False
        """What the running workflows were last told about a drain."""

    def on_applied(self, applied: ApplyResult) -> None:
        """Push new entries to the running workflows, and evict the cached ones that cannot be continued here."""
        for task_id, start in applied.journal_news.items():
            if (task := self._running(task_id)) is not None:
                self._push(task, start)
        for task_id in applied.uncached:
            if self._running(task_id) is None:
                self._replica.ports.work.evict(task_id)
        if self._is_draining or self._replica.machine.pauses:
            self.check_drain()

    def check_drain(self) -> None:
        """Tell the running workflows if this peer has begun or ceased to drain."""
        if self._is_draining != self._must_leave():
            self._is_draining = not self._is_draining
            self.resync()

    def resync(self) -> None:
        """Send the state of its journal to each running workflow, which then reads the entries that it lacks."""
        machine = self._replica.machine
        for task in machine.running_on(self._replica.settings.me):
            if (record := machine.workflows.get(task.id)) is not None:
                self._push(task, record.length)

    def _push(self, task: Task, start: int) -> None:
        page = self._replica.machine.workflows.read(task.id, start, PUSHED_PAGE_BYTES)
        self._replica.ports.work.deliver(task.id, task.fence, self._add_drain(page))

    def _add_drain(self, page: JournalPage) -> JournalPage:
        return replace(page, is_draining=True) if self._must_leave() else page

    def _must_leave(self) -> bool:
        return self._replica.stopping or is_drained(self._replica.machine, self._replica.settings.me)

    def _running(self, task_id: TaskId) -> Task | None:
        task = self._replica.machine.tasks.get(task_id)
        return task if task and task.state is State.RUNNING and task.peer == self._replica.settings.me else None

    def read(self, task: TaskId, start: int) -> RpcResponse:
        if self._running(task) is None:
            return Refused("stale_fence", f"workflow {task} is no longer running on this peer")
        return self._add_drain(self._replica.machine.workflows.read(task, start))

    def append(self, request: AppendJournal, respond: Respond) -> None:
        related = [*_list_repeated(request), *request.ignored]
        if request.tasks is None and not related:
            self._append_looked_up(request, respond, SubmissionLookup((), {}, (), ""))
            return
        tasks = () if request.tasks is None else self._annotator.annotate(request.tasks.tasks)
        deadline = self._replica.now() + RPC_TIMEOUT_S
        self._replica.lookups.search(
            partial(self._recall_results, request.task, tasks),
            deadline,
            partial(self._look_up, request, respond, tasks, related, deadline),
            partial(self._append_looked_up, request, respond, HISTORY_INCOMPLETE),
        )

    def _look_up(
        self,
        request: AppendJournal,
        respond: Respond,
        tasks: Sequence[NewTask],
        related: Sequence[TaskId],
        deadline: float,
        recalled: dict[TaskId, FinishedDependency],
    ) -> None:
        if not recalled:
            then = partial(self._append_looked_up, request, respond)
            look_up_current(self._replica, tasks, deadline, then, related=related)
            return
        omitted = {task.id: [each for each in task.after if each in recalled] for task in tasks}

        def add_recalled(lookup: SubmissionLookup | Refused) -> None:
            if not isinstance(lookup, Refused):
                new_tasks = tuple([replace(new, after=(*new.after, *omitted[new.id])) for new in lookup.new_tasks])
                lookup = lookup._replace(new_tasks=new_tasks, found=(*lookup.found, *recalled.values()))
            self._append_looked_up(request, respond, lookup)

        rest = [replace(task, after=tuple([each for each in task.after if each not in recalled])) for task in tasks]
        look_up_current(self._replica, rest, deadline, add_recalled, related=related)

    def _recall_results(self, workflow: TaskId, tasks: Sequence[NewTask]) -> dict[TaskId, FinishedDependency]:
        """Return the successful children that new tasks depend on, and that only the journal still remembers."""
        named = {each for task in tasks for each in task.after} - {task.id for task in tasks}
        missing = {each for each in named if self._replica.find(each) is None}
        workflows = self._replica.machine.workflows
        if not missing or (record := workflows.get(workflow)) is None:
            return {}
        events = [entry.event for entry in workflows.read(workflow, 0, record.size_bytes).entries]
        names = {event.call: event.name for event in events if isinstance(event, Called) and event.kind == "task"}
        missing &= names.keys()
        return {
            event.call: FinishedDependency(event.call, State.SUCCEEDED, event.result, (names[event.call], ""))
            for event in events
            if isinstance(event, Ended) and event.call in missing and event.result is not None
        }

    def _append_looked_up(self, request: AppendJournal, respond: Respond, lookup: SubmissionLookup | Refused) -> None:
        replica = self._replica
        if lookup is HISTORY_INCOMPLETE:
            respond(Refused("overloaded", HISTORY_INCOMPLETE.detail))
            return
        if isinstance(lookup, Refused):
            respond(lookup)
            return

        def on_outcome(outcome: Outcome, _index: int) -> None:
            if isinstance(outcome, Done):
                respond(self.read(request.task, request.status.seen))
            elif not isinstance(outcome, Refused):
                respond(outcome)
            elif outcome.reason == "stale_lookup":
                self.append(request, respond)
            else:
                respond(_as_delay_if_temporary(outcome))

        def on_restored(problem: Refused | None) -> None:
            if problem is None:
                self.append(request, respond)
            else:
                respond(_as_delay_if_temporary(problem))

        repeated = set(_list_repeated(request)) if lookup.related else ()
        ended = [old for old in lookup.related if old.id in repeated]
        archived = [old for old in ended if old.state is not State.SUCCEEDED and replica.machine.needs_restore(old)]
        if archived:
            restore_archives(replica, archived, replica.now() + RPC_TIMEOUT_S, on_restored)
            return
        ended += [old for old in lookup.related if old.id not in repeated and has_failed_for_caller(old)]
        # The results of lookups are always replaced, because a worker could forge them.
        has_lookups = lookup.new_tasks or lookup.duplicates or request.ignored
        stage = StageTasks(lookup.new_tasks, replica.machine.index, lookup.found) if has_lookups else None
        history = {old.id: pack(old) for old in ended}
        records = name_receivers(request.records, lookup.duplicates)
        command = replace(request, records=records, tasks=stage, history=history)
        replica.propose_reserved(command, replica.now() + RPC_TIMEOUT_S, on_outcome)
        if request.signal is not None and request.signal.task != request.task:
            self._attempts.claim_with_signal(request.signal.task)
        if lookup.new_tasks:
            has_child = any(isinstance(event, Called) and event.kind == "task" for event in request.records)
            self._attempts.claim_with_submission(lookup.new_tasks, is_awaited=has_child)


def _list_repeated(request: AppendJournal) -> list[TaskId]:
    """Return the calls that a retried workflow makes again."""
    return [event.call for event in request.records if isinstance(event, Called) and event.round]


def _as_delay_if_temporary(rejection: Refused) -> Refused:
    is_temporary = DELAYING_REASONS.fullmatch(rejection.reason) and rejection.code != "quota.blobs"
    return Refused("delayed", rejection.detail) if is_temporary else rejection
