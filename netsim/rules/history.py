"""The rules for the history: what it must keep, for how long, and what a purge removes."""

from collections import Counter

from quorate.consensus.fsm.history.retention import footprint_of
from quorate.consensus.fsm.records.history import EarlyExpiry
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.netsim.rules.model import FAILED, SUCCEEDED, Model, TaskModel
from quorate.netsim.rules.rule import Contract, Rule, contract
from quorate.scheduling.model.history import HistoryRow, ShareId
from quorate.scheduling.model.task import Task

ROWS_PER_CHECK = 10
"""The history is checked after one settled entry for this many rows, so that the cost per entry stays constant."""


class History(Rule):
    """Follows the rows. This rule runs first after a step, so that the others find the row of a task that has ended."""

    guarantee = "guarantee 14"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._last_seq = 0
        self._may_delete: set[int] = set()
        self._expired: set[int] = set()
        """The rows whose retention period has ended under any limits that have applied."""
        self._gone: set[int] = set()
        self._evicted: set[ShareId] = set()
        self._usage = Counter[tuple[ShareId, str]]()
        """The `tasks` and the `size_bytes` of each share after the previous step. `_added` has the current step's."""
        self._added = Counter[tuple[ShareId, str]]()
        self._expiries: list[EarlyExpiry] = []
        """The reports of the current log entry that have been checked."""
        self._countdown = 0

    def on_event(self, event: Event) -> None:
        """Note what the retry of a failed task will need."""
        if isinstance(event, TaskEvent) and event.state is FAILED:
            model, task = self.model, self.model.tasks[event.task]
            dependencies = list(model.iter_dependencies(task))
            is_used = task.request.run_after_failure
            task.kept_dependencies = frozenset(
                each.id for each in dependencies if each.state is SUCCEEDED or (is_used and each.has_ended)
            )
            task.is_needed_for_retry |= bool(model.dependents.get(task.id))
            for each in dependencies:
                each.is_needed_for_retry |= not each.has_ended

    def after_step(self) -> None:
        model, output = self.model, self.model.store.output
        for task in model.revived:
            self._expect_deletion(task)
        model.revived.clear()
        if model.store.now.end_seq > self._last_seq:
            for row in [row for row in output.history_rows if row.end_seq > self._last_seq]:
                self._add(row)
            self._last_seq = model.store.now.end_seq
        for expiry in output.expired_early:
            if not any(expiry is each for each in self._expiries):
                self._check_eviction(expiry)
        self._expiries = list(output.expired_early)
        self._usage.clear()
        self._added.clear()
        for key, share in model.machine.history_shares.items():
            self._usage[key, "tasks"], self._usage[key, "size_bytes"] = share.tasks, share.size_bytes
        for end_seq in output.purged:
            if end_seq not in model.deleted:
                is_asked = end_seq in self._may_delete or model.is_reconciling or model.may_evict_blobs
                self.require(is_asked, "row {} was deleted from the history without a cause", end_seq)
                model.deleted.add(end_seq)
        for end_seq in self._may_delete - model.deleted:
            self.require(
                not model.is_retained(model.rows.get(end_seq)), "row {} of the history was not deleted", end_seq
            )
        self._may_delete.clear()

    def _check_eviction(self, expiry: EarlyExpiry) -> None:
        """Rows expire early only if their pool is full, and only in the namespace that uses most of it."""
        key = expiry.is_failure, expiry.namespace
        self._evicted.add(key)
        if expiry.limit == "blob_bytes":
            return
        measure = "tasks" if expiry.limit == "history_rows" else "size_bytes"
        pool = {share: each for share, each in self.model.machine.history_shares.items() if share[0] == key[0]}
        shares = {share for share, _ in (*self._usage, *self._added) if share[0] == key[0]}
        # The step has added rows before or after the eviction, so a share's usage at that moment has only bounds.
        highest = {share: self._usage[share, measure] + self._added[share, measure] for share in shares}
        limit = getattr(self.model.store.bounds, expiry.limit)
        self.require(sum(highest.values()) > limit, "rows have expired early within the limit {}", expiry.limit)
        for share, record in pool.items():
            is_fair = min(self._usage[share, measure], getattr(record, measure)) <= highest[key]
            self.require(is_fair, "namespace {} has lost rows before the larger {}", key[1], record.namespace)

    def _expect_deletion(self, task: TaskModel) -> None:
        if task.row is not None:
            self._may_delete.update([task.row.end_seq, *(task.row.archive.end_seqs if task.row.archive else ())])

    def _add(self, row: HistoryRow) -> None:
        model = self.model
        model.rows[row.end_seq] = row
        self._added[(row.is_failure, row.namespace), "tasks"] += isinstance(row, Task)
        self._added[(row.is_failure, row.namespace), "size_bytes"] += footprint_of(row).size_bytes
        if not isinstance(row, Task):
            return
        parts = [row.args, row.result or b"", row.timeline, *(row.labels or {}), (row.error and row.error.type) or ""]
        self.require(footprint_of(row).size_bytes >= sum(map(len, parts)), "row {} is not counted in full", row.end_seq)
        task = model.tasks[row.id]
        if task.row is not None:  # A row never changes, so a stack or a flag needs a new one.
            self._may_delete.add(task.row.end_seq)
        elif task.has_ended and not task.was_adopted:
            is_continued = task.state is not SUCCEEDED and task.has_journal and task.parent is not None
            is_failure = task.state is FAILED or is_continued or task.is_needed_for_retry
            self.require(row.is_failure == is_failure, "task {} has the wrong retention period", task.id)
        task.row = row if task.has_ended else None
        model.changed[task.id] = None

    @contract(c.PurgeTasks)
    def purge(self, command: c.PurgeTasks) -> Contract:
        """A purge removes an ended task with all its rows, unless another task needs it or it has changed."""
        model = self.model
        allowed = [self._list_results(target) for target in command.tasks]
        done = yield {"stale_lookup": model.is_lookup_stale(command.lookup_index)}
        for target, result, results in zip(command.tasks, done.value, allowed, strict=False):
            self.require(
                result in results, "the purge of task {} has the result {!r}, not one of {}", target.id, result, results
            )
            if not result:
                self._may_delete.update(end_seq for footprint in target.rows for end_seq in footprint.end_seqs)
                is_gone = model.store.find_task(target.id) is None and model.machine.workflows.get(target.id) is None
                self.require(is_gone, "the purged task {} is still in the replicated state", target.id)
        stops = [number for number, result in enumerate(done.value, 1) if result not in ("", "not_found")]
        count = stops[0] if command.stops_at_obstacle and stops else len(command.tasks)
        self.require(len(done.value) == count, "a purge has tried {} tasks instead of {}", len(done.value), count)

    def _list_results(self, target: c.PurgedTask) -> tuple[str, ...]:
        model = self.model
        task, end_seq = model.tasks.get(target.id), target.rows[0].last_seq
        if task is None or task.row is None or not task.has_ended:
            return ("not_ended",) if task else ("not_found",)
        if model.dependents.get(task.id):
            return ("needed",)
        # A task stays needed until housekeeping has found that it has no dependents, and while one is staged.
        needed = ("needed",) if model.machine.is_needed(task.id) else ()
        if task.row.end_seq != end_seq:
            return (*needed, "changed") if task.id in model.machine.tombstones else ("", "not_found")
        return needed or (("",) if model.is_retained(task.row) else ("", "not_found", "changed"))

    @contract(c.PurgeRecords)
    def purge_records(self, command: c.PurgeRecords) -> Contract:
        model = self.model
        unused = [
            (task, rows)
            for task, rows in command.records
            if task not in model.live and not model.machine.is_needed(task)
        ]
        yield {}
        self._may_delete.update(end_seq for _, rows in unused for end_seq in rows.end_seqs)
        for update in [each for task, _ in unused for each in model.tasks[task].updates.values() if each.row]:
            update.is_purged = True

    @contract(c.SetLimits)
    def set_limits(self, command: c.SetLimits) -> Contract:
        self._check_rows()
        yield {}
        self.require(self.model.store.bounds == command.limits, "the new limits are not in effect")
        yield None
        self._check_rows()

    def when_settled(self) -> None:
        self._countdown -= ROWS_PER_CHECK
        if self._countdown <= 0:
            self._countdown = len(self.model.rows) - len(self._gone)
            self._check_rows()
            self._check_capacity()

    def _check_rows(self) -> None:
        """A row is found until its retention period ends, unless its loss is reported. It never comes back."""
        model, store = self.model, self.model.store
        limits, clocks = store.bounds, store.now.adjustments
        floor, deletion_floor = model.machine.history_floor(), model.machine.deletion_floor()
        for end_seq, row in model.rows.items():
            if end_seq in model.deleted:
                continue
            retention_ms = max(limits.history_ms, limits.failure_ms if row.is_failure else 0)
            is_old = store.age - clocks.revoked_ms - row.ended_age >= retention_ms
            if floor.retains(row):
                self.require(not is_old and end_seq not in self._gone, "row {} is found after its expiry", end_seq)
                continue
            if is_old:
                self._expired.add(end_seq)
            is_part = not isinstance(row, Task) and not row.name  # The loss of an archive is reported for its task.
            is_excused = end_seq in self._expired or is_part or (row.is_failure, row.namespace) in self._evicted
            self.require(is_excused, "row {} has expired early, and that was not reported", end_seq)
            if not deletion_floor.retains(row):
                self._gone.add(end_seq)

    def _check_capacity(self) -> None:
        """The usage that the cluster reports is that of the rows that it keeps, and is within the limits."""
        model, limits = self.model, self.model.store.bounds
        shares = model.machine.history_shares
        tasks, sizes = Counter[ShareId](), Counter[ShareId]()
        for end_seq, row in model.rows.items():
            share = shares.get((row.is_failure, row.namespace))
            if share and share.blocks and end_seq >= share.blocks[0].first_seq and end_seq not in model.deleted:
                tasks[share.id] += isinstance(row, Task)
                sizes[share.id] += footprint_of(row).size_bytes
            else:
                self.require(not model.is_retained(row), "row {} does not count against the limits", end_seq)
        for share in shares.values():
            is_counted = (share.tasks, share.size_bytes) == (tasks[share.id], sizes[share.id])
            self.require(is_counted, "the history reports the wrong usage for {}", share.id)
        fits = sum(count for (is_failure, _), count in tasks.items() if not is_failure) <= limits.history_rows
        for pool, limit in ((False, limits.history_bytes), (True, limits.failure_bytes)):
            fits &= sum(size for (is_failure, _), size in sizes.items() if is_failure == pool) <= limit
        self.require(fits, "the history exceeds its limits")
