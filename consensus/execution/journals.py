"""Serve the journal reads and appends of the workflows that run on this peer.

Invariants:

- Reads come from the local replica. It has applied the attempt's claim and appends, and the state machine makes a
  workflow ready again if it suspends without having seen a later entry.
- A waiting workflow gives up its slot as soon as other work needs it. Only workflows with long journals, whose replay
  is expensive, keep waiting, in about a quarter of the slots.
"""

import re
from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.execution.drain import is_drained
from quorate.consensus.execution.plugins import TaskAnnotator
from quorate.consensus.protocol.commands import AppendJournal, Done, FinishedDependency, Outcome, Refused, StageTasks
from quorate.consensus.protocol.handler_rpc import JOURNAL_POLL_S, RPC_TIMEOUT_S, ReadJournal, RpcResponse
from quorate.consensus.replica.lookup import HISTORY_INCOMPLETE, SubmissionLookup, look_up_current
from quorate.consensus.replica.replica import Replica
from quorate.scheduling.model.journal import Called, Ended
from quorate.scheduling.model.task import NewTask, State, Task, TaskId

LONG_JOURNAL = 32
"""A journal with more entries than this is expensive enough to replay that its workflow may keep a needed slot."""
PATIENT_SHARE = 4
"""Such workflows keep one in this many slots. The share is rounded, so that a peer with two slots has one."""
DELAYING_REASONS = re.compile("too_many_.*|quota|quota_rate|namespace_closed|wrong_shard")
"""The rejections that pass with time, so that they delay a call instead of failing it."""

Respond = Callable[[RpcResponse], None]


class JournalPoll(NamedTuple):
    request: ReadJournal
    until: float
    respond: Respond


class JournalService:
    def __init__(self, replica: Replica, attempts: AttemptManager, annotator: TaskAnnotator) -> None:
        self._replica = replica
        self._attempts = attempts
        self._annotator = annotator
        self.polls: list[JournalPoll] = []
        """The reads that wait for an entry."""

    def read(self, request: ReadJournal, respond: Respond) -> None:
        now = self._replica.now()
        if not request.wait_ms:
            respond(self._page(request.task, request.start))
            return
        self.polls.append(JournalPoll(request, now + min(request.wait_ms / 1000, JOURNAL_POLL_S), respond))
        self._replica.ticker.request_tick()

    def step(self, now: float) -> None:
        """Answer the polls that have a new entry, have expired or must give up their slots."""
        if not self.polls:
            return
        machine = self._replica.machine
        polls, self.polls = self.polls, []
        must_leave, needs_slot, patient = self._must_leave(), *self._slot_demand()
        for poll in sorted(polls, key=lambda poll: -poll.request.start):
            request = poll.request
            task, record = self._running(request.task), machine.workflows.get(request.task)
            if task is None or must_leave or (record is not None and record.length > request.start):
                poll.respond(self._page(request.task, request.start))
                continue
            is_patient = request.start > LONG_JOURNAL and patient > 0
            patient -= is_patient
            should_suspend = (needs_slot and not is_patient) or self._blocks_others(task)
            if should_suspend or poll.until <= now:
                poll.respond(self._page(request.task, request.start, should_suspend=should_suspend))
            else:
                self.polls.append(poll)

    def wake_at(self) -> float:
        return min([poll.until for poll in self.polls], default=inf)

    def _slot_demand(self) -> tuple[bool, int]:
        """Return whether other work waits for a thread of this peer, and how many workflows may keep theirs anyway."""
        machine = self._replica.machine
        session = machine.sessions.get(self._replica.settings.me)
        if session is None:
            return True, 0
        slots = machine.slot_usage(session, for_async=False)
        spare = slots.workers - slots.running
        is_needed = spare < 0 or (spare == 0 and machine.ready_count > 0 and bool(machine.ready_for(session, 1)))
        return is_needed, (slots.workers + PATIENT_SHARE // 2) // PATIENT_SHARE

    def _blocks_others(self, task: Task) -> bool:
        """Return whether ready tasks may be waiting for resources, a quota or a breaker's probe that a task holds."""
        machine = self._replica.machine
        if not machine.ready_count:
            return False
        namespace = machine.namespaces.get(task.namespace)
        if namespace is not None and 0 < namespace.running <= machine.running_in(task.namespace):
            return True
        is_probe = any(task.fence in breaker.probe_fences for breaker in machine.breakers.values())
        return is_probe or (task.options is not None and bool(task.options.requires))

    def _must_leave(self) -> bool:
        return self._replica.stopping or is_drained(self._replica.machine, self._replica.settings.me)

    def _running(self, task_id: TaskId) -> Task | None:
        task = self._replica.machine.tasks.get(task_id)
        return task if task and task.state is State.RUNNING and task.peer == self._replica.settings.me else None

    def _page(self, task: TaskId, start: int, *, should_suspend: bool = False) -> RpcResponse:
        if self._running(task) is None:
            return Refused("stale_fence", f"workflow {task} is no longer running on this peer")
        page = self._replica.machine.workflows.read(task, start)
        must_leave = self._must_leave()
        return replace(page, should_suspend=should_suspend or must_leave, is_draining=must_leave)

    def append(self, request: AppendJournal, respond: Respond) -> None:
        tasks = () if request.tasks is None else self._annotator.annotate(request.tasks.tasks)
        deadline = self._replica.now() + RPC_TIMEOUT_S
        recalled = self._recall_results(request.task, tasks)
        if not recalled:
            look_up_current(self._replica, tasks, deadline, partial(self._append_looked_up, request, respond))
            return
        omitted = {task.id: [each for each in task.after if each in recalled] for task in tasks}

        def add_recalled(lookup: SubmissionLookup | Refused) -> None:
            if not isinstance(lookup, Refused):
                new_tasks = tuple([replace(new, after=(*new.after, *omitted[new.id])) for new in lookup.new_tasks])
                lookup = lookup._replace(new_tasks=new_tasks, found=(*lookup.found, *recalled.values()))
            self._append_looked_up(request, respond, lookup)

        rest = [replace(task, after=tuple([each for each in task.after if each not in recalled])) for task in tasks]
        look_up_current(self._replica, rest, deadline, add_recalled)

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
        repeated = [event.call for event in request.records if isinstance(event, Called) and event.round]
        if lookup is HISTORY_INCOMPLETE or (repeated and not replica.history_complete):
            respond(Refused("overloaded", HISTORY_INCOMPLETE.detail))
            return
        if isinstance(lookup, Refused):
            respond(lookup)
            return

        def on_outcome(outcome: Outcome, _index: int) -> None:
            if isinstance(outcome, Done):
                respond(self._page(request.task, request.status.seen))
            elif not isinstance(outcome, Refused):
                respond(outcome)
            elif outcome.reason == "stale_lookup":
                self.append(request, respond)
            elif DELAYING_REASONS.fullmatch(outcome.reason) and outcome.code != "quota.blobs":
                respond(Refused("delayed", outcome.detail))
            else:
                respond(outcome)

        # The results of lookups are always replaced, because a worker could forge them.
        has_tasks = lookup.new_tasks or lookup.duplicates
        stage = StageTasks(lookup.new_tasks, replica.machine.index, lookup.found) if has_tasks else None
        history = {old.id: msgspec.msgpack.encode(old) for old in map(replica.find, repeated) if old is not None}
        command = replace(request, tasks=stage, history=history)
        replica.propose_reserved(command, replica.now() + RPC_TIMEOUT_S, on_outcome)
        if lookup.new_tasks:
            self._attempts.claim_with_submission(lookup.new_tasks)
