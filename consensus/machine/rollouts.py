"""Rollouts: begun, changed, settled by a person or by their rule, and how the old and the new compare.

Laws:
- A settled rollout treats everybody alike, from the next grant on; what runs goes on as it began.
- Ends are counted while it is under way, and only of tasks that it concerns: like is compared with like.
- It rolls back by itself when the new fails as often as its rule says *and* more often than the old: what fails
  everywhere is not the fault of the new.
"""

from collections.abc import Callable
from typing import Any, Literal

from quorate.consensus.commands.outcomes import Applied, Done, Refused
from quorate.consensus.commands.rollouts import MAX_ROLLOUTS, DropRollout, SetRollout, SettleRollout
from quorate.consensus.events import RolloutEvent
from quorate.consensus.machine.importance import took_ms
from quorate.consensus.machine.quoting import quoted
from quorate.consensus.machine.rollout_records import STEPS_KEPT, Arm, Rollout, Step
from quorate.consensus.machine.store import Store
from quorate.consensus.machine.versions import version_for
from quorate.scheduling.breaker import count, in_window, trips
from quorate.scheduling.rollout import concerns, given
from quorate.scheduling.task import Course, Task

TEXT_CHARS = 500
DONE = Done()
ONE_AT_A_TIME = ("strategy", "policy")
"""Kinds of which two would contradict each other."""
BY_PEERS = ("handler", "flag")
"""Kinds that may be limited to peers: the others decide where or when a task runs, before it is on any."""


def set_rollout(store: Store, command: SetRollout) -> Applied:
    records = store.rollouts.records
    known = records.get(command.name)
    why_not = _refusal(store, command, known)
    if why_not is not None:
        return why_not
    goes_on = known is not None and (known.old, known.new) == (command.old, command.new)
    changed = Rollout(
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
        changed.trail, changed.steps = list(known.trail), known.steps
        if goes_on and known.rule == command.rule:
            changed.before, changed.after = known.before, known.after
        elif goes_on:
            changed.before, changed.after = _without_window(known.before), _without_window(known.after)
    store.rollouts.put(command.name, changed)
    _note(store, changed, "changed" if goes_on else "started", command.principal, _told(command))
    return DONE


def _refusal(store: Store, command: SetRollout, known: Rollout | None) -> Refused | None:
    records = store.rollouts.records
    if command.old == command.new:
        return Refused("malformed", f"the old and the new are both {quoted(command.new)}", "new")
    if command.peers and command.kind not in BY_PEERS:
        return Refused("malformed", f"a {command.kind} decides before a task is on any peer", "peers")
    if known is not None and known.kind != command.kind:
        return Refused("rollout_exists", f"{quoted(command.name)} is the name of a rollout of a {known.kind}", "name")
    if known is None and len(records) >= MAX_ROLLOUTS:
        return Refused("too_many_rollouts", f"there are {MAX_ROLLOUTS} rollouts already; delete those that are over")
    if command.kind in ONE_AT_A_TIME:
        others = sorted([one.name for one in records.values() if one.kind == command.kind and one is not known])
        if others:
            detail = f"{quoted(others[0])} is a rollout of a {command.kind} already; delete it first"
            return Refused("rollout_exists", detail, "name")
    return None


def settle(store: Store, command: SettleRollout) -> Applied:
    rollout = store.rollouts.records.get(command.name)
    if rollout is None:
        return _unknown(command.name)
    if rollout.state != command.state:
        _settle(store, rollout, command.state, command.principal, command.why)
    return DONE


def drop(store: Store, command: DropRollout) -> Applied:
    rollout = store.rollouts.records.get(command.name)
    if rollout is None:
        return _unknown(command.name)
    store.rollouts.drop(command.name)
    _tell(store, rollout, "deleted", command.principal, "")
    return DONE


APPLY: dict[type, Callable[[Store, Any], Applied]] = {
    SetRollout: set_rollout,
    SettleRollout: settle,
    DropRollout: drop,
}


# --- what attempts get, and how they do ------------------------------------------------------------------------------


def note_grant(store: Store, task: Task) -> None:
    """The attempt that begins now keeps what it is given, whatever is decided while it runs."""
    version = version_for(store, task, task.peer)
    trials = [one.name for one in store.rollouts.records.values() if _covers(one, task) and _is_new(one, task)]
    if task.course is None:
        if not version and not trials:
            return
        task.course = Course()
    task.course.version, task.course.trials = version, tuple(sorted(trials))


def _covers(rollout: Rollout, task: Task) -> bool:
    """Whether it is about such tasks: those of its handler, or those that leave the strategy open."""
    if rollout.kind == "handler":
        return rollout.name == task.handler_now
    return rollout.kind != "strategy" or task.terms is None or not task.terms.strategy


def _is_new(rollout: Rollout, task: Task) -> bool:
    return given(rollout, task, task.peer) == rollout.new


def note_end(store: Store, task: Task, how: Literal["succeeded", "failed", "lost"]) -> None:
    """The running attempt of `task` ends so; before it is taken from its peer."""
    tried = task.course.trials if task.course is not None else ()
    for name in sorted(store.rollouts.records):
        rollout = store.rollouts.records[name]
        if rollout.state == "under_way" and _covers(rollout, task) and concerns(rollout, task, task.peer):
            store.rollouts.touch(name)
            arm = rollout.after if name in tried else rollout.before
            _count(store, rollout, arm, task, how)
            if arm is rollout.after and how != "succeeded":
                _judge(store, rollout)


def _count(store: Store, rollout: Rollout, arm: Arm, task: Task, how: str) -> None:
    if how == "succeeded":
        arm.succeeded += 1
        arm.run_ms += took_ms(task, store.now.stamp)
    elif how == "failed":
        arm.failed += 1
    else:
        arm.lost += 1
    if rollout.rule is not None:
        count(arm.slots, rollout.rule, store.now.elapsed, int(how == "succeeded"), int(how != "succeeded"))


def _judge(store: Store, rollout: Rollout) -> None:
    rule, elapsed = rollout.rule, store.now.elapsed
    if rule is None:
        return
    new, old = in_window(rollout.after.slots, rule, elapsed), in_window(rollout.before.slots, rule, elapsed)
    is_worse = not old.failed or new.failed * sum(old) > old.failed * sum(new)
    if trips(rule, new) and is_worse:
        _settle(store, rollout, "rolled_back", "", f"{new.failed} of {sum(new)} attempts with {rollout.new} failed")


# --- steps -----------------------------------------------------------------------------------------------------------


def _settle(
    store: Store, rollout: Rollout, state: Literal["promoted", "rolled_back"], principal: str, why: str
) -> None:
    store.rollouts.touch(rollout.name)
    rollout.state = state
    rollout.before, rollout.after = _without_window(rollout.before), _without_window(rollout.after)
    _note(store, rollout, state, principal, why)


def _without_window(arm: Arm) -> Arm:
    return Arm(arm.succeeded, arm.failed, arm.lost, arm.run_ms)


def _note(store: Store, rollout: Rollout, did: str, principal: str, detail: str) -> None:
    """In its trail. The caller has touched it."""
    principal, detail = principal[:TEXT_CHARS], detail[:TEXT_CHARS]
    rollout.trail = [*rollout.trail[1 - STEPS_KEPT :], Step(store.now.stamp, did, principal, detail)]
    rollout.steps += 1
    _tell(store, rollout, did, principal, detail)


def _tell(store: Store, rollout: Rollout, did: str, principal: str, detail: str) -> None:
    store.events.append(RolloutEvent(did, rollout.kind, rollout.name, rollout.new, principal, detail, store.now.stamp))


def _told(command: SetRollout) -> str:
    words = [f"{command.new} for {command.share / 100:g} %"]
    if command.namespaces:
        words.append(f"of {', '.join(command.namespaces)}")
    if command.peers:
        words.append(f"on {', '.join(command.peers)}")
    return " ".join(words)


def _unknown(name: str) -> Refused:
    return Refused("not_found", f"there is no rollout {quoted(name[:128])}", "name")
