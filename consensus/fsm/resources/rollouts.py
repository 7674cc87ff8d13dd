"""Gradual rollouts: starting, changing, promoting and rolling back, and comparing the old and new variants.

Invariants:
- After promotion or rollback, all new attempts use the same variant. Running attempts keep the variant with which they
  started.
- Outcomes are counted only while the rollout is in progress and only for tasks in its scope, so the variants are
  comparable.
- Automatic rollback requires that the new variant exceeds the rule's threshold and also fails more often than the old
  one.
"""

from typing import Literal

from quorate.consensus.fsm.records.resources import MAX_HISTORY, RolloutRecord, RolloutStep, VariantStats
from quorate.consensus.fsm.resources.priority import attempt_duration_ms
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import record_from
from quorate.consensus.fsm.store.versions import pinned_version, version_for
from quorate.consensus.protocol.commands import Rejection
from quorate.consensus.protocol.commands.resources import MAX_ROLLOUTS, DeleteRollout, FinishRollout, SetRollout
from quorate.consensus.protocol.events import RolloutEvent
from quorate.scheduling.messages import Detail, Message, coded, truncate
from quorate.scheduling.model.breaker import record_outcomes, should_trip, window_totals
from quorate.scheduling.model.rollout import RolloutState, in_scope, select_variant
from quorate.scheduling.model.runtime import NO_VARIANTS, Variants
from quorate.scheduling.model.task import Task

TEXT_CHARS = 500
EXCLUSIVE_KINDS = ("strategy", "policy")
"""The cluster can have only one rollout of each of these kinds, because two would compete for one setting."""
PER_PEER_KINDS = ("handler", "flag")
"""The kinds of rollout that can be limited to certain peers.

Rollouts of placement strategies and priority policies cannot, because they apply before a task has a peer.
"""


def set_rollout(store: Store, command: SetRollout) -> None:
    """Start or change a rollout. Its statistics continue if the variants stay the same."""
    known = store.rollouts.records.get(command.name)
    _validate(store, command, known)
    same_variants = known is not None and (known.old, known.new) == (command.old, command.new)
    changed = record_from(command, RolloutRecord)
    if known is not None:
        changed.history = list(known.history)
        changed.steps = known.steps
        if same_variants and known.rule == command.rule:
            changed.old_stats = known.old_stats
            changed.new_stats = known.new_stats
        elif same_variants:
            # The rule for automatic rollback has changed. Keep the totals, but drop the recent outcomes, which were
            # counted for the time window of the old rule.
            changed.old_stats = _without_window(known.old_stats)
            changed.new_stats = _without_window(known.new_stats)
    store.rollouts.put(changed)
    _record_step(store, changed, "changed" if same_variants else "started", command.principal, _describe(command))


def _validate(store: Store, command: SetRollout, known: RolloutRecord | None) -> None:
    """Reject a rollout that is malformed, exceeds the limit or competes with another."""
    records = store.rollouts.records
    if command.old == command.new:
        raise Rejection("malformed.same_variants", field="new", variant=command.new)
    if command.peers and command.kind not in PER_PEER_KINDS:
        raise Rejection("malformed.rollout_peers", field="peers", kind=command.kind)
    if known is not None and known.kind != command.kind:
        raise Rejection("rollout_exists.name", field="name", name=command.name, kind=known.kind)
    if known is None and len(records) >= MAX_ROLLOUTS:
        raise Rejection("too_many_rollouts", limit=MAX_ROLLOUTS)
    if command.kind in EXCLUSIVE_KINDS:
        others = sorted([other.name for other in records.values() if other.kind == command.kind and other is not known])
        if others:
            raise Rejection("rollout_exists.kind", field="name", kind=command.kind, name=others[0])


def finish_rollout(store: Store, command: FinishRollout) -> None:
    """Promote a rollout or roll it back. Repeating the command changes nothing."""
    rollout = _existing(store, command.name)
    if rollout.state != command.state:
        _finish(store, rollout, command.state, command.principal, command.reason)


def drop(store: Store, command: DeleteRollout) -> None:
    _emit(store, _existing(store, command.name), "deleted", command.principal, "")
    store.rollouts.drop(command.name)


def _existing(store: Store, name: str) -> RolloutRecord:
    if name not in store.rollouts.records:
        raise Rejection("not_found.rollout", field="name", name=name[:128])
    return store.rollouts.records[name]


def assign_variants(store: Store, task: Task) -> None:
    """Record which handler version a starting attempt uses, and which rollouts give it their new variant."""
    if task.runtime is not None and (pinned := pinned_version(store, task)):
        # A workflow is pinned to the version with which it began its journal. It also keeps its earlier variants, which
        # its code can read as feature flags, or its replay would diverge.
        task.runtime.variants = task.runtime.variants.with_version(pinned)
        return
    if task.runtime is not None and not store.rollouts.records:
        task.runtime.variants = NO_VARIANTS  # Clear what an earlier attempt got from a rollout that is now deleted.
        return
    version = version_for(store, task, task.peer)
    names = [
        rollout.name
        for rollout in store.rollouts.records.values()
        if _covers(rollout, task) and select_variant(rollout, task, task.peer) == rollout.new
    ]
    if task.runtime is not None or version or names:  # Do not create a runtime only to store empty variants.
        runtime_of(task).variants = Variants(version, tuple(sorted(names)))


def override_version(store: Store, task: Task, version: str) -> None:
    """Replace the handler version that the rollout has selected for an attempt that has just started.

    A claim asks for this if the selected version rejects the task's arguments. `variants.rollouts` lists the rollouts
    whose new variant the attempt uses, so it is updated to count the outcome for the right variant.
    """
    runtime = runtime_of(task)
    rollout = store.rollouts.records[task.current_handler]
    names = set(runtime.variants.rollouts) - {rollout.name}
    if version == rollout.new:
        names.add(rollout.name)
    runtime.variants = Variants(version, tuple(sorted(names)))


def _covers(rollout: RolloutRecord, task: Task) -> bool:
    """Return whether a rollout applies to the task.

    A rollout of a placement strategy does not apply to a task that names its own strategy. A rollout of a policy or a
    flag applies to every task.
    """
    if rollout.kind == "handler":
        return rollout.name == task.current_handler
    if rollout.kind == "strategy":
        return task.options is None or not task.options.strategy
    return True


def record_outcome(store: Store, task: Task, outcome: Literal["succeeded", "failed", "lost"]) -> None:
    """Add an attempt's outcome to the statistics of each rollout that applies to its task.

    A failed or lost attempt of the new variant can trigger an automatic rollback. Call this before `task.peer` is
    cleared, because the scope of a rollout can depend on the peer.
    """
    for name, rollout in sorted(store.rollouts.records.items()):
        if rollout.state != "in_progress" or not _covers(rollout, task) or not in_scope(rollout, task, task.peer):
            continue
        stats = _find_stats(store, rollout, task)
        if stats is None:
            continue
        store.rollouts.touch(name)
        _count(store, rollout, stats, task, outcome)
        if stats is rollout.new_stats and outcome != "succeeded":
            _roll_back_if_failing(store, rollout)


def _find_stats(store: Store, rollout: RolloutRecord, task: Task) -> VariantStats | None:
    """Return the statistics of the variant that an attempt has used.

    A started workflow keeps its handler version, which may be neither of the rollout's two. Return None in that case.
    """
    pinned = pinned_version(store, task) if rollout.kind == "handler" else ""
    if pinned:
        stats_by_version = {rollout.old: rollout.old_stats, rollout.new: rollout.new_stats}
        return stats_by_version.get(pinned)
    uses_new = task.runtime is not None and rollout.name in task.runtime.variants.rollouts
    return rollout.new_stats if uses_new else rollout.old_stats


def _count(store: Store, rollout: RolloutRecord, stats: VariantStats, task: Task, outcome: str) -> None:
    """Add an attempt's outcome to the totals of a variant.

    If the rollout has a rule for automatic rollback, also add it to the rule's sliding window, `stats.slots`. There,
    an attempt that was lost because its peer failed counts as a failure.
    """
    has_succeeded = outcome == "succeeded"
    if has_succeeded:
        stats.succeeded += 1
        stats.run_ms += attempt_duration_ms(task, store.now.stamp)
    elif outcome == "failed":
        stats.failed += 1
    else:
        stats.lost += 1
    if rollout.rule is not None:
        record_outcomes(stats.slots, rollout.rule, store.now.elapsed, int(has_succeeded), int(not has_succeeded))


def _roll_back_if_failing(store: Store, rollout: RolloutRecord) -> None:
    """Roll a rollout back if its new variant has recently failed too often, and more often than the old one.

    `rollout.rule` sets the time window, and the number and percentage of failures that are too many. A rollout without
    a rule is never rolled back automatically.
    """
    rule = rollout.rule
    elapsed = store.now.elapsed
    if rule is None:
        return
    new = window_totals(rollout.new_stats.slots, rule, elapsed)
    old = window_totals(rollout.old_stats.slots, rule, elapsed)
    new_total = new.succeeded + new.failed
    old_total = old.succeeded + old.failed
    # Any failure is worse than none. Otherwise, the two failure rates are cross-multiplied to avoid a division.
    is_worse = not old.failed or new.failed * old_total > old.failed * new_total
    if should_trip(rule, new) and is_worse:
        reason = coded("rollout.failing", failed=new.failed, total=new_total, variant=rollout.new)
        _finish(store, rollout, "rolled_back", "", reason)


def _finish(store: Store, rollout: RolloutRecord, state: RolloutState, principal: str, reason: Detail) -> None:
    """Move a rollout to its final state. Keep its totals, but drop the recent outcomes for automatic rollback."""
    # The state decides which version a task needs, so `edit` makes the peers check the handler's ready tasks again. It
    # also marks the record as changed, which covers the assignments after the block.
    with store.rollouts.edit(rollout):
        rollout.state = state
    rollout.old_stats = _without_window(rollout.old_stats)
    rollout.new_stats = _without_window(rollout.new_stats)
    _record_step(store, rollout, state, principal, reason)


def _without_window(stats: VariantStats) -> VariantStats:
    """Return the totals of a variant without its recent outcomes."""
    return VariantStats(stats.succeeded, stats.failed, stats.lost, stats.run_ms)


def _record_step(store: Store, rollout: RolloutRecord, action: str, principal: str, detail: Detail) -> None:
    """Append to the rollout's history and emit an event.

    The caller must have marked the record as changed with `touch`.
    """
    principal = principal[:TEXT_CHARS]
    detail = truncate(detail, TEXT_CHARS)
    rollout.history = [*rollout.history, RolloutStep(store.now.stamp, action, principal, detail)][-MAX_HISTORY:]
    rollout.steps += 1
    _emit(store, rollout, action, principal, detail)


def _emit(store: Store, rollout: RolloutRecord, action: str, principal: str, detail: Detail) -> None:
    event = RolloutEvent(action, rollout.kind, rollout.name, rollout.new, principal, detail, store.now.stamp)
    store.output.events.append(event)


def _describe(command: SetRollout) -> Message:
    """Return the message for `RolloutRecord.history` that says which tasks use the new variant.

    `command.share` is the proportion of those tasks, in hundredths of a percent.
    """
    variant = command.new
    percent = f"{command.share / 100:g}"
    namespaces = ", ".join(command.namespaces)
    peers = ", ".join(command.peers)
    if namespaces and peers:
        return coded(
            "rollout.share_of_namespaces_on_peers", variant=variant, percent=percent, namespaces=namespaces, peers=peers
        )
    if namespaces:
        return coded("rollout.share_of_namespaces", variant=variant, percent=percent, namespaces=namespaces)
    if peers:
        return coded("rollout.share_on_peers", variant=variant, percent=percent, peers=peers)
    return coded("rollout.share", variant=variant, percent=percent)
