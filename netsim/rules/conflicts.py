"""The rules for results from a minority partition. `TaskLifecycle` copies the tasks that such a result changes."""

from quorate.consensus.fsm.reconciliation import conflicts, episodes
from quorate.consensus.fsm.records.conflicts import ConflictRecord
from quorate.consensus.fsm.records.core import unpack_task
from quorate.consensus.protocol import commands as c
from quorate.conversion.blobs import find_blobs
from quorate.netsim.rules.model import CANCELLED, FAILED, RUNNING, SUCCEEDED, Model, TaskModel
from quorate.netsim.rules.rule import Contract, Rejections, Rule, contract, permitted_if
from quorate.scheduling.model.runtime import EMPTY_RUNTIME
from quorate.scheduling.model.task import TERMINAL_STATES, Task, all_arguments
from quorate.scheduling.model.types import TaskId

INTERRUPTIONS = ("TimeoutError", "TotalTimeout", "StagedRefused", "ProcessDied")
"""The errors after which an attempt may have had side effects."""
RESOLUTIONS = {"cluster": "cluster", "island": "island", "merge": "merged", "compensate": "compensated"}


def _is_malformed(result: c.OfflineResult) -> bool:
    outcomes = [op for op in result.ops if isinstance(op, c.OutcomeOp)]
    is_error = len(result.ops) == 1 and isinstance(result.ops[0], c.SetError)
    return not (result.attempts and len(outcomes) == 1 and (is_error or isinstance(outcomes[0], c.SetResult)))


class Conflicts(Rule):
    """An offline result is applied once, and replaces another outcome only if its policy or an operator says so."""

    guarantee = "F4"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._open: dict[int, tuple[str, TaskId]] = {}
        """The phase of each open conflict, and the task that it awaits."""
        self._offline_ends: set[tuple[str, int]] = set()
        """The peer and the end time of each offline result, and the task and the end time of each merged one."""

    def _find_task(self, result: c.OfflineResult) -> tuple[Task | None, bool]:
        """Return the task of a result, and whether the replicated state has it."""
        machine, new = self.model.machine, result.new
        is_keyed = new and new.key and not self.model.store.knows_task(result.task)
        name = machine.by_key(new.namespace, new.key) if new and is_keyed else result.task
        if name and (task := self.model.store.find_task(name)):
            return task, True
        task = unpack_task(result.record) if result.record else None
        return task if task and not (task.id in self.model.live or machine.is_purged(task.end_seq)) else None, False

    def _classify(self, result: c.OfflineResult, task: Task | None) -> str:
        """Return the status of a result or, if it conflicts, the cause."""
        if result.new and (refusal := self.model.machine.shards.check_owned(result.new.namespace)):
            return "rejected" if refusal.code == "cross_shard" else ""
        if task is None:
            return "imported" if result.new and result.task not in self.model.machine.tombstones else "gone"
        if stamp := (task.runtime or EMPTY_RUNTIME).island_stamp:
            is_same = (task.peer, stamp) == (result.peer, max(1, result.ended_stamp))
        else:
            state = FAILED if isinstance(result.ops[0], c.SetError) else SUCCEEDED
            is_same = result.fence > 0 and (task.fence, task.state) == (result.fence, state)
        blobs = find_blobs(all_arguments(task) + (task.result or b""))
        if not (is_same or self.model.machine.blobs.records.keys() >= set(blobs)):
            return "gone"
        if result.new and task.id != result.task and task.digest != result.new.digest:
            return "key_reused"
        if task.state is RUNNING:
            return "adopted" if task.fence == result.fence else "running"
        if task.state not in TERMINAL_STATES:
            return "ended" if task.is_in_failure_handler else "adopted"
        if is_same or task.state is not CANCELLED:
            return "duplicate" if is_same else "ended"
        return "deadline" if task.reason == "deadline" else "cancelled"

    @contract(c.Reconcile)
    def upload(self, command: c.Reconcile) -> Contract:
        model, queries, tables = self.model, self.model.machine.reconciliation, self.model.store.reconciliation
        key, last_number = (command.episode.peer, command.episode.started_ms), model.store.now.reconciled
        known = queries.episode(key)
        uploaded, was_complete = (known.uploaded, known.uploaded_stamp) if known else (0, 0)
        fresh = command.results[max(0, uploaded - command.first) :]
        unfinished = len(tables.episodes.records) - len(tables.index.closed_episodes)
        rejections: Rejections = {
            "gap": command.first > uploaded,
            "malformed.offline_outcome": any(map(_is_malformed, fresh)),
            "malformed.offline_task": any(each.new and each.new.id != each.task for each in fresh),
            "too_many_episodes": known is None and unfinished >= episodes.MAX_EPISODES,
        }
        task, status, is_failing = None, "", False
        if fresh and not any(rejections.values()):
            task, is_in_state = self._find_task(fresh[0])
            status, is_failing = self._classify(fresh[0], task), task is not None and task.is_in_failure_handler
            lookups = [op.lookup_index for op in fresh[0].ops if isinstance(op, c.StageTasks)]
            rejections["stale_lookup"] = any(
                map(model.is_lookup_stale, lookups + [command.lookup_index] * (not is_in_state))
            )
            is_large = permitted_if(tables.index.size >= conflicts.CONFLICT_BYTES_MAX)
            rejections["too_many_conflicts"] = len(self._open) >= conflicts.CONFLICTS_MAX or is_large
            rejections["wrong_shard.group"] = not status
        done = yield rejections

        self._offline_ends.update((each.peer, each.ended_stamp) for each in fresh)
        repeated, episode = len(command.results) - len(fresh), queries.episode(key)
        statuses, is_whole = done.value[repeated:], len(done.value) == len(command.results)
        self.require(done.value[:repeated] == ["duplicate"] * repeated, "a repeated upload was applied again")
        for result, applied in zip(fresh, statuses, strict=False):
            # The retry after an offline error would otherwise be mistaken for the effect of a timeout that is due.
            if applied == "adopted" and result.task in model.running:
                model.live[result.task].is_adopted = True
        is_complete = bool(was_complete) or (command.last and is_whole)
        is_counted = episode and (episode.uploaded, bool(episode.uploaded_stamp)) == (
            uploaded + len(statuses),
            is_complete,
        )
        self.require(is_counted and (statuses or not fresh), "the upload of {} has the wrong progress", key)
        new = list(filter(None, map(queries.conflict, range(last_number + 1, model.store.now.reconciled + 1))))
        self.require(len(new) == statuses.count("conflict"), "a conflict was not recorded")
        self._open |= {conflict.number: ("waiting", TaskId("")) for conflict in new}
        actual = new[0].cause if statuses[:1] == ["conflict"] else "".join(statuses[:1])
        self.require(actual == status, "an offline result counts as {} instead of {}", actual, status)
        if len(statuses) == 1 and status in ("adopted", "imported") and not is_failing:
            self._check_result(task.id if task else fresh[0].task, fresh[0].ops)

    def _check_result(self, task: TaskId, ops: tuple[c.FinishOp, ...]) -> None:
        record = self.model.store.find_task(task)
        if isinstance(ops[0], c.SetResult) and len(ops) == 1:
            self.require(record and record.result == ops[0].result, "task {} lacks its offline result", task)

    def _decide(self, conflict: ConflictRecord) -> str:
        """Return the outcome or the phase to which the policy of a conflict leads."""
        island, cluster, rule = conflict.island, conflict.cluster, conflict.rule
        if island.state is FAILED and not (island.error and island.error.type in INTERRUPTIONS):
            return "cluster"
        if rule in ("ask", "compensate"):
            has_compensation = conflict.options is None or conflict.options.compensation is not None
            return "compensating" if rule == "compensate" and has_compensation else "needs_intervention"
        if cluster is None or conflict.cause == "key_reused" or island.state is FAILED:
            return "cluster"
        has_ended = cluster.state in TERMINAL_STATES
        is_majority = self._offline_ends.isdisjoint(
            (name, cluster.ended_stamp) for name in (cluster.peer, conflict.task)
        )
        if rule == "keep_majority" and has_ended and is_majority:
            return "cluster"
        if cluster.state is FAILED or not has_ended:
            return "island" if has_ended or rule == "keep_first" else "waiting"
        if rule == "merge":
            return "cluster" if cluster.state is CANCELLED else "merging"
        ours, theirs = (island.ended_stamp, island.peer), (cluster.ended_stamp, cluster.peer)
        return "island" if (ours > theirs if rule == "keep_latest" else ours < theirs) else "cluster"

    @contract(c.ResolveConflict)
    def resolve(self, command: c.ResolveConflict) -> Contract:
        conflict, resolution = self.model.machine.reconciliation.conflict(command.conflict), command.resolution
        if conflict is None or conflict.options is None or conflict.offline_result is None:
            is_other = conflict is not None and conflict.outcome != RESOLUTIONS[resolution]
            yield {"not_found.conflict": conflict is None, "already_settled": is_other}
            return
        options, ops, task = conflict.options, conflict.offline_result.ops, self.model.tasks.get(conflict.task)
        is_gone = permitted_if(self.model.store.find_task(conflict.task) is None)
        can_merge = task is not None and task.state is conflict.island.state is SUCCEEDED
        done = yield {
            "in_progress": conflict.phase in ("merging", "compensating"),
            "impossible.purged": resolution == "island" and is_gone,
            "impossible.key_reused": resolution == "island" and conflict.cause == "key_reused",
            "impossible.replace": permitted_if(resolution == "island" and len(ops) > 1),
            "impossible.no_compensation": resolution == "compensate" and options.compensation is None,
            "impossible.no_merge_handler": resolution == "merge" and not options.merge,
            "impossible.merge": resolution == "merge" and (not can_merge or is_gone),
        }
        expected = {"merge": ["merging", ""], "compensate": ["compensating", ""]}.get(
            resolution, ["settled", resolution]
        )
        self.require(done.value == expected, "conflict {} is {} instead of {}", conflict.number, done.value, expected)
        self._open[conflict.number] = conflict.phase, conflict.awaits
        if resolution == "island":
            self._check_result(conflict.task, ops)

    def after_step(self) -> None:
        model = self.model
        for number, (phase, awaited) in list(self._open.items()) if model.is_reconciling else ():
            conflict = model.machine.reconciliation.conflict(number)
            if conflict and (conflict.phase, conflict.awaits) != (phase, awaited):
                self._check_progress(conflict, phase, model.tasks.get(awaited))
                self._open[number] = conflict.phase, conflict.awaits
            if conflict is None or conflict.outcome:
                del self._open[number]

    def _check_progress(self, conflict: ConflictRecord, phase: str, awaited: TaskModel | None) -> None:
        actual = conflict.outcome or conflict.phase
        if phase == "waiting":
            allowed = {self._decide(conflict)}
        elif awaited is None or awaited.state is not SUCCEEDED:
            allowed = {"needs_intervention"} - {phase}
        elif phase == "compensating":
            allowed = {"compensated"}
        else:  # The task may have a newer outcome than the one that was merged.
            allowed = {"merged", "waiting", self._decide(conflict)}
            self._offline_ends.add((conflict.task, awaited.row.ended_stamp if awaited.row else 0))
        # A detail explains why a policy could not be applied, for example because the task was purged.
        is_excused = conflict.detail and actual in ("cluster", "needs_intervention")
        self.require(
            actual in allowed or is_excused, "conflict {} is {} instead of {}", conflict.number, actual, allowed
        )

    def when_settled(self) -> None:
        queries = self.model.machine.reconciliation
        if not self.is_turn(len(self.model.store.reconciliation.conflicts.records)):
            return
        unsettled = list(queries.open_conflicts())
        for conflict in unsettled:
            is_stuck = conflict.phase != "needs_intervention" and conflict.awaits not in self.model.live
            self.require(not is_stuck, "conflict {} waits for a task that has ended", conflict.number)
        self.require([each.number for each in unsettled] == sorted(self._open), "an open conflict is lost")
        for episode in queries.episodes():
            count = sum(conflict.episode == episode.key for conflict in unsettled)
            is_closed = bool(episode.uploaded_stamp) and not count
            is_right = (episode.open, episode.until > self.model.elapsed) == (count, is_closed)
            self.require(is_right, "the partition {} must have {} open conflicts", episode.key, count)
