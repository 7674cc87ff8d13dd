"""Rollouts: begun, changed, settled by a person or by their rule, and how the old and the new compare.

Laws:
- A settled rollout treats everybody alike, from the next grant on; what runs goes on as it began.
- Ends are counted while it is under way, and only of tasks that it concerns: like is compared with like.
- It rolls back by itself when the new fails as often as its rule says *and* more often than the old: what fails
  everywhere is not the fault of the new.
"""

from collections.abc import Callable
from typing import Any, Literal

from quorate.consensus.fsm.records.rollouts import MAX_HISTORY, RolloutRecord, RolloutStep, VariantStats
from quorate.consensus.fsm.resources.priority import attempt_duration_ms
from quorate.consensus.fsm.store.quotes import quoted
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.versions import version_for
from quorate.consensus.protocol.commands.outcomes import Applied, Done, Refused
from quorate.consensus.protocol.commands.rollouts import MAX_ROLLOUTS, DeleteRollout, FinishRollout, SetRollout
from quorate.consensus.protocol.events import RolloutEvent
from quorate.scheduling.model.breaker import record_outcomes, should_trip, window_totals
from quorate.scheduling.model.rollout import in_scope, select_variant
from quorate.scheduling.model.task import Task, TaskRuntime

TEXT_CHARS = 500
DONE = Done()
EXCLUSIVE_KINDS = ("strategy", "policy")
"""Kinds of which two would contradict each other."""
PER_PEER_KINDS = ("handler", "flag")
"""Kinds that may be limited to peers: the others decide where or when a task runs, before it is on any."""


def set_rollout(store: Store, command: SetRollout) -> Applied:
    records = store.rollouts.records
    known = records.get(command.name)
    why_not = _validate(store, command, known)
    if why_not is not None:
        return why_not
    goes_on = known is not None and (known.old, known.new) == (command.old, command.new)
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
        if goes_on and known.rule == command.rule:
            changed.old_stats, changed.new_stats = known.old_stats, known.new_stats
        elif goes_on:
            changed.old_stats, changed.new_stats = _without_window(known.old_stats), _without_window(known.new_stats)
    store.rollouts.put(command.name, changed)
    _record_step(store, changed, "changed" if goes_on else "started", command.principal, _describe(command))
    return DONE


def _validate(store: Store, command: SetRollout, known: RolloutRecord | None) -> Refused | None:
    records = store.rollouts.records
    if command.old == command.new:
        return Refused("malformed", f"the old and the new are both {quoted(command.new)}", "new")
    if command.peers and command.kind not in PER_PEER_KINDS:
        return Refused("malformed", f"a {command.kind} decides before a task is on any peer", "peers")
    if known is not None and known.kind != command.kind:
        return Refused("rollout_exists", f"{quoted(command.name)} is the name of a rollout of a {known.kind}", "name")
    if known is None and len(records) >= MAX_ROLLOUTS:
        return Refused("too_many_rollouts", f"there are {MAX_ROLLOUTS} rollouts already; delete those that are over")
    if command.kind in EXCLUSIVE_KINDS:
        others = sorted([one.name for one in records.values() if one.kind == command.kind and one is not known])
        if others:
            detail = f"{quoted(others[0])} is a rollout of a {command.kind} already; delete it first"
            return Refused("rollout_exists", detail, "name")
    return None


def settle(store: Store, command: FinishRollout) -> Applied:
    rollout = store.rollouts.records.get(command.name)
    if rollout is None:
        return _not_found(command.name)
    if rollout.state != command.state:
        _settle(store, rollout, command.state, command.principal, command.reason)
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
    FinishRollout: settle,
    DeleteRollout: drop,
}


# --- what attempts get, and how they do ------------------------------------------------------------------------------


def assign_variants(store: Store, task: Task) -> None:
    """The attempt that begins now keeps what it is given, whatever is decided while it runs."""
    version = version_for(store, task, task.peer)
    trials = [one.name for one in store.rollouts.records.values() if _covers(one, task) and _is_new(one, task)]
    if task.runtime is None:
        if not version and not trials:
            return
        task.runtime = TaskRuntime()
    task.runtime.version, task.runtime.trials = version, tuple(sorted(trials))


def _covers(rollout: RolloutRecord, task: Task) -> bool:
    """Whether it is about such tasks: those of its handler, or those that leave the strategy open."""
    if rollout.kind == "handler":
        return rollout.name == task.current_handler
    return rollout.kind != "strategy" or task.options is None or not task.options.strategy


def _is_new(rollout: RolloutRecord, task: Task) -> bool:
    return select_variant(rollout, task, task.peer) == rollout.new


def record_outcome(store: Store, task: Task, how: Literal["succeeded", "failed", "lost"]) -> None:
    """The running attempt of `task` ends so; before it is taken from its peer."""
    tried = task.runtime.trials if task.runtime is not None else ()
    for name in sorted(store.rollouts.records):
        rollout = store.rollouts.records[name]
        if rollout.state == "under_way" and _covers(rollout, task) and in_scope(rollout, task, task.peer):
            store.rollouts.touch(name)
            arm = rollout.new_stats if name in tried else rollout.old_stats
            _count(store, rollout, arm, task, how)
            if arm is rollout.new_stats and how != "succeeded":
                _roll_back_if_failing(store, rollout)


def _count(store: Store, rollout: RolloutRecord, arm: VariantStats, task: Task, how: str) -> None:
    if how == "succeeded":
        arm.succeeded += 1
        arm.run_ms += attempt_duration_ms(task, store.now.stamp)
    elif how == "failed":
        arm.failed += 1
    else:
        arm.lost += 1
    if rollout.rule is not None:
        record_outcomes(arm.slots, rollout.rule, store.now.elapsed, int(how == "succeeded"), int(how != "succeeded"))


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
        _settle(store, rollout, "rolled_back", "", f"{new.failed} of {sum(new)} attempts with {rollout.new} failed")


# --- steps -----------------------------------------------------------------------------------------------------------


def _settle(
    store: Store, rollout: RolloutRecord, state: Literal["promoted", "rolled_back"], principal: str, why: str
) -> None:
    store.rollouts.touch(rollout.name)
    rollout.state = state
    rollout.old_stats, rollout.new_stats = _without_window(rollout.old_stats), _without_window(rollout.new_stats)
    _record_step(store, rollout, state, principal, why)


def _without_window(arm: VariantStats) -> VariantStats:
    return VariantStats(arm.succeeded, arm.failed, arm.lost, arm.run_ms)


def _record_step(store: Store, rollout: RolloutRecord, did: str, principal: str, detail: str) -> None:
    """In its trail. The caller has touched it."""
    principal, detail = principal[:TEXT_CHARS], detail[:TEXT_CHARS]
    rollout.history = [*rollout.history[1 - MAX_HISTORY :], RolloutStep(store.now.stamp, did, principal, detail)]
    rollout.steps += 1
    _emit(store, rollout, did, principal, detail)


def _emit(store: Store, rollout: RolloutRecord, did: str, principal: str, detail: str) -> None:
    store.events.append(RolloutEvent(did, rollout.kind, rollout.name, rollout.new, principal, detail, store.now.stamp))


def _describe(command: SetRollout) -> str:
    words = [f"{command.new} for {command.share / 100:g} %"]
    if command.namespaces:
        words.append(f"of {', '.join(command.namespaces)}")
    if command.peers:
        words.append(f"on {', '.join(command.peers)}")
    return " ".join(words)


def _not_found(name: str) -> Refused:
    return Refused("not_found", f"there is no rollout {quoted(name[:128])}", "name")
