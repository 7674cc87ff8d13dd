"""Short simulations that unmodified code must pass. In most, a particular checker is the first to detect a mutant."""

from msgspec.structs import replace

from quorate.netsim.runner.profiles import HETEROGENEOUS_PEERS, PROFILES, SMALL_PAGES
from quorate.netsim.runner.swarm import generate_scenario
from quorate.netsim.scenario.operations import (
    BackupParams,
    DeployParams,
    HandlerScript,
    KvParams,
    LockParams,
    OutboxParams,
    ScheduleParams,
    WorkflowParams,
    WorkflowRetry,
)
from quorate.netsim.scenario.scenario import (
    Conditions,
    Fault,
    Load,
    Operation,
    Scenario,
    TaskFlow,
)
from quorate.scheduling.model.breaker import BreakerRule


def repeat_fault(do: str, on: str, at: tuple[float, ...], for_s: float) -> tuple[Fault, ...]:
    return tuple(Fault(at=start, do=do, on=(on,), for_s=for_s) for start in at)


QUIET = Scenario(name="quiet", seed=3, seconds=5.0, load=Load(rate=25.0))
SLOW_WORKERS = replace(QUIET, name="workers start slowly", conditions=Conditions(slow_workers=True))
WORKFLOWS = Scenario(
    name="workflows run while the leader dies",
    seconds=6.0,
    load=Load(rate=3.0, controls={"workflows": 6.0}),
    conditions=Conditions(workflows=True),
    faults=repeat_fault("kill", "leader", (3.0,), 1.0),
)


def one_workflow(name: str, params: WorkflowParams) -> Scenario:
    operations = (Operation(at=2.0, do="run_workflow", key="workflow", params=params),)
    return replace(WORKFLOWS, name=name, load=Load(rate=3.0), faults=(), operations=operations)


SLOW_STEPS = one_workflow("steps outlast their timeout", WorkflowParams(actions=("step",) * 3, run_s=1.0))
LATE_WRITES = replace(
    one_workflow("journal writes arrive late", WorkflowParams(actions=("step", "sleep") * 15, run_s=0.01)),
    conditions=Conditions(workflows=True, unknown_write_share=0.5),
)
LATE_WRITES_OF_ONE_ATTEMPT = replace(
    one_workflow("journal writes overtake each other", WorkflowParams(actions=("step",) * 8, run_s=0.001)),
    conditions=Conditions(workflows=True, unknown_write_share=0.3),
)
UNCACHED = replace(
    WORKFLOWS, name="uncached workflows run", conditions=Conditions(workflows=True, workflow_cache=False)
)
LOST_RESPONSE = one_workflow(
    "a saga is retried after its last step, which has no compensation, has taken effect and failed",
    WorkflowParams(actions=("step", "lose_response"), is_saga=True, retries=(WorkflowRetry(),)),
)
LOST_RESPONSE_WITH_RESULT = one_workflow(
    "a saga is retried after its last step, which receives the result of an undone step, has taken effect and failed",
    WorkflowParams(
        actions=("step", "step", "lose_response"), is_saga=True, retries=(WorkflowRetry(), WorkflowRetry(1.0))
    ),
)
FAILED_CHILD_SAGA = one_workflow(
    "a child saga fails after fewer calls than its parent has made",
    # At an even index, the child workflow is a saga too. The error of `fail` would not carry attributes to the parent.
    WorkflowParams(actions=("step", "sleep", "nested_raise"), is_saga=True, retries=(WorkflowRetry(),)),
)
RETRIED_IN_BULK = one_workflow(
    "a bulk action and a request for a failed call race to retry a workflow",
    WorkflowParams(
        actions=("step", "sleep", "step", "fail", "fail"),
        retries=(WorkflowRetry(request="call"), WorkflowRetry(0.2, request="bulk")),
    ),
)
CANCELLED_SAGA = one_workflow(
    "a saga is cancelled while its children run",
    WorkflowParams(actions=("step", "spawn", "spawn", "hang"), is_saga=True, run_s=0.5, stop="cancel", stop_s=1.0),
)
SIGNALLED_CHILDREN = Scenario(
    name="a workflow signals its children",
    seconds=4.0,
    conditions=Conditions(workflows=True, workflows_only=True, unknown_write_share=0.4),
    operations=(Operation(at=2.0, do="run_workflow", key="sender", params=WorkflowParams(actions=("send",) * 10)),),
)
RESTARTED = one_workflow(
    "a workflow restarts with unread signals",
    WorkflowParams(actions=("signal", "sleep", "restart", "race"), run_s=2.0, signals=3),
)
UPDATED = replace(
    WORKFLOWS,
    name="each run answers one update",
    load=Load(rate=3.0),
    operations=(
        Operation(
            at=2.0,
            do="send_updates",
            key="cart",
            params=WorkflowParams(actions=("sleep", "sleep", "serve"), run_s=0.2, signals=5),
        ),
    ),
)
REPEATED_KEYS = replace(
    WORKFLOWS,
    name="keys are repeated late, also through a peer that has missed them",
    seconds=22.0,
    load=Load(rate=0.5),
    faults=(Fault(at=1.5, do="partition", on=("follower",), for_s=19.5),),
    operations=(
        Operation(
            at=2.0,
            do="run_workflow",
            key="invoice",
            params=WorkflowParams(actions=("signal", "signal"), signals=2, repeats_keys=True),
        ),
        Operation(
            at=2.0,
            do="send_updates",
            key="cart",
            params=WorkflowParams(actions=("sleep", "serve", "serve"), run_s=0.2, signals=3, repeats_keys=True),
        ),
    ),
)


def one_entity(name: str, params: WorkflowParams) -> Scenario:
    return replace(UPDATED, name=name, faults=(), operations=(replace(UPDATED.operations[0], params=params),))


CANCELLED_WITH_BACKLOG = one_entity(
    "a workflow is cancelled while it restarts after each signal of a backlog",
    WorkflowParams(
        actions=(*("sleep",) * 10, *("serve", "restart") * 30),
        run_s=0.01,
        signals=30,
        stop="cancel",
        stop_s=0.0,
        stop_at=12,
    ),
)
FORCED_DURING_UPDATE = one_entity(
    "a workflow is cancelled with force during the step of an update",
    WorkflowParams(actions=("handle",), run_s=0.3, signals=1, stop="force", stop_s=0.45, stop_at=0),
)
MANY_REPLIES = one_entity(
    "a workflow has more replies than fit into one write",
    WorkflowParams(actions=("child",) * 150 + ("serve",) * 170, run_s=0.002, signals=170),
)
DEPLOYED = one_workflow("a deploy overtakes a child", WorkflowParams(actions=("child", "step"), change_s=0.5))
CHANGED = replace(
    one_workflow("a deploy overtakes a sleep", WorkflowParams(actions=("step", "sleep"), run_s=0.3, change_s=0.1)),
    conditions=UNCACHED.conditions,
)
SLEEPS = replace(
    one_workflow("a workflow sleeps between steps", WorkflowParams(actions=("step", "sleep", "step"))),
    conditions=UNCACHED.conditions,
)
FAULTY_RELEASE = replace(QUIET, faults=(Fault(at=2.0, do="faulty_release", on=("b", "c"), for_s=2.5),))
LEADER_DIES = Scenario(
    name="the leader dies",
    seed=5,
    seconds=6.0,
    load=Load(rate=20.0),
    faults=repeat_fault("kill", "leader", (2.0,), 2.0),
)
IMAGES = Scenario(
    name="a disk is cloned, and two are reverted",
    seconds=9.0,
    load=Load(rate=10.0),
    faults=(
        Fault(at=2.0, do="clone", on=("follower",), for_s=1.0),
        Fault(at=3.5, do="revert", on=("follower",), for_s=1.0),
        Fault(at=6.0, do="revert", on=("leader",), for_s=1.5, amount="stopped"),
    ),
)
LARGE_VALUES = Scenario(
    name="tasks with large values are purged, and a disk is replaced",
    seconds=7.0,
    load=Load(rate=15.0, controls={"purges": 4.0}),
    conditions=Conditions(large_share=0.8),
    faults=repeat_fault("wipe", "follower", (5.0,), 0.1),
)
CLOCK_AHEAD = Scenario(
    name="the leader's clock jumps ahead",
    seconds=9.0,
    faults=(Fault(at=2.0, do="clock_jump", on=("leader",), amount=600.0),),
)
YEAR_AHEAD = Scenario(
    name="all clocks jump a year ahead",
    seconds=6.0,
    faults=(Fault(at=3.0, do="clock_jump_all", for_s=2.0, amount=31_536_000.0),),
)
CLOCKS_CORRECTED = Scenario(
    name="all clocks are corrected after the cluster has followed their jump",
    seconds=12.0,
    faults=(Fault(at=2.0, do="clock_jump_all", for_s=9.0, amount=3_600.0),),
)
SITE_OFF = Scenario(name="all peers are off", seconds=68.0, faults=(Fault(at=4.0, do="power_all", for_s=60.0),))
HUNG_LEADER = Scenario(
    name="the leader's disk hangs",
    seconds=8.0,
    load=Load(rate=10.0),
    faults=repeat_fault("disk_hang", "leader", (2.0,), 5.0),
)
RESTART_AFTER_PAUSE = Scenario(
    name="a peer restarts alone, before it has stored the commit of a pause",
    seconds=9.0,
    faults=(Fault(at=3.02, do="restart_alone", on=("a",), for_s=5.0),),
    operations=(
        Operation(at=1.5, do="submit", via="a", key="k"),
        Operation(at=3.0, do="pause", via="a", key="cluster"),
        Operation(at=4.0, do="submit_outbox", via="a", key="offline", params=OutboxParams(run_offline=True)),
        Operation(at=8.9, do="resume", via="a", key="cluster"),
    ),
)
ALL_DIE = Scenario(
    name="all peers crash at once",
    seed=5,
    seconds=6.0,
    load=Load(rate=20.0),
    faults=repeat_fault("kill", "all", (3.0,), 0.5),
)
LEADER_PARTITIONED = Scenario(
    name="the leader is partitioned",
    seed=1,
    seconds=9.0,
    load=Load(rate=25.0),
    faults=repeat_fault("partition", "leader", (2.0, 5.0), 2.0),
)
FROZEN = Scenario(
    name="peers freeze while they work",
    seed=2,
    seconds=20.0,
    load=Load(rate=15.0),
    conditions=Conditions(run_s=(0.5, 3.0)),
    faults=(*repeat_fault("freeze", "follower", (2.0,), 7.0), *repeat_fault("freeze", "leader", (11.0,), 7.0)),
)
SHORT_DEADLINES = Scenario(
    name="the leader freezes for longer than clients wait",
    seed=4,
    seconds=6.0,
    load=Load(rate=40.0),
    conditions=Conditions(deadline_s=0.3),
    faults=repeat_fault("freeze", "leader", (1.5, 2.3, 3.1, 3.9, 4.7), 0.5),
)
LAGGING_FOLLOWER = Scenario(
    name="a follower needs a snapshot to catch up",
    seed=7,
    seconds=10.0,
    load=Load(rate=30.0),
    conditions=Conditions(run_s=(0.5, 2.0), snapshot_entries=30, keep_entries=3),
    faults=repeat_fault("partition", "follower", (2.0, 6.0), 2.5),
)
SUBSCRIBERS = Scenario(
    name="many event subscribers",
    seed=7,
    seconds=6.0,
    load=Load(rate=30.0),
    operations=tuple(Operation(at=1.0 + n / 10, do="subscribe", via="abc"[n % 3]) for n in range(6)),
    faults=repeat_fault("partition", "follower", (3.0,), 1.0),
)
TASK_OPTIONS = Scenario(
    name="task options on heterogeneous peers",
    seed=5,
    seconds=6.0,
    conditions=replace(
        HETEROGENEOUS_PEERS, breaker=BreakerRule(failures=3, percent=30, window_ms=1_500, open_ms=400, probes=2)
    ),
    load=Load(
        rate=35.0,
        option_share=0.8,
        controls={"pauses": 0.6, "tenants": 1.0, "priorities": 0.5, "kv": 8.0, "purges": 0.7},
    ),
    faults=repeat_fault("kill", "follower", (3.0,), 1.0),
)
DEPLOYING = Scenario(
    name="one peer runs older code",
    seed=5,
    seconds=5.0,
    conditions=Conditions(outdated=("a",)),
    load=Load(rate=25.0, reads=0.1),
    faults=repeat_fault("kill", "a", (1.5,), 0.2),
)
ROLLED_OUT = Scenario(
    name="rollouts and rollbacks",
    seed=5,
    seconds=5.0,
    conditions=Conditions(versions={"b": ("1", "2"), "c": ("2",)}),
    load=Load(rate=25.0, reads=0.1, controls={"rollouts": 1.5}),
)
THROTTLED = Scenario(
    name="tasks that share throttles",
    seed=3,
    seconds=5.0,
    conditions=Conditions(run_s=(0.3, 0.8)),
    load=Load(rate=40.0, reads=0.1, option_share=1.0),
)
FLOODED = Scenario(
    name="one namespace is flooded and others are not",
    seed=3,
    seconds=4.0,
    conditions=Conditions(run_s=(0.3, 0.6)),
    load=Load(rate=40.0),
    faults=(Fault(at=1.5, do="overload", amount=300.0),),
)
CALENDAR = Scenario(
    name="schedules during a full outage",
    seed=3,
    seconds=9.0,
    load=Load(rate=5.0, controls={"schedules": 2.0}),
    faults=repeat_fault("kill", "all", (3.0,), 3.5),
)
REPLACED_SAGA = Scenario(
    name="a schedule replaces a saga",
    seconds=5.0,
    load=Load(rate=1.0),
    operations=(
        Operation(
            at=1.0, do="set_schedule", key="report", params=ScheduleParams(overlap="replace", runs="saga", run_s=0.4)
        ),
    ),
    conditions=Conditions(workflows=True),
)
DEPLOYS = Scenario(
    name="unique keys, and a peer that restarts with old code during a deploy",
    seconds=10.0,
    load=Load(rate=1.0, controls={"unique_keys": 5.0}),
    operations=tuple(
        Operation(at=at, do="deploy", key="report", params=DeployParams(peer=peer, version=version))
        for at, peer, version in ((1.0, "a", 1), (1.0, "b", 1), (3.0, "a", 4))
    ),
    faults=repeat_fault("kill", "b", (4.0,), 0.5),
)
DEBOUNCED = Scenario(
    name="bursts of debounced submissions", seconds=6.0, load=Load(rate=1.0, controls={"debounce": 1.5})
)
LOCKED = Scenario(
    name="locks, barriers and counters during a leader crash",
    seed=8,
    seconds=6.0,
    conditions=Conditions(delay_s=(0.001, 0.05)),
    load=Load(rate=4.0, controls={"locks": 4.0, "barriers": 1.0, "counters": 3.0}),
    faults=repeat_fault("kill", "leader", (3.0,), 1.0),
)
# Every client has given up its session by the end of this outage, so an early expiry cannot violate mutual exclusion.
LOCKED_OUTAGE = replace(
    LOCKED,
    name="locks during an outage that outlasts every session",
    seed=4,
    seconds=9.0,
    faults=repeat_fault("kill", "all", (3.0,), 4.0),
)
ONE_LOCK = Scenario(
    name="holders of one lock freeze before they write",
    seed=1,
    seconds=8.0,
    operations=(
        Operation(at=1.0, do="submit", key="k1", flow=TaskFlow()),
        *[
            Operation(at=1.5 + n / 4, do="acquire", key="ledger", params=LockParams(ttl_s=1.0, freeze_s=2.5 * (n % 2)))
            for n in range(8)
        ],
    ),
)
ONE_ELECTION = replace(
    ONE_LOCK,
    name="elected clients freeze",
    operations=tuple(
        replace(start, params=replace(start.params, kind="election")) if isinstance(start.params, LockParams) else start
        for start in ONE_LOCK.operations
    ),
)
ISLANDS = Scenario(
    name="two of five peers are partitioned and one of them crashes",
    seed=4,
    seconds=12.0,
    conditions=Conditions(peers=5),
    load=Load(rate=3.0, controls={"outbox": 8.0}),
    faults=(
        Fault(at=2.0, do="partition", on=("a", "b"), for_s=9.0),
        Fault(at=9.0, do="kill", on=("b",), for_s=1.0),
    ),
    operations=tuple(
        Operation(at=7.5 + n / 10, do="submit_outbox", via=via, key=f"twin{n}", params=OutboxParams(run_s=0.5))
        for n in range(3)
        for via in "ab"
    ),
)
MULTI_LOCK = Scenario(
    name="a client requests two locks that others hold",
    seed=1,
    seconds=3.0,
    operations=(
        Operation(at=1.0, do="submit", key="k1", flow=TaskFlow()),
        Operation(at=1.2, do="acquire", key="left", params=LockParams(for_s=0.6)),
        Operation(at=1.2, do="acquire", key="right", params=LockParams(for_s=1.5)),
        Operation(at=1.4, do="acquire", key="left", params=LockParams(also=("right",))),
    ),
)
MEMBERS = generate_scenario(0, PROFILES["members"])
RESEEDED_QUIET = replace(QUIET, seed=1)
RESEEDED_THROTTLED = replace(THROTTLED, seed=1)
FEW_TOMBSTONES = replace(QUIET, conditions=Conditions(tombstone_bytes=1000))
SHORT_THROTTLED = replace(THROTTLED, seed=4, seconds=2.0)
SMALL_HISTORY = generate_scenario(0, PROFILES["retention"])
SMALL_HISTORY_WITH_TWO_LOSERS = generate_scenario(1, PROFILES["retention"])
RESTORED = Scenario(
    name="the history changes during a backup, and the cluster is restored twice",
    seconds=9.0,
    conditions=replace(SMALL_PAGES, peers=2, large_share=1.0, snapshot_entries=20, keep_entries=5),
    operations=(
        Operation(at=1.5, do="submit", key="purged before"),
        Operation(at=1.8, do="submit", key="purged meanwhile"),
        Operation(at=1.8, do="submit", key="retried", flow=TaskFlow(failures=9)),
        Operation(at=1.8, do="run_workflow", key="returns", params=WorkflowParams(("ignore", "sleep"), run_s=2.0)),
        Operation(at=3.0, do="purge", key="purged before"),
        Operation(at=3.02, do="backup", params=BackupParams(stall_s=3.0)),
        Operation(at=3.3, do="purge", key="purged meanwhile"),
        Operation(at=3.3, do="retry", key="retried"),
        Operation(at=5.0, do="run_workflow", key="restored", params=WorkflowParams(("sleep", "child"), run_s=1.5)),
        Operation(at=7.5, do="run_workflow", key="new"),
    ),
    faults=(Fault(at=7.0, do="restore", on=("b",), amount=0.2), Fault(at=8.5, do="restore", on=("a",), amount=0.2)),
)
REPLACED = Scenario(
    name="a new peer copies the history during a purge",
    seconds=7.0,
    conditions=replace(SMALL_PAGES, snapshot_entries=10, keep_entries=2, tombstone_bytes=1, history_flush_s=1.0),
    operations=(
        *[Operation(at=1.5 + n / 10, do="submit", key=f"k{n}") for n in range(6)],
        *[Operation(at=4.0 + n / 10, do="kv_put", key="v", params=KvParams(n)) for n in range(15)],
        Operation(at=5.3, do="purge", key="k2"),
        Operation(at=7.0, do="submit", via="c", key="k5"),
    ),
    faults=(Fault(at=4.5, do="replace", on=("c",), for_s=0.9),),
)
RECALLED = Scenario(
    name="a new worker repeats a submission that is only in the history",
    seconds=7.0,
    conditions=Conditions(peers=1, workers=1, only_workers_run_tasks=True, tombstone_bytes=1),
    operations=(
        *[Operation(at=at, do="submit", key=f"k{at}", flow=TaskFlow(script=HandlerScript(recalls=1))) for at in (2, 6)],
        Operation(at=3.0, do="stop_worker", key="w1"),
        Operation(at=4.0, do="start_worker", key="w1"),
    ),
)
