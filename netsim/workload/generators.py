"""What of the load goes beyond plain tasks, drawn from seeds: terms and doings of tasks, and what is asked beside them.

Law: every kind draws from a stream of its own, so that what else is asked does not depend on it.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from quorate.netsim.scenario.operations import (
    GroupParams,
    GroupStepParams,
    HandlerScript,
    KvParams,
    NamespaceParams,
    OutboxParams,
    PriorityParams,
    RolloutParams,
    ScheduleParams,
    TaskOptionsSpec,
)
from quorate.netsim.scenario.scenario import Conditions, Flow, Operation, Scenario, SequentialFlow, TaskFlow, peer_names
from quorate.netsim.workload.coordination_generators import COORDINATION_GENERATORS, OperationGenerator, Time
from quorate.netsim.workload.dags import NAMESPACES
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.workers import HANDLER
from quorate.scheduling.cron.schedule import CatchUp, Overlap
from quorate.scheduling.model.group import Mode
from quorate.scheduling.model.options import DeadlineAction, OnConflict, OnPartition

THROTTLES = {"two-at-once": (2, 0), "three-a-second": (0, 3), "both": (3, 6)}
"""At once, per second."""
QUEUES = ("default", "urgent")
DEADLINE_S = (0.05, 3.0)
TOTAL_S = (0.2, 3.0)
PAUSED = ("cluster ", "namespace tenant-1", "queue default/urgent", "handler sim.work", "peer a")
MODES: tuple[Mode, ...] = ("sequential", "parallel", "pipelined", "map_reduce", "worker_pool")
OVERLAPS: tuple[Overlap, ...] = ("allow", "skip", "queue", "replace")
CATCH_UPS: tuple[CatchUp, ...] = ("all", "last", "none")
AT_DEADLINE: tuple[DeadlineAction, ...] = ("cancel", "cancel", "raise", "nothing")
MAX_PAUSE_S = 1.5
READ_AFTER_PURGE_S = 0.5
"""After it was asked to be forgotten."""
"""At most, a pause."""


def add_task_options(scenario: Scenario, made: list[Operation], share: float) -> list[Operation]:
    """The same operations, with terms and doings at that share of their tasks."""
    dice = SeededEntropy(f"{scenario.seed} wants")
    flows: dict[str, Flow] = {}
    """By key: who submits the same to two peers submits the same."""
    out = []
    for each in made:
        if each.do == "submit" and each.flow is not None:
            if each.key not in flows:
                flows[each.key] = _with_options(dice, each.flow, share, scenario.conditions)
            each = replace(each, flow=flows[each.key])  # noqa: PLW2901 - it stands for the one drawn
        out.append(each)
    return out


def _with_options(dice: SeededEntropy, flow: Flow, share: float, conditions: Conditions) -> Flow:
    if isinstance(flow, TaskFlow):
        if not dice.with_probability(share):
            return flow
        wants = _random_options(dice, conditions) if dice.with_probability(0.7) else None
        return replace(
            flow, wants=wants, acts=_random_script(dice) if wants is None or dice.with_probability(0.3) else None
        )
    parts = tuple(_with_options(dice, part, share, conditions) for part in flow.parts)
    return SequentialFlow(parts=parts) if isinstance(flow, SequentialFlow) else replace(flow, parts=parts)


def _random_options(dice: SeededEntropy, conditions: Conditions) -> TaskOptionsSpec:
    wants = TaskOptionsSpec(queue=QUEUES[dice.below(len(QUEUES))])
    names = sorted(THROTTLES)
    if dice.with_probability(0.4):
        throttle = names[dice.below(len(names))]
        at_once, per_second = THROTTLES[throttle]
        wants = replace(wants, throttle=throttle, at_once=at_once, per_second=per_second)
    if conditions.resources and dice.with_probability(0.4):
        wants = replace(wants, requires={"gpu": 500 * (1 + dice.below(2))})
    if conditions.regions and dice.with_probability(0.3):
        regions = sorted(conditions.regions)
        wants = replace(wants, regions=(regions[dice.below(len(regions))],))
    if dice.with_probability(0.3):
        at_deadline = AT_DEADLINE[dice.below(len(AT_DEADLINE))]
        wants = replace(wants, deadline_s=round(dice.between(*DEADLINE_S), 3), at_deadline=at_deadline)
    if dice.with_probability(0.2):
        wants = replace(wants, total_s=round(dice.between(*TOTAL_S), 3))
    if dice.with_probability(0.3):
        wants = replace(wants, handled=True, handling_fails=dice.below(4))
    return wants


def _random_script(dice: SeededEntropy) -> HandlerScript:
    return HandlerScript(
        saves=dice.below(4),
        snoozes=dice.below(3) if dice.with_probability(0.4) else 0,
        stages=dice.below(3),
        refused=dice.with_probability(0.15),
    )


# --- what is asked beside tasks


def generate_controls(
    scenario: Scenario, wanted: dict[str, float], ids: tuple[str, ...], until: float
) -> list[Operation]:
    """`wanted`: kinds of `DRAWN`, and how often each is asked per virtual second."""
    made: list[Operation] = []
    for kind in sorted(wanted):
        dice = SeededEntropy(f"{scenario.seed} {kind}")
        at, count = 0.5, 0
        while (at := at + dice.random() * 2.0 / wanted[kind]) < until:
            asked = list(GENERATORS[kind](dice, round(at, 4), count, scenario.conditions))
            made += [replace(each, via=ids[dice.below(len(ids))], at=min(each.at, until)) for each in asked]
            count += 1
    return made


def _schedules(dice: SeededEntropy, at: Time, count: int, _conditions: Conditions) -> Iterator[Operation]:
    key = f"s{1 + dice.below(3)}"
    if count < 2 or dice.with_probability(0.3):
        ask = ScheduleParams(
            every_s=1 + dice.below(2),
            overlap=OVERLAPS[dice.below(len(OVERLAPS))],
            catch_up=CATCH_UPS[dice.below(len(CATCH_UPS))],
            run_s=round(dice.between(0.01, 1.2), 3),
            failures=dice.below(3),
        )
        yield Operation(at=at, do="recur", key=key, ask=ask)
        return
    verbs = ("trigger", "pause_recurring", "stop_recurring", "trigger")
    verb = verbs[dice.below(len(verbs))]
    yield Operation(at=at, do=verb, key=key)
    if verb == "pause_recurring":
        yield Operation(at=round(at + dice.random() * MAX_PAUSE_S, 4), do="resume_recurring", key=key)


def _tenants(dice: SeededEntropy, at: Time, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    ask = NamespaceParams(
        weight=1 + dice.below(5),
        live=30 + dice.below(40) if dice.with_probability(0.5) else 0,
        running=1 + dice.below(4) if dice.with_probability(0.5) else 0,
        rate=10 + dice.below(30) if dice.with_probability(0.3) else 0,
    )
    yield Operation(at=at, do="tenant", key=NAMESPACES[dice.below(len(NAMESPACES))], ask=ask)


def _pauses(dice: SeededEntropy, at: Time, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    key = PAUSED[dice.below(len(PAUSED))]
    yield Operation(at=at, do="pause", key=key)
    yield Operation(at=round(at + dice.random() * MAX_PAUSE_S, 4), do="resume", key=key)


def _priorities(dice: SeededEntropy, at: Time, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    yield Operation(at=at, do="prioritize", key=f"k{1 + int(at * 10)}", ask=PriorityParams(priority=dice.below(100)))


def _sagas(dice: SeededEntropy, at: Time, count: int, _conditions: Conditions) -> Iterator[Operation]:
    steps = [_step(dice, undo_fails=_compensation_failures(dice)) for _ in range(1 + dice.below(4))]
    if dice.with_probability(0.6):
        steps.append(GroupStepParams(run_s=0.05, failures=9, undo_fails=0))
    yield Operation(at=at, do="group", key=f"saga{count}", ask=GroupParams(mode="saga", steps=tuple(steps)))
    if dice.with_probability(0.25):
        yield Operation(at=round(at + dice.between(0.1, 2.0), 4), do="cancel_group", key=f"saga{count}")


def _compensation_failures(dice: SeededEntropy) -> int:
    if dice.with_probability(0.2):
        return -1
    return dice.below(6) if dice.with_probability(0.3) else 0


def _step(dice: SeededEntropy, undo_fails: int = -1) -> GroupStepParams:
    failures = dice.below(3) if dice.with_probability(0.3) else 0
    return GroupStepParams(run_s=round(dice.between(0.01, 0.5), 3), failures=failures, undo_fails=undo_fails)


def _groups(dice: SeededEntropy, at: Time, count: int, _conditions: Conditions) -> Iterator[Operation]:
    ask = GroupParams(
        mode=MODES[dice.below(len(MODES))],
        steps=tuple(_step(dice) for _ in range(1 + dice.below(4))),
        items=1 + dice.below(8),
        at_once=dice.below(3),
        tolerance_percent=30 * dice.below(3),
    )
    if dice.with_probability(0.3):
        ask = replace(ask, steps=(*ask.steps, GroupStepParams(failures=9)))
    yield Operation(at=at, do="group", key=f"group{count}", ask=ask)
    if dice.with_probability(0.2):
        yield Operation(at=round(at + dice.between(0.05, 2.0), 4), do="cancel_group", key=f"group{count}")


def _dynamic_groups(dice: SeededEntropy, at: Time, count: int, _conditions: Conditions) -> Iterator[Operation]:
    """Groups that grow by what their members submit."""
    modes: tuple[Mode, ...] = ("saga", "parallel", "sequential")
    steps = [replace(_step(dice, undo_fails=_compensation_failures(dice)), children=dice.below(3)) for _ in range(3)]
    ask = GroupParams(mode=modes[dice.below(len(modes))], steps=tuple(steps), at_once=dice.below(4))
    yield Operation(at=at, do="group", key=f"family{count}", ask=ask)
    if dice.with_probability(0.4):
        yield Operation(at=round(at + dice.between(0.05, 1.5), 4), do="cancel_group", key=f"family{count}")


def _pools(dice: SeededEntropy, at: Time, count: int, _conditions: Conditions) -> Iterator[Operation]:
    """Bags that are filled while workers take from them."""
    key = f"pool{count}"
    workers = tuple(GroupStepParams(run_s=round(dice.between(0.02, 0.3), 3)) for _ in range(1 + dice.below(3)))
    ask = GroupParams(mode="worker_pool", steps=workers, items=dice.below(5), open=True)
    yield Operation(at=at, do="group", key=key, ask=ask)
    for _ in range(dice.below(5)):
        yield Operation(at=round(at + dice.between(0.1, 2.0), 4), do="fill_bag", key=key)
    if dice.with_probability(0.7):
        yield Operation(at=round(at + dice.between(0.5, 2.5), 4), do="close_group", key=key)


GROUP_ACTIONS = ("retry_group", "resume_saga", "resolve_saga", "resume_saga", "cancel_group")


def _group_actions(dice: SeededEntropy, at: Time, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    """Somebody who looks after groups, and is not always right."""
    verb = GROUP_ACTIONS[dice.below(len(GROUP_ACTIONS))]
    if verb == "retry_group":
        for n in range(int(2 * at)):
            yield Operation(at=at, do=verb, key=f"group{n}")
        return
    yield Operation(at=at, do=verb, key=f"saga{dice.below(1 + int(2 * at))}")


def _kv(dice: SeededEntropy, at: Time, count: int, _conditions: Conditions) -> Iterator[Operation]:
    key = f"v{dice.below(4)}"
    if dice.with_probability(0.35):
        yield Operation(at=at, do="recall", key=key)
        return
    value = None if dice.with_probability(0.2) else count + 1
    yield Operation(at=at, do="keep", key=key, ask=KvParams(value=value, compare=dice.with_probability(0.6)))


def _purges(dice: SeededEntropy, at: Time, count: int, _conditions: Conditions) -> Iterator[Operation]:
    key = f"gone{count}"
    failures = 9 if dice.with_probability(0.3) else 0
    yield Operation(at=at, do="submit", key=key, flow=TaskFlow(failures=failures))
    after_s = dice.between(0.3, 4.0)
    if failures:
        yield Operation(at=round(at + after_s / 2, 4), do="retry", key=key)
    yield Operation(at=round(at + after_s, 4), do="forget", key=key)
    yield Operation(at=round(at + after_s + READ_AFTER_PURGE_S, 4), do="look", key=key)


RULES: tuple[OnConflict, ...] = ("keep_majority", "keep_first", "compensate", "keep_latest", "merge")

ON_PARTITION: tuple[OnPartition, ...] = ("stop", "finish", "continue")


def _outbox(dice: SeededEntropy, at: Time, count: int, conditions: Conditions) -> Iterator[Operation]:
    """Work for the peer beside somebody; often the same is entered at several sites. Some of it takes so long that its
    peer may be cut off meanwhile."""
    failures = dice.below(3) if dice.with_probability(0.2) else 0
    is_long = dice.with_probability(0.2)
    ask = OutboxParams(
        run_s=round(dice.between(2.0, 6.0) if is_long else dice.between(0.05, 1.0), 3),
        failures=failures,
        run=dice.with_probability(0.8),
        rule=RULES[count % len(RULES)],
        on_partition=ON_PARTITION[dice.below(len(ON_PARTITION))],
    )
    sites = peer_names(conditions.peers)
    for _ in range(1 + dice.below(3) if dice.with_probability(0.5) else 1):
        via = sites[dice.below(len(sites))]
        yield Operation(at=at, do="put", via=via, key=f"letter{count}", ask=ask)


def _rollouts(dice: SeededEntropy, at: Time, count: int, _conditions: Conditions) -> Iterator[Operation]:
    if count and dice.with_probability(0.4):
        yield Operation(at=at, do="promote" if dice.with_probability(0.4) else "roll_back", key=HANDLER)
        return
    ask = RolloutParams(percent=(5, 30, 50, 100)[dice.below(4)], failures=3 if dice.with_probability(0.5) else 0)
    yield Operation(at=at, do="roll_out", key=HANDLER, ask=ask)


GENERATORS: dict[str, OperationGenerator] = {
    "letters": _outbox,
    "schedules": _schedules,
    "tenants": _tenants,
    "pauses": _pauses,
    "priorities": _priorities,
    "sagas": _sagas,
    "groups": _groups,
    "pools": _pools,
    "families": _dynamic_groups,
    "persons": _group_actions,
    "values": _kv,
    "forgetting": _purges,
    "rollouts": _rollouts,
    **COORDINATION_GENERATORS,
}
"""By kind."""
