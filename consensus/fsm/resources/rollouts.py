"""Gradual rollouts: starting, changing, promoting and rolling back, and comparing the old and new variants.

Invariants:
- After promotion or rollback, all new attempts use the same variant. Running attempts keep the variant with which they
  started.
- Outcomes are counted only while the rollout is in progress and only for tasks in its scope, so the variants are
  comparable.
- Automatic rollback requires that the new variant exceeds the rule's threshold and also fails more often than the old
  one.
"""

from collections.abc import Callable
from typing import Any, Literal

from quorate.consensus.fsm.records.resources import MAX_HISTORY, RolloutRecord, RolloutStep, VariantStats
from quorate.consensus.fsm.resources.priority import attempt_duration_ms
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.versions import pinned_version, version_for
from quorate.consensus.protocol.commands import Applied, Done, Refused, reject
from quorate.consensus.protocol.commands.resources import MAX_ROLLOUTS, DeleteRollout, FinishRollout, SetRollout
from quorate.consensus.protocol.events import RolloutEvent
from quorate.scheduling.model.breaker import record_outcomes, should_trip, window_totals
from quorate.scheduling.model.rollout import in_scope, select_variant
from quorate.scheduling.model.task import Task, TaskRuntime

TEXT_CHARS = 500
DONE = Done()
EXCLUSIVE_KINDS = ("strategy", "policy")
"""The cluster can have only one rollout of each of these kinds, because two would compete for one setting."""
PER_PEER_KINDS = ("handler", "flag")
"""The kinds of rollout that can be limited to certain peers.

Rollouts of placement strategies and priority policies cannot, because they apply before a task has a peer.
"""


def set_rollout(store: Store, command: SetRollout) -> Applied:
    records = store.rollouts.records
    known = records.get(command.name)
    rejection = _validate(store, command, known)
    if rejection is not None:
        return rejection
    same_variants = known is not None and (known.old, known.new) == (command.old, command.new)
    changed = RolloutRecord(
        command.name,
        command.kind,
        command.old,
        command.new,
        command.share,
        command.namespaces,
        command.peers,
        command.rule,
    )
    if known is not None:
        changed.history, changed.steps = list(known.history), known.steps
        if same_variants and known.rule == command.rule:
            changed.old_stats, changed.new_stats = known.old_stats, known.new_stats
        elif same_variants:
            changed.old_stats, changed.new_stats = _without_window(known.old_stats), _without_window(known.new_stats)
    store.rollouts.put(command.name, changed)
    _record_step(store, changed, "changed" if same_variants else "started", command.principal, _describe(command))
    return DONE


def _validate(store: Store, command: SetRollout, known: RolloutRecord | None) -> Refused | None:
    records = store.rollouts.records
    if command.old == command.new:
        return reject("malformed.same_variants", field="new", variant=command.new)
    if command.peers and command.kind not in PER_PEER_KINDS:
        return reject("malformed.rollout_peers", field="peers", kind=command.kind)
    if known is not None and known.kind != command.kind:
        return reject("rollout_exists.name", field="name", name=command.name, kind=known.kind)
    if known is None and len(records) >= MAX_ROLLOUTS:
        return reject("too_many_rollouts", limit=MAX_ROLLOUTS)
    if command.kind in EXCLUSIVE_KINDS:
        others = sorted([other.name for other in records.values() if other.kind == command.kind and other is not known])
        if others:
            return reject("rollout_exists.kind", field="name", kind=command.kind, name=others[0])
    return None


def finish_rollout(store: Store, command: FinishRollout) -> Applied:
    rollout = store.rollouts.records.get(command.name)
    if rollout is None:
        return _not_found(command.name)
    if rollout.state != command.state:
        _finish(store, rollout, command.state, command.principal, command.reason)
    return DONE


def drop(store: Store, command: DeleteRollout) -> Applied:
    rollout = store.rollouts.records.get(command.name)
    if rollout is None:
        return _not_found(command.name)
    store.rollouts.drop(command.name)
    _emit(store, rollout, "deleted", command.principal, "")
    return DONE


APPLY: dict[type, Callable[[Store, Any], Applied]] = {
    SetRollout: set_rollout,
    FinishRollout: finish_rollout,
    DeleteRollout: drop,
}


def assign_variants(store: Store, task: Task) -> None:
    """Record which handler version a starting attempt uses, and which rollouts give it their new variant."""
    version = version_for(store, task, task.peer)
    if task.runtime is not None and pinned_version(store, task):
        task.runtime.version = version  # A workflow also keeps its feature flags, or its replay would diverge.
        return
    names = [other.name for other in store.rollouts.records.values() if _covers(other, task) and _is_new(other, task)]
    if task.runtime is None:
        if not version and not names:
            return
        task.runtime = TaskRuntime()
    task.runtime.version, task.runtime.rollouts = version, tuple(sorted(names))


def override_version(store: Store, task: Task, version: str) -> None:
    """Give an attempt that has just started the other version of its handler's rollout."""
    task.runtime = task.runtime or TaskRuntime()
    rollout = store.rollouts.records[task.current_handler]
    others = {name for name in task.runtime.rollouts if name != rollout.name}
    names = others | {rollout.name} if version == rollout.new else others
    task.runtime.version, task.runtime.rollouts = version, tuple(sorted(names))


def _covers(rollout: RolloutRecord, task: Task) -> bool:
    """Return whether a rollout applies to the task.

    A rollout of a placement strategy does not apply to a task that names its own strategy.
    """
    if rollout.kind == "handler":
        return rollout.name == task.current_handler
    return rollout.kind != "strategy" or task.options is None or not task.options.strategy


def _is_new(rollout: RolloutRecord, task: Task) -> bool:
    return select_variant(rollout, task, task.peer) == rollout.new


def record_outcome(store: Store, task: Task, outcome: Literal["succeeded", "failed", "lost"]) -> None:
    """Add an attempt's outcome to the statistics of each rollout that applies to its task.

    Call this before `task.peer` is cleared.
    """
    uses_new = task.runtime.rollouts if task.runtime is not None else ()
    for name in sorted(store.rollouts.records):
        rollout = store.rollouts.records[name]
        if rollout.state == "in_progress" and _covers(rollout, task) and in_scope(rollout, task, task.peer):
            pinned = pinned_version(store, task) if rollout.kind == "handler" else ""
            if pinned not in ("", rollout.old, rollout.new):
                continue
            store.rollouts.touch(name)
            stats = rollout.new_stats if (pinned == rollout.new if pinned else name in uses_new) else rollout.old_stats
            _count(store, rollout, stats, task, outcome)
            if stats is rollout.new_stats and outcome != "succeeded":
                _roll_back_if_failing(store, rollout)


def _count(store: Store, rollout: RolloutRecord, stats: VariantStats, task: Task, outcome: str) -> None:
    if outcome == "succeeded":
        stats.succeeded += 1
        stats.run_ms += attempt_duration_ms(task, store.now.stamp)
    elif outcome == "failed":
        stats.failed += 1
    else:
        stats.lost += 1
    if rollout.rule is not None:
        record_outcomes(
            stats.slots, rollout.rule, store.now.elapsed, int(outcome == "succeeded"), int(outcome != "succeeded")
        )


def _roll_back_if_failing(store: Store, rollout: RolloutRecord) -> None:
    rule, elapsed = rollout.rule, store.now.elapsed
    if rule is None:
        return
    new, old = (
        window_totals(rollout.new_stats.slots, rule, elapsed),
        window_totals(rollout.old_stats.slots, rule, elapsed),
    )
    is_worse = not old.failed or new.failed * sum(old) > old.failed * sum(new)
    if should_trip(rule, new) and is_worse:
        _finish(store, rollout, "rolled_back", "", f"{new.failed} of {sum(new)} attempts with {rollout.new} failed")


def _finish(
    store: Store, rollout: RolloutRecord, state: Literal["promoted", "rolled_back"], principal: str, reason: str
) -> None:
    store.rollouts.touch(rollout.name)
    rollout.state = state
    rollout.old_stats, rollout.new_stats = _without_window(rollout.old_stats), _without_window(rollout.new_stats)
    _record_step(store, rollout, state, principal, reason)


def _without_window(stats: VariantStats) -> VariantStats:
    return VariantStats(stats.succeeded, stats.failed, stats.lost, stats.run_ms)


def _record_step(store: Store, rollout: RolloutRecord, action: str, principal: str, detail: str) -> None:
    """Append to the rollout's history and emit an event.

    The caller must have marked the record as changed with `touch`.
    """
    principal, detail = principal[:TEXT_CHARS], detail[:TEXT_CHARS]
    rollout.history = [*rollout.history[1 - MAX_HISTORY :], RolloutStep(store.now.stamp, action, principal, detail)]
    rollout.steps += 1
    _emit(store, rollout, action, principal, detail)


def _emit(store: Store, rollout: RolloutRecord, action: str, principal: str, detail: str) -> None:
    store.events.append(
        RolloutEvent(action, rollout.kind, rollout.name, rollout.new, principal, detail, store.now.stamp)
    )


def _describe(command: SetRollout) -> str:
    parts = [f"{command.new} for {command.share / 100:g} %"]
    if command.namespaces:
        parts.append(f"of {', '.join(command.namespaces)}")
    if command.peers:
        parts.append(f"on {', '.join(command.peers)}")
    return " ".join(parts)


def _not_found(name: str) -> Refused:
    return reject("not_found.rollout", field="name", name=name[:128])
