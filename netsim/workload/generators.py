"""Generate random task options, handler behavior, and control and coordination operations from a seed.

Invariant: each kind of workload has its own random number generator, so enabling one does not change the output of the
others.
"""

from collections.abc import Callable, Iterator
from typing import Literal

from msgspec.structs import replace

from quorate.netsim.scenario.operations import (
    BackupParams,
    BarrierParams,
    CounterParams,
    DeployParams,
    HandlerScript,
    Intervention,
    InterventionParams,
    KvParams,
    LockParams,
    NamespaceParams,
    OutboxParams,
    PriorityParams,
    RolloutParams,
    ScheduleParams,
    TaskOptionsSpec,
    UniqueParams,
    VoteParams,
    WorkflowAction,
    WorkflowParams,
    WorkflowRetry,
    WorkflowStop,
)
from quorate.netsim.scenario.scenario import Conditions, Flow, Operation, Scenario, TaskFlow, peer_names, worker_names
from quorate.netsim.scenario.streams import GENERATOR_STREAMS
from quorate.netsim.workload.dags import NAMESPACES
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.workers import HANDLER
from quorate.scheduling.model.options import DeadlineAction, OnConflict, OnPartition
from quorate.scheduling.model.retries import RetryFrom
from quorate.scheduling.model.schedules import CatchUp, Overlap
from quorate.scheduling.policy.votes import Choice, VoteRule

OperationGenerator = Callable[[SeededEntropy, float, int, Conditions], Iterator[Operation]]
"""A function that yields random client operations for a scenario.

It takes a random number generator, the start time, the number of times it was called before, and the scenario's
`Conditions`.
"""

CLOCK_RATES = (0.98, 1.02)
"""Range of client clock speeds.

Even combined with peer clock drift, it stays within the drift that leases tolerate.
"""
TTLS_S = (1.0, 3.0)
FREEZE_S = (0.2, 6.0)
"""Range of client freeze durations. Most freezes outlast the session TTL."""


def _locks(rng: SeededEntropy, at: float, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    params = LockParams(
        clock_rate=rng.rounded(*CLOCK_RATES, 4),
        ttl_s=rng.rounded(*TTLS_S, 1),
        freeze_s=rng.rounded(*FREEZE_S, 2) if rng.with_probability(0.25) else 0.0,
        crashes=rng.with_probability(0.12),
        priority=5 * rng.below(2) if rng.with_probability(0.4) else 0,
        wait_s=rng.rounded(0.0, 1.0, 2) if rng.with_probability(0.15) else 600.0,
        for_s=rng.rounded(0.02, 0.3, 3),
        times=1 + rng.below(3),
    )
    kind = rng.below(12)
    name = f"l{rng.below(3)}"
    if kind < 6:
        also = tuple(f"l{n}" for n in range(3) if n > int(name[1:]) and rng.with_probability(0.3))
        shared = not also and rng.with_probability(0.3)
        delay_s = 0.5 if rng.with_probability(0.2) else 0.0
        params = replace(params, also=also, shared=shared, delay_s=delay_s)
    elif kind < 8:
        params = replace(params, kind="semaphore", permits=1 + rng.below(3))
        name = "places"
    elif kind < 10:
        params = replace(params, kind="election", for_s=3 * params.for_s)
        name = "office"
    elif kind == 10:
        max_hold_s = rng.rounded(0.2, 1.0, 2)
        name = "round"
        params = replace(params, kind="ring", max_hold_s=max_hold_s, for_s=3 * params.for_s, priority=rng.below(3))
    else:
        params = replace(params, kind="membership", for_s=5 * params.for_s)
        name = "crew"
    if round(params.for_s * 1000) % 8 == 0:  # Some of these holders are too slow to confirm the revocation.
        params = replace(params, is_revoked=True, for_s=4 * params.ttl_s if params.times == 1 else params.for_s)
    yield Operation(at=at, do="acquire", key=name, params=params)


def _barriers(rng: SeededEntropy, at: float, count: int, _conditions: Conditions) -> Iterator[Operation]:
    parties = 2 + rng.below(3)
    rounds = 1 + rng.below(3)
    timeout_s = rng.rounded(1.0, 8.0, 1)
    breaks = rng.with_probability(0.5)
    missing = rng.with_probability(0.15)
    late_s = rng.between(0.0, 4.0) if rng.with_probability(0.4) else 0.0
    for n in range(parties - missing):
        params = BarrierParams(
            party=f"p{n}",
            parties=parties,
            rounds=rounds,
            timeout_s=timeout_s,
            on_death="break" if breaks else "shrink",
            clock_rate=rng.rounded(*CLOCK_RATES, 4),
            ttl_s=rng.rounded(*TTLS_S, 1),
            freeze_s=rng.rounded(*FREEZE_S, 2) if rng.with_probability(0.1) else 0.0,
            crashes=rng.with_probability(0.1),
        )
        delay_s = rng.random() * 0.6 + (0.0 if n else late_s)
        yield Operation(at=at + delay_s, do="arrive", key=f"barrier{count}", params=params)


def _counters(rng: SeededEntropy, at: float, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    yield Operation(at=at, do="increment", key=f"c{rng.below(2)}", params=CounterParams(rng.with_probability(0.4)))


def _double_barriers(rng: SeededEntropy, at: float, count: int, _conditions: Conditions) -> Iterator[Operation]:
    parties = 2 + rng.below(3)
    breaks = rng.with_probability(0.5)
    for n in range(parties):
        params = BarrierParams(
            party=f"p{n}",
            parties=parties,
            rounds=1 + count % 2,
            timeout_s=6.0,
            on_death="break" if breaks else "shrink",
            inside_s=rng.rounded(0.01, 1.5, 2),
            clock_rate=rng.rounded(*CLOCK_RATES, 4),
            crashes=rng.with_probability(0.05),
            freeze_s=rng.rounded(*FREEZE_S, 2) if rng.with_probability(0.1) else 0.0,
        )
        yield Operation(at=at + rng.random() * 0.6, do="arrive", key=f"doors{count}", params=params)


VOTE_RULES: tuple[VoteRule, ...] = ("majority", "weighted", "unanimous")
VOTES: tuple[Choice, ...] = ("yes", "yes", "no", "yes", "abstain")


def _votes(rng: SeededEntropy, at: float, count: int, _conditions: Conditions) -> Iterator[Operation]:
    params = VoteParams(
        voters=2 + rng.below(4),
        rule=rng.choice(VOTE_RULES),
        veto=rng.with_probability(0.3),
        timeout_s=rng.rounded(0.5, 4.0, 1),
    )
    for n in range(params.voters):
        ballot = replace(params, voter=n, choice=rng.choice(VOTES), crashes=rng.with_probability(0.1))
        yield Operation(at=at + rng.random(), do="vote", key=f"vote{count}", params=ballot)


def _rings(rng: SeededEntropy, at: float, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    params = LockParams(
        kind="ring",
        priority=rng.below(4),
        max_hold_s=rng.rounded(0.3, 1.0, 2),
        for_s=rng.rounded(0.2, 0.6, 2),
        crashes=rng.with_probability(0.1),
        times=1 + rng.below(3),
    )
    yield Operation(at=at, do="acquire", key="round", params=params)


THROTTLES = {"two-at-once": (2, 0), "three-a-second": (0, 3), "both": (3, 6)}
"""The concurrency limit and the starts per second of each throttle."""
QUEUES = ("default", "urgent")
DEADLINE_S = (0.05, 3.0)
EXPIRES_S = (0.005, 0.6)
TOTAL_S = (0.2, 3.0)
PAUSED = ("cluster ", "namespace tenant-1", "queue default/urgent", "handler sim.work", "peer a")
OVERLAPS: tuple[Overlap, ...] = ("allow", "skip", "queue", "replace")
SCHEDULED_RUNS: tuple[Literal["task", "workflow", "saga"], ...] = ("task", "workflow", "saga")
CATCH_UPS: tuple[CatchUp, ...] = ("all", "last", "none")
AT_DEADLINE: tuple[DeadlineAction, ...] = ("cancel", "cancel", "escalate", "nothing")
ACTIONS: tuple[tuple[float, WorkflowAction], ...] = (
    (3, "step"), (1, "stage"), (2, "child"), (1.5, "spawn"), (1, "parallel"), (1, "nested"), (1.5, "sleep"),
    (2.5, "signal"), (1.5, "race"), (4, "restart"),
)  # fmt: skip
ENDLESS_ACTIONS: tuple[WorkflowAction, ...] = ("hang", "hang", "long_sleep")
STOPS: tuple[tuple[float, WorkflowStop], ...] = (
    (3, ""), (4, "cancel"), (1, "force"), (0.7, "deadline"), (0.7, "total_timeout"), (2.5, "retry"),
    (1.5, "revive"),
)  # fmt: skip
CHOICES: tuple[tuple[float, RetryFrom | None], ...] = ((3, None), (1, "failure"), (1, "start"))
RETRY_REQUESTS: tuple[tuple[float, Literal["single", "bulk", "call"]], ...] = ((2, "single"), (1, "bulk"), (1, "call"))
INTERVENTIONS: tuple[tuple[float, Intervention], ...] = (
    (1.5, "cancel"), (0.5, "force"), (3, "retry"), (1, "release"), (1, "prioritize"), (1, "signal"), (1.5, "purge"),
)  # fmt: skip
MAX_PAUSE_S = 1.5
"""The maximum duration of a generated pause."""
MOVING_NAMESPACES = 4
READ_AFTER_PURGE_S = 0.5
"""Delay between purging a task and reading it."""


def add_task_options(scenario: Scenario, operations: list[Operation], share: float) -> list[Operation]:
    """Return the operations after giving a fraction `share` of their tasks random options and handler behavior."""
    rng = SeededEntropy(f"{scenario.seed} wants")
    flows: dict[str, Flow] = {}  # Submissions with the same idempotency key must stay identical.
    for operation in operations:
        if operation.flow is not None and operation.key not in flows:
            flows[operation.key] = _with_options(rng, operation.flow, share, scenario.conditions)
    return [replace(each, flow=flows[each.key]) if each.flow else each for each in operations]


def _with_options(rng: SeededEntropy, flow: Flow, share: float, conditions: Conditions) -> Flow:
    if not isinstance(flow, TaskFlow):
        return replace(flow, parts=tuple(_with_options(rng, part, share, conditions) for part in flow.parts))
    if not rng.with_probability(share):
        return flow
    options = _random_options(rng, conditions) if rng.with_probability(0.7) else None
    script = _random_script(rng) if options is None or rng.with_probability(0.3) else None
    return replace(flow, options=options, script=script)


def _random_options(rng: SeededEntropy, conditions: Conditions) -> TaskOptionsSpec:
    options = TaskOptionsSpec(queue=rng.choice(QUEUES))
    if rng.with_probability(0.4):
        throttle = rng.choice(sorted(THROTTLES))
        concurrency, per_second = THROTTLES[throttle]
        options = replace(options, throttle=throttle, concurrency=concurrency, per_second=per_second)
    if conditions.resources and rng.with_probability(0.4):
        options = replace(options, requires={"gpu": 500 * (1 + rng.below(2))})
    if conditions.regions and rng.with_probability(0.3):
        options = replace(options, regions=(rng.choice(sorted(conditions.regions)),))
    if rng.with_probability(0.3):
        at_deadline = rng.choice(AT_DEADLINE)
        options = replace(options, deadline_s=rng.rounded(*DEADLINE_S, 3), at_deadline=at_deadline)
    if rng.with_probability(0.2):
        options = replace(options, total_timeout_s=rng.rounded(*TOTAL_S, 3))
    if rng.with_probability(0.3):
        options = replace(options, failure_handler=True, failure_handler_failures=rng.below(4))
    expiry_rng = SeededEntropy(f"{options} expiry")
    if expiry_rng.with_probability(0.3):
        seconds = round(expiry_rng.between(*EXPIRES_S), 3)
        is_relative = expiry_rng.with_probability(0.6)
        options = replace(options, expires_s=seconds) if is_relative else replace(options, expires_at_s=seconds)
    return options


def _random_script(rng: SeededEntropy) -> HandlerScript:
    script = HandlerScript(
        checkpoints=rng.below(4),
        snoozes=rng.below(3) if rng.with_probability(0.4) else 0,
        staged_tasks=rng.below(3),
        stage_invalid=rng.with_probability(0.15),
        loses_worker=rng.with_probability(0.15),
    )
    return replace(script, generations=2) if script.staged_tasks == 1 and not script.checkpoints else script


# --- Control operations


def generate_controls(scenario: Scenario, rates: dict[str, float], ids: tuple[str, ...]) -> Iterator[Operation]:
    """Generate the operations of additional workloads, such as schedules, pauses and locks.

    `rates` maps each workload's name in `GENERATORS` to how often it starts per virtual second.
    """
    for label, kind in sorted((GENERATOR_STREAMS.get(name, name), name) for name in rates):
        rng = SeededEntropy(f"{scenario.seed} {label}")
        until = scenario.load_seconds
        for count, at in enumerate(rng.arrivals(0.5, until, 1.0 / rates[kind])):
            for operation in list(GENERATORS[kind](rng, at, count, scenario.conditions)):
                yield replace(operation, via=rng.choice(ids), at=min(round(operation.at, 4), until))


def _schedules(rng: SeededEntropy, at: float, count: int, _conditions: Conditions) -> Iterator[Operation]:
    key = f"s{1 + rng.below(3)}"
    if count < 2 or rng.with_probability(0.3):
        params = ScheduleParams(
            every_s=1 + rng.below(2),
            overlap=rng.choice(OVERLAPS),
            catch_up=rng.choice(CATCH_UPS),
            run_s=rng.rounded(0.01, 1.2, 3),
            failures=rng.below(3),
        )
        yield Operation(at=at, do="set_schedule", key=key, params=params)
        return
    verb = rng.choice(("trigger", "pause_schedule", "delete_schedule", "trigger"))
    yield Operation(at=at, do=verb, key=key)
    if verb == "pause_schedule":
        yield Operation(at=at + rng.random() * MAX_PAUSE_S, do="resume_schedule", key=key)


def _replaced_runs(rng: SeededEntropy, at: float, count: int, conditions: Conditions) -> Iterator[Operation]:
    """Generate a schedule whose runs are often replaced before they end, by an occurrence or by a trigger."""
    if count and rng.with_probability(0.7):
        yield Operation(at=at, do="trigger", key="replaced")
        return
    runs = rng.choice(SCHEDULED_RUNS) if conditions.workflows else "task"
    run_s = rng.rounded(0.5, 1.5, 3) if runs == "task" else rng.rounded(0.1, 0.4, 3)
    params = ScheduleParams(overlap="replace", runs=runs, run_s=run_s)
    yield Operation(at=at, do="set_schedule", key="replaced", params=params)


def _deploys(rng: SeededEntropy, at: float, count: int, conditions: Conditions) -> Iterator[Operation]:
    """Generate a rolling deploy that adds, changes or removes a declared schedule. Some deploys stop halfway."""
    key = f"declared{rng.below(2)}"
    peers = peer_names(conditions.peers)
    version = 0 if count > 1 and rng.with_probability(0.2) else count + 1
    for n, peer in enumerate(peers[: 1 + rng.below(len(peers))] if rng.with_probability(0.5) else peers):
        yield Operation(at=at + 0.4 * n, do="deploy", key=key, params=DeployParams(peer=peer, version=version))
    if rng.with_probability(0.3):
        yield Operation(at=at + 0.2, do="pause_schedule", key=key)
        yield Operation(at=at + rng.between(0.5, 4.0), do="resume_schedule", key=key)


def _unique_keys(rng: SeededEntropy, at: float, count: int, _conditions: Conditions) -> Iterator[Operation]:
    params = UniqueParams(
        unique_key=f"u{rng.below(2)}",
        delay_s=rng.rounded(0.05, 1.0, 3) if rng.with_probability(0.4) else 0.0,
        run_s=rng.rounded(0.01, 0.5, 3),
        fails=rng.with_probability(0.3),
        repeat_after_s=rng.rounded(0.1, 3.0, 3),
    )
    yield Operation(at=at, do="submit_unique", key=f"unique{count}", params=params)


def _debounce(rng: SeededEntropy, at: float, count: int, _conditions: Conditions) -> Iterator[Operation]:
    for n in range(1 + rng.below(8)):
        # The run time is the argument by which the checker recognizes a submission.
        params = UniqueParams("d", debounce_s=0.4, debounce_max_s=1.0, run_s=rng.between(0.01, 0.6))
        yield Operation(at=at + n * 0.2, do="submit_unique", key=f"debounce{count}.{n}", params=params)


def _workflows(rng: SeededEntropy, at: float, count: int, _conditions: Conditions) -> Iterator[Operation]:
    params = generate_workflow(rng, longest_s=0.3)
    if count % 2:
        params = replace(params, actions=("send", *params.actions))
    params = replace(params, loses_worker=count % 5 == 4, priority=5 * (count % 7 == 6), repeats_keys=count % 4 == 2)
    yield Operation(at=at, do="run_workflow", key=f"workflow{count}", params=params)


def _updates(rng: SeededEntropy, at: float, count: int, _conditions: Conditions) -> Iterator[Operation]:
    choices: tuple[WorkflowAction, ...] = ("serve", "serve", "handle", "step", "sleep", "restart", "fail")
    stops: tuple[WorkflowStop, ...] = ("", "cancel", "force", "total_timeout", "retry")
    params = WorkflowParams(
        actions=tuple([rng.choice(choices) for _ in range(2 + rng.below(4))]),
        is_async=rng.with_probability(0.5),
        run_s=rng.rounded(0.02, 0.2, 3),
        signals=2 + rng.below(5) + 30 * (count % 8 == 7),
        stop=rng.choice(stops),
        stop_s=rng.rounded(0.05, 0.5, 3),
        repeats_keys=count % 2 == 0,
    )
    yield Operation(at=at, do="send_updates", key=f"cart{count}", params=params)


def generate_workflow(rng: SeededEntropy, longest_s: float) -> WorkflowParams:
    """Generate a script, and what its client does to it. `longest_s` limits the usual duration of an action."""
    actions = [rng.weighted_choice(ACTIONS) for _ in range(1 + rng.below(5))]
    stop = rng.weighted_choice(STOPS)
    if stop == "retry":
        actions.insert(rng.below(len(actions) + 1), "fail")
    elif rng.with_probability(0.6 if stop else 0.3):
        actions.append(rng.choice(ENDLESS_ACTIONS) if stop else "fail")
    is_slow = rng.with_probability(0.04)  # Its steps exceed the timeout of an attempt.
    run_s = 1.0 if is_slow else rng.rounded(0.002, longest_s, 3)
    is_aimed = stop in ("cancel", "force") and rng.with_probability(0.8)
    stop_s = rng.rounded(0.0, rng.choice((0, 2, 6)) * run_s, 3) if is_aimed else rng.rounded(0.01, 10 * longest_s, 3)
    stop_at = rng.choice((rng.below(len(actions)), len(actions) - 1))
    is_saga = rng.with_probability(0.2 if stop == "revive" else 0.6)
    # Nothing would end an endless action after the retry of a workflow that was to be cancelled.
    may_be_retried = stop == "total_timeout" or "fail" in actions
    return WorkflowParams(
        actions=tuple(actions),
        is_async=rng.with_probability(0.5),
        is_saga=is_saga,
        needs_operator=is_saga and rng.with_probability(0.2),
        run_s=run_s,
        signals=actions.count("signal") + actions.count("race") + rng.below(3),
        stop=stop,
        stop_s=stop_s,
        stop_at=stop_at if is_aimed else None,
        change_s=rng.rounded(0.01, 3 * longest_s, 3) if rng.with_probability(0.15) else 0.0,
        reports_error="fail" in actions and rng.with_probability(0.3),
        retries=_generate_retries(rng, longest_s) if may_be_retried else (),
    )


def _generate_retries(rng: SeededEntropy, longest_s: float) -> tuple[WorkflowRetry, ...]:
    """Most requests follow a failure at once, so that they meet the cancelled calls that have yet to stop."""
    retries = []
    for number in range(1 + rng.below(3)):
        failures = rng.weighted_choice(((1, 0), (3, 1), (2 * number, 2)))
        is_prompt = failures and rng.with_probability(0.7)
        after_s = 0.0 if is_prompt else rng.rounded(0.0, 6 * longest_s, 3)
        retries.append(
            WorkflowRetry(after_s, failures, rng.weighted_choice(CHOICES), rng.weighted_choice(RETRY_REQUESTS))
        )
    return tuple(retries)


def _tenants(rng: SeededEntropy, at: float, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    params = NamespaceParams(
        weight=1 + rng.below(5),
        live=30 + rng.below(40) if rng.with_probability(0.5) else 0,
        running=1 + rng.below(4) if rng.with_probability(0.5) else 0,
        rate=10 + rng.below(30) if rng.with_probability(0.3) else 0,
    )
    yield Operation(at=at, do="set_namespace", key=rng.choice(NAMESPACES), params=params)


def _pauses(rng: SeededEntropy, at: float, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    key = rng.choice(PAUSED)
    yield Operation(at=at, do="pause", key=key)
    yield Operation(at=at + rng.random() * MAX_PAUSE_S, do="resume", key=key)


def _priorities(rng: SeededEntropy, at: float, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    yield Operation(at=at, do="prioritize", key=f"k{1 + int(at * 10)}", params=PriorityParams(priority=rng.below(100)))


def _interventions(rng: SeededEntropy, at: float, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    action = rng.weighted_choice(INTERVENTIONS)
    choice = rng.weighted_choice(CHOICES) if action == "retry" else None
    yield Operation(at=at, do="intervene", params=InterventionParams(action, choice))


def _kv(rng: SeededEntropy, at: float, count: int, _conditions: Conditions) -> Iterator[Operation]:
    key = f"v{rng.below(4)}"
    if rng.with_probability(0.35):
        yield Operation(at=at, do="kv_get", key=key)
        return
    value = None if rng.with_probability(0.2) else count + 1
    yield Operation(at=at, do="kv_put", key=key, params=KvParams(value=value, compare=rng.with_probability(0.6)))


def _purges(rng: SeededEntropy, at: float, count: int, _conditions: Conditions) -> Iterator[Operation]:
    key = f"gone{count}"
    failures = 9 if rng.with_probability(0.3) else 0
    yield Operation(at=at, do="submit", key=key, flow=TaskFlow(failures=failures))
    after_s = rng.between(0.3, 4.0)
    if failures:
        yield Operation(at=at + after_s / 2, do="retry", key=key)
    yield Operation(at=at + after_s, do="purge", key=key)
    yield Operation(at=at + after_s + READ_AFTER_PURGE_S, do="get", key=key)


def _backups(rng: SeededEntropy, at: float, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    params = BackupParams(stall_s=rng.rounded(0.0, rng.choice((0.1, 4.0)), 3), chunk_s=rng.rounded(0.0, 0.02, 4))
    yield Operation(at=at, do="backup", params=params)


def _ignored_children(rng: SeededEntropy, at: float, count: int, _conditions: Conditions) -> Iterator[Operation]:
    """Generate a workflow that returns some time after its child has failed, which gives that child a new row."""
    params = WorkflowParams(("ignore", "sleep"), is_async=rng.with_probability(0.5), run_s=rng.rounded(0.1, 3.0, 3))
    yield Operation(at=at, do="run_workflow", key=f"ignoring{count}", params=params)


def _repeats(rng: SeededEntropy, at: float, count: int, _conditions: Conditions) -> Iterator[Operation]:
    """Generate a submission that is repeated so late that its key may be only in the history."""
    for delay_s in (0.0, rng.between(2.5, 6.0), rng.between(6.0, 12.0)):
        yield Operation(at=at + delay_s, do="submit", key=f"repeated{count}", flow=TaskFlow())


def _recalls(rng: SeededEntropy, at: float, count: int, _conditions: Conditions) -> Iterator[Operation]:
    """Generate a task whose handler repeats a submission so late that the first one may be only in the history."""
    flow = TaskFlow(script=HandlerScript(recalls=1 + rng.below(6)))
    yield Operation(at=at, do="submit", key=f"recalling{count}", flow=flow)


def _workers(rng: SeededEntropy, at: float, _count: int, conditions: Conditions) -> Iterator[Operation]:
    """Generate the stop or the kill of a worker and, usually, the start of its replacement."""
    name = rng.choice(worker_names(conditions.workers))
    yield Operation(at=at, do=rng.choice(("stop_worker", "kill_worker")), key=name)
    if rng.with_probability(0.85):
        yield Operation(at=at + rng.between(0.001, 1.0), do="start_worker", key=name)


RULES: tuple[OnConflict, ...] = ("keep_majority", "keep_first", "compensate", "keep_latest", "merge")

ON_PARTITION: tuple[OnPartition, ...] = ("stop", "finish", "continue")


def _outbox(rng: SeededEntropy, at: float, count: int, conditions: Conditions) -> Iterator[Operation]:
    """Generate a submission to a peer's local outbox. The same submission is often sent to several peers.

    Some tasks run long enough to span a network partition.
    """
    failures = rng.below(3) if rng.with_probability(0.2) else 0
    is_long = rng.with_probability(0.2)
    params = OutboxParams(
        run_s=round(rng.between(2.0, 6.0) if is_long else rng.between(0.05, 1.0), 3),
        failures=failures,
        run_offline=rng.with_probability(0.8),
        on_conflict=RULES[count % len(RULES)],
        on_partition=rng.choice(ON_PARTITION),
    )
    peers = peer_names(conditions.peers)
    for _ in range(1 + rng.below(3) if rng.with_probability(0.5) else 1):
        via = rng.choice(peers)
        yield Operation(at=at, do="submit_outbox", via=via, key=f"outbox{count}", params=params)


def _rollouts(rng: SeededEntropy, at: float, count: int, _conditions: Conditions) -> Iterator[Operation]:
    if count and rng.with_probability(0.4):
        yield Operation(at=at, do="promote" if rng.with_probability(0.4) else "roll_back", key=HANDLER)
        return
    params = RolloutParams(percent=(5, 30, 50, 100)[rng.below(4)], failures=3 if rng.with_probability(0.5) else 0)
    yield Operation(at=at, do="roll_out", key=HANDLER, params=params)


def _namespace_moves(rng: SeededEntropy, at: float, _count: int, _conditions: Conditions) -> Iterator[Operation]:
    """Generate an attempt to move a namespace to another shard and back, with writes before, during and after it."""
    key = f"moving-{rng.below(MOVING_NAMESPACES)}"
    start = at
    for do in ("empty_namespace", "empty_namespace", "transfer_namespace", "receive_namespace"):
        yield Operation(at=at, do=do, key=key)
        at += rng.between(0.005, 0.25)
    at += rng.between(0.1, 1.0)
    yield Operation(at=at, do="return_namespace", key=key)
    for do in ("write_namespace",) * 3 + ("replay_owners",) * 2:
        yield Operation(at=rng.rounded(start, at + 0.5, 4), do=do, key=key)


GENERATORS: dict[str, OperationGenerator] = {
    "outbox": _outbox,
    "schedules": _schedules,
    "replaced_runs": _replaced_runs,
    "deploys": _deploys,
    "unique_keys": _unique_keys,
    "debounce": _debounce,
    "workflows": _workflows,
    "updates": _updates,
    "tenants": _tenants,
    "pauses": _pauses,
    "priorities": _priorities,
    "interventions": _interventions,
    "kv": _kv,
    "purges": _purges,
    "backups": _backups,
    "ignored_children": _ignored_children,
    "repeats": _repeats,
    "recalls": _recalls,
    "workers": _workers,
    "rollouts": _rollouts,
    "namespace_moves": _namespace_moves,
    "locks": _locks,
    "barriers": _barriers,
    "counters": _counters,
    "double_barriers": _double_barriers,
    "votes": _votes,
    "rings": _rings,
}
"""The functions that generate additional workloads, by the name that enables them in `Load.controls`."""
