"""Check that each task has one result, and that its staged effects and children commit with that result."""

from typing import NamedTuple

from quorate.consensus.protocol.commands import AppendJournal, Finish, FinishOp, Reconcile, StageBatch, StageTasks
from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.checker import LedgerChecker, TaskEventChecker
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.netsim.world.workers import HANDLER, fences_in, is_result_of, result_of, value_key
from quorate.scheduling.model.effects import CustomEvent, PutValue
from quorate.scheduling.model.task import TERMINAL_STATES, Lineage, State, Task, TaskId, unique_key_of


class CommittedResult(NamedTuple):
    state: str
    fence: int
    result: bytes | None
    ended_stamp: int


class OneResult(TaskEventChecker):
    """Checks that each task has one result, committed by the attempt that holds the current fencing token.

    Invariants:
    - A task ends a second time only after a manual retry.
    - A success carries the fencing token of the running attempt. For simulated handlers, that attempt really succeeded
      and returned this result.
    - All peers report the same outcome.
    """

    _running: dict[TaskId, int] = {}
    _ended: dict[TaskId, CommittedResult] = {}
    _succeeded: set[tuple[TaskId, int]] = set()

    def on_task_event(self, event: TaskEvent) -> None:
        if event.kind in ("running", "reconciled"):
            self._running[event.task] = event.fence
            self._ended.pop(event.task, None)  # An offline result may replace the outcome.
        elif event.kind in ("retried", "submitted"):  # The retry of a workflow submits a purged call again.
            self._ended.pop(event.task, None)
        elif event.state in TERMINAL_STATES:
            self._check_end(event)
        elif event.state is not State.RUNNING:
            self._running.pop(event.task, None)

    def _check_end(self, event: TaskEvent) -> None:
        task = event.task
        record = event.record
        before = self._ended.get(task)
        if before is not None:
            raise self.bad_entry(f"ends task {task} as {event.state}, but it had already ended as {before.state}")
        fence = self._running.pop(task, None)
        self._ended[task] = CommittedResult(str(event.state), event.fence, record.result, record.ended_stamp)
        if event.state is not State.SUCCEEDED:
            return
        if fence != event.fence:
            raise self.violation(
                f"log entry {self.index}: task {task} succeeded with fencing token {event.fence}, but the running "
                f"attempt has fencing token {fence}"
            )
        if event.handler != HANDLER:
            return
        for finished in self.unread(self.world.finished_attempts):
            if finished.outcome == "succeeded":
                self._succeeded.add((finished.task, finished.fence))
        if record.runtime is not None and record.runtime.island_stamp:
            self._check_offline_result(record)
            return
        if (task, event.fence) not in self._succeeded:
            raise self.violation(
                f"task {task} succeeded with fencing token {event.fence}, but no handler call with that fencing token "
                "ever returned successfully"
            )
        if not is_result_of(record.result, event.fence):
            raise self.violation(
                f"task {task} succeeded with fencing token {event.fence}, but its result {record.result!r} comes from "
                "another attempt"
            )

    def _check_offline_result(self, task: Task) -> None:
        """Check a result that a peer produced while a network partition separated it from the quorum.

        The check only requires that some attempt really produced the result. It cannot require the current fencing
        token, because the task may have run under another ID or with a stale token, or several results may have been
        merged.
        """
        fences = {fence for task_id, fence in self._succeeded if task_id == task.id}
        done = self.world.offline_successes
        if task.id in done or task.key in [self.record.outbox_keys.get(other) for other in done]:
            fences.add(0)
        if not fences.issuperset(fences_in(task.result or b"")):
            raise self.violation(
                f"task {task.id} has the result {task.result!r} that was supposedly computed during a network "
                "partition, but no attempt produced that result"
            )

    def end(self) -> None:
        for host in self.world.live():
            for task, expected in self._ended.items():
                found = host.live_peer.find(task)
                if found is None or found.ended_stamp != expected.ended_stamp:
                    continue  # The peer lags behind, which `ReplicasConverge` checks.
                actual = CommittedResult(str(found.state), found.fence, found.result, found.ended_stamp)
                if actual != expected:
                    raise self.violation(f"task {task} ended as {expected}, but peer {host.id} reports {actual}")


class AtomicEffects(LedgerChecker):
    """Checks that a handler's staged side effects commit atomically with its result.

    A handler can stage new tasks, custom events and key-value writes, which must take effect only if its attempt
    succeeds.

    Invariants:
    - A log entry that commits a success creates all staged tasks and emits all staged events. Any other entry does
      neither.
    - A task that was staged in a batch is created only after that very attempt has succeeded, and only once. At the
      end, all such tasks of the successful attempts exist.
    - At the end, every peer stores the value written by a task's last successful attempt, and no value from a task that
      never succeeded.
    """

    _expected_values: dict[tuple[str, str], bytes | None] = {}
    """The expected value for each (namespace, key)."""
    _batches: dict[tuple[TaskId, int], set[TaskId]] = {}
    """The tasks that each attempt, given by its task and fencing token, has sent in batches."""
    _in_batches: set[TaskId] = set()
    _owed: set[TaskId] = set()
    """The tasks from the batches of successful attempts that have not been created yet."""

    def read(self, entry: LedgerEntry) -> None:
        self._check_batches(entry)
        for command in entry.commands:
            if isinstance(command, Finish) and len(command.ops) > 1:
                self._check_finish(entry, command)

    def _check_batches(self, entry: LedgerEntry) -> None:
        sent_whole: set[TaskId] = set()
        for command in entry.commands:
            if isinstance(command, StageBatch):
                # A task with a key may be a duplicate, which a success does not create.
                staged = {task.id for task in command.tasks.tasks if not (task.key or unique_key_of(task))}
                self._batches.setdefault((command.task, command.fence), set()).update(staged)
                self._in_batches.update(staged)
            elif isinstance(command, Reconcile):  # A later attempt on an island stages the same IDs.
                stages = [op for result in command.results for op in result.ops if isinstance(op, StageTasks)]
                sent_whole.update(task.id for stage in stages for task in stage.tasks)
        for event in entry.tasks:
            if _is_success(event):
                self._owed.update(self._batches.pop((event.task, event.fence), ()))
            elif event.kind == "submitted" and event.task in self._in_batches:
                if event.task not in self._owed and event.task not in sent_whole:
                    raise self.bad_entry(f"is not atomic: it creates task {event.task} without its parent's success")
                self._owed.discard(event.task)

    def _check_finish(self, entry: LedgerEntry, finish: Finish) -> None:
        succeeded = any(
            event.task == finish.task and event.fence == finish.fence and _is_success(event) for event in entry.tasks
        )
        accepted = {event.task for event in entry.tasks if event.kind == "submitted"}
        emitted = any(event.task == finish.task and event.kind == "event" for event in entry.tasks)
        for op in finish.ops:
            if isinstance(op, StageTasks):
                # A task with a key may be a duplicate, which a success does not create.
                staged = [task.id for task in op.tasks if task.id in accepted or not (task.key or unique_key_of(task))]
                self._check_staged_tasks(finish, staged, accepted, succeeded)
            elif isinstance(op, CustomEvent) and emitted is not succeeded:
                raise self.bad_entry(
                    f"is not atomic: {_describe(finish, succeeded)}, but the handler's custom event, which must be "
                    f"emitted if and only if the task succeeds, was {('emitted' if emitted else 'not emitted')}"
                )
            elif isinstance(op, PutValue) and op.key == value_key(finish.task):
                key = (op.namespace, op.key)
                self._expected_values[key] = result_of(finish.fence) if succeeded else self._expected_values.get(key)

    def _check_staged_tasks(self, finish: Finish, staged: list[TaskId], accepted: set[TaskId], succeeded: bool) -> None:
        count = len(accepted.intersection(staged))
        if count != (len(staged) if succeeded else 0):
            raise self.bad_entry(
                f"is not atomic: {_describe(finish, succeeded)}, but {count} of the {len(staged)} child tasks were "
                "created; a success must create all of them, and a failure none"
            )

    def end(self) -> None:
        if self._owed:
            raise self.violation(f"task {min(self._owed)} was never created, although its attempt has succeeded")
        for host in self.world.live():
            for (namespace, key), value in self._expected_values.items():
                found = host.live_peer.machine.kv.value(namespace, key)
                if (None if found is None else found.value) != value:
                    raise self.violation(
                        f"peer {host.id} stores {found} under {key!r}, but the committed value is {value!r}"
                    )


def _is_success(event: TaskEvent) -> bool:
    """Return whether an attempt succeeded. If it ran the failure handler, its task has failed nevertheless."""
    runtime = event.record.runtime
    is_handled = event.state is State.FAILED and runtime is not None and runtime.failure_handler.result is not None
    return event.state is State.SUCCEEDED or is_handled


def _describe(finish: Finish, succeeded: bool) -> str:
    return f"task {finish.task} {('succeeds' if succeeded else 'does not succeed')} under fencing token {finish.fence}"


class LineageRecorded(LedgerChecker):
    """Checks the parent and the root that tasks record.

    Invariants:
    - A task that a handler staged has that handler's task as its parent. One that was staged on an island has a parent
      too.
    - A task's root is its parent's root, or the parent itself if that has none.
    - A task's lineage never changes, and in the end every peer that knows the task reports the same one.
    """

    _lineages: dict[TaskId, Lineage | None] = {}
    _staged_by: dict[TaskId, TaskId | None] = {}
    """The parent of each staged task. It is None on an island, where a key can stand for another task."""

    def read(self, entry: LedgerEntry) -> None:
        for command in entry.commands:
            if isinstance(command, Finish):
                self._note_staged(command.ops, command.task)
            elif isinstance(command, AppendJournal | StageBatch) and command.tasks is not None:
                self._note_staged((command.tasks,), command.task)
            elif isinstance(command, Reconcile):
                for result in command.results:
                    self._note_staged(result.ops, result.task if result.new is None else None)
        for event in entry.tasks:
            if event.task not in self._lineages:
                self._check_new(event.record)
                self._lineages[event.task] = event.record.lineage
            self._check_unchanged(event.record, f"log entry {entry.at}")

    def _note_staged(self, ops: tuple[FinishOp, ...], parent: TaskId | None) -> None:
        self._staged_by.update((task.id, parent) for op in ops if isinstance(op, StageTasks) for task in op.tasks)

    def _check_new(self, task: Task) -> None:
        lineage = task.lineage
        expected = self._staged_by.get(task.id)
        if task.id in self._staged_by and (lineage is None or expected not in (None, lineage.parent)):
            raise self.violation(f"task {task.id} was staged by {expected or 'a task'}, but records {lineage}")
        if lineage is not None and lineage.parent in self._lineages:
            above = self._lineages[lineage.parent]
            root = lineage.parent if above is None else above.root
            if lineage.root != root:
                raise self.violation(f"task {task.id} descends from {root}, but its root is {lineage.root}")

    def _check_unchanged(self, task: Task, source: str) -> None:
        expected = self._lineages[task.id]
        if task.lineage != expected:
            raise self.violation(f"task {task.id} was created with {expected}, but {source} has {task.lineage}")

    def end(self) -> None:
        children = [task for task, lineage in self._lineages.items() if lineage is not None]
        for host in self.world.live():
            for task in filter(None, map(host.live_peer.find, children)):
                self._check_unchanged(task, f"peer {host.id}")
