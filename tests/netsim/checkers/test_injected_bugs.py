"""Tests that every checker detects an injected bug and accepts a correct run.

Each case injects one bug, runs one scenario with all checkers, and requires the named checker to fail first.
"""

import re
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.commands import Done
from quorate.netsim.checkers import ALL_CHECKERS, RAFT_CHECKERS, WORKFLOW_CHECKERS
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.checkers.core.monitor import InvariantMonitor
from quorate.netsim.checkers.requests import ReadsSeeAcknowledged
from quorate.netsim.runner.play import play, record_run
from quorate.netsim.runner.profiles import HETEROGENEOUS_PEERS, PROFILES
from quorate.netsim.runner.swarm import expand_load, generate_scenario
from quorate.netsim.scenario.operations import DeployParams, LockParams, OutboxParams, ScheduleParams, WorkflowParams
from quorate.netsim.scenario.scenario import (
    Conditions,
    Fault,
    Load,
    Operation,
    Scenario,
    TaskFlow,
)
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.world import World
from quorate.scheduling.model.breaker import BreakerRule
from quorate.scheduling.model.task import TaskId
from quorate.testing.scripted import serve_scripts
from tests.mutation.mutants import (
    apply,
    attempts,
    blobs,
    catch,
    coordination,
    disks,
    effects,
    events,
    handlers,
    images,
    in_flight,
    islands,
    leases,
    membership,
    placement,
    replication,
    retention,
    scheduler,
    schedules,
    shards,
    submissions,
    updates,
    upgrades,
    workflows,
)
from tests.mutation.scenarios.disks import HUNG_FOLLOWER, HUNG_LEADER, RESTART_AFTER_PAUSE
from tests.mutation.scenarios.handlers import LOST_WORKERS
from tests.mutation.scenarios.scheduler import OWN_THROTTLE, SHARED_THROTTLE, SIGNALLED_CHILDREN
from tests.netsim.checkers import bugs


def repeat_fault(do: str, on: str, at: tuple[float, ...], for_s: float) -> tuple[Fault, ...]:
    return tuple(Fault(at=start, do=do, on=(on,), for_s=for_s) for start in at)


QUIET = Scenario(name="quiet", seed=3, seconds=5.0, load=Load(rate=25.0))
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


SLOW_STEPS = one_workflow("steps outlast their attempts", WorkflowParams(actions=("step",) * 3, run_s=1.0))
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
CANCELLED_AT_RESTART = one_workflow(
    "a workflow is cancelled as it restarts",
    WorkflowParams(actions=("restart", "restart", "restart", "restart", "hang"), stop="cancel", stop_s=0.0, stop_at=1),
)
REVIVED = one_workflow(
    "a workflow is retried after its total timeout, and then cancelled",
    WorkflowParams(actions=("long_sleep",), stop="revive", stop_s=0.2),
)
CANCELLED_SAGA = one_workflow(
    "a saga is cancelled while its children run",
    WorkflowParams(actions=("step", "spawn", "spawn", "hang"), is_saga=True, run_s=0.5, stop="cancel", stop_s=1.0),
)
EVICTED_SAGA = replace(
    one_workflow("a sleeping saga is evicted", WorkflowParams(actions=("sleep",), is_saga=True, run_s=1.0)),
    faults=(Fault(at=2.5, do="evict"),),
)
SPAWNS = replace(
    one_workflow(
        "a child outlives a restart", WorkflowParams(actions=("spawn", "restart", "sleep", "sleep", "sleep", "sleep"))
    ),
    load=None,
    conditions=Conditions(workflows=True, workflows_only=True),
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
PUBLISHES = replace(
    one_workflow(
        "a workflow publishes around a restart",
        WorkflowParams(actions=(*("step", "sleep") * 4, "restart", "step", "step"), run_s=0.01),
    ),
    conditions=Conditions(workflows=True, workflow_cache=False),
)
QUICK_CHILDREN = one_workflow("children end at once", WorkflowParams(actions=("child",) * 30, run_s=0.001))
DEPLOYED = one_workflow("a deploy overtakes a child", WorkflowParams(actions=("child", "step"), change_s=0.5))
CHANGED = replace(
    one_workflow("a deploy overtakes a sleep", WorkflowParams(actions=("step", "sleep"), run_s=0.3, change_s=0.1)),
    conditions=UNCACHED.conditions,
)
SLEEPS = replace(
    one_workflow("a workflow sleeps between steps", WorkflowParams(actions=("step", "sleep", "step"))),
    conditions=UNCACHED.conditions,
)
CLOCKS_GO_BACK_DURING_CLEANUP = replace(
    one_workflow(
        "the clocks go back while a workflow cleans up after its deadline",
        WorkflowParams(actions=("hang",), is_saga=True, run_s=0.5, stop="deadline", stop_s=1.5),
    ),
    faults=(Fault(at=3.7, do="clock_jump", on=("a", "b", "c"), for_s=2.2, amount=-600.0),),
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
LONG_TASK_OPTIONS = replace(TASK_OPTIONS, conditions=replace(TASK_OPTIONS.conditions, run_s=(0.3, 0.8)))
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
REPLACED_SAGA, REPLACED_TASK = (
    Scenario(
        name=f"a schedule replaces a {params.runs}",
        seconds=5.0,
        load=Load(rate=1.0),
        operations=(Operation(at=1.0, do="set_schedule", key="report", params=params),),
        conditions=Conditions(workflows=True),
    )
    for params in (
        ScheduleParams(overlap="replace", runs="saga", run_s=0.4),
        ScheduleParams(overlap="replace", run_s=1.4),
    )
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
    seed=1,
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
COORDINATION = generate_scenario(1, PROFILES["coordination"])
SHARDED = generate_scenario(0, PROFILES["shards"])
SCENARIOS = (
    QUIET,
    LEADER_DIES,
    IMAGES,
    ALL_DIE,
    LEADER_PARTITIONED,
    FROZEN,
    SHORT_DEADLINES,
    LAGGING_FOLLOWER,
    SUBSCRIBERS,
    TASK_OPTIONS,
    THROTTLED,
    SHARED_THROTTLE,
    SIGNALLED_CHILDREN,
    LOCKED_OUTAGE,
    FLOODED,
    CALENDAR,
    DEPLOYS,
    LOCKED,
    ONE_LOCK,
    ONE_ELECTION,
    MEMBERS,
    ISLANDS,
    COORDINATION,
    MULTI_LOCK,
    SHARDED,
    WORKFLOWS,
    QUICK_CHILDREN,
    PUBLISHES,
    SLOW_STEPS,
    LATE_WRITES,
    LATE_WRITES_OF_ONE_ATTEMPT,
    UNCACHED,
    CANCELLED_AT_RESTART,
    REVIVED,
    CANCELLED_SAGA,
    EVICTED_SAGA,
    SPAWNS,
    CHANGED,
    RESTARTED,
    UPDATED,
    SLEEPS,
    DEPLOYED,
    CLOCKS_GO_BACK_DURING_CLEANUP,
)


class InjectedBug(NamedTuple):
    checker: str
    bug: Callable[[pytest.MonkeyPatch], None]
    scenario: Scenario


INJECTED_BUGS = [
    InjectedBug("blobs_durable", blobs.register_unflushed_blob, LARGE_VALUES),
    InjectedBug("blobs_durable", blobs.propose_with_one_blob_copy, LARGE_VALUES),
    InjectedBug("blobs_durable", blobs.delete_blobs_of_finished_tasks, LARGE_VALUES),
    InjectedBug("blobs_durable", blobs.promote_peer_without_blobs, LARGE_VALUES),
    InjectedBug("blobs_settle", blobs.keep_unregistered_blob_files, LARGE_VALUES),
    InjectedBug("blobs_settle", blobs.keep_blobs_of_purged_tasks, LARGE_VALUES),
    InjectedBug("monotonic_progress", bugs.reset_commit_index_on_step_down, LEADER_PARTITIONED),
    InjectedBug("equal_events", bugs.reverse_events_on_one_peer, QUIET),
    InjectedBug("log_matching", bugs.corrupt_entries_on_one_follower, QUIET),
    InjectedBug("stable_commits", bugs.truncate_one_entry_too_many, LEADER_PARTITIONED),
    InjectedBug("flushed_majority", replication.commit_without_quorum, QUIET),
    InjectedBug("one_leader", bugs.vote_twice_per_term, LEADER_DIES),
    InjectedBug("leader_completeness", apply.discard_wal_on_startup, ALL_DIE),
    InjectedBug("faulty_release_stops", upgrades.apply_before_older_build, FAULTY_RELEASE),
    InjectedBug("equal_states", bugs.diverge_on_one_peer, replace(QUIET, seed=1)),
    InjectedBug("full_states", bugs.omit_sessions_from_hash, QUIET),
    InjectedBug("increasing_fences", attempts.reuse_attempt_fencing_token, QUIET),
    InjectedBug("one_holder", bugs.requeue_from_live_session, QUIET),
    InjectedBug("one_result", attempts.skip_fence_check, FROZEN),
    InjectedBug("recovery_tracked", membership.skip_recovery_tracking, FROZEN),
    InjectedBug("retries_enforced", handlers.disable_task_retries, QUIET),
    InjectedBug("retries_enforced", effects.keep_reason_after_retry_delay, QUIET),
    InjectedBug("valid_start", handlers.start_attempt_twice, QUIET),
    InjectedBug("valid_start", handlers.omit_dependency_results, QUIET),
    InjectedBug("suspects_isolated", handlers.forget_suspects, TASK_OPTIONS),
    InjectedBug("suspects_isolated", handlers.isolate_workflows_at_once, LOST_WORKERS),
    InjectedBug("handlers_stopped", handlers.skip_handler_cancellation, FROZEN),
    InjectedBug("no_overlap", handlers.forget_stopping_attempts, replace(THROTTLED, seed=1)),
    InjectedBug("handlers_warned", handlers.skip_session_loss_signal, FROZEN),
    InjectedBug(
        "retention_bounded",
        retention.ignore_tombstone_byte_limit,
        replace(QUIET, conditions=Conditions(tombstone_bytes=1_000)),
    ),
    InjectedBug("no_false_alarm", bugs.report_false_divergence, QUIET),
    InjectedBug("dependency_order", attempts.release_a_dependent_early, QUIET),
    InjectedBug("lease_safety", attempts.trust_the_session_twice_as_long, FROZEN),
    InjectedBug("no_duplicates", bugs.ignore_idempotency_keys, QUIET),
    InjectedBug("task_durability", bugs.reply_before_apply, QUIET),
    InjectedBug("rejected_never_applied", apply.report_unknown_as_rejected, SHORT_DEADLINES),
    InjectedBug("one_response", apply.drop_reply_on_timeout, LEADER_PARTITIONED),
    InjectedBug("one_response", bugs.reply_twice, QUIET),
    InjectedBug("reads_see_acknowledged", attempts.read_at_local_commit_index, LEADER_PARTITIONED),
    InjectedBug("linearizable", bugs.acknowledge_late_cancel, QUIET),
    InjectedBug("waiters_woken", bugs.wake_only_first_waiter, SHORT_DEADLINES),
    InjectedBug("waiters_woken", bugs.skip_waiters_on_snapshot_install, LAGGING_FOLLOWER),
    InjectedBug("every_event_once", events.resume_at_the_next_entry, SUBSCRIBERS),
    InjectedBug("wait_results", events.block_waiters_of_finished_task, QUIET),
    InjectedBug("claimed_in_time", bugs.never_claim_retries, QUIET),
    InjectedBug("replicas_converge", bugs.stop_applying_on_one_peer, QUIET),
    InjectedBug("tasks_finish", attempts.never_unblock_dependents, QUIET),
    InjectedBug("histories_equal", attempts.drop_history_row, QUIET),
    InjectedBug("pauses_enforced", scheduler.ignore_pauses, TASK_OPTIONS),
    InjectedBug("quotas_enforced", scheduler.run_more_than_the_quota, TASK_OPTIONS),
    InjectedBug("throttles_enforced", scheduler.ignore_throttle_concurrency, replace(THROTTLED, seed=4, seconds=2.0)),
    InjectedBug("placement_enforced", scheduler.ignore_placement_constraints, TASK_OPTIONS),
    InjectedBug("placement_enforced", scheduler.overcommit_resources, LONG_TASK_OPTIONS),
    InjectedBug("no_starvation", bugs.serve_namespaces_alphabetically, FLOODED),
    InjectedBug("deadlines_enforced", scheduler.compare_deadlines_with_monotonic_time, TASK_OPTIONS),
    InjectedBug("deadlines_enforced", scheduler.cancel_a_second_before_the_deadline, TASK_OPTIONS),
    InjectedBug("deadlines_enforced", scheduler.cancel_a_second_before_the_deadline, CLOCKS_GO_BACK_DURING_CLEANUP),
    InjectedBug("deadlines_enforced", scheduler.reset_total_timeout_on_retry, replace(TASK_OPTIONS, seed=2)),
    InjectedBug("failure_handled_once", scheduler.use_failure_handler_result, TASK_OPTIONS),
    InjectedBug("breakers_enforced", scheduler.never_half_open, TASK_OPTIONS),
    InjectedBug("breakers_enforced", scheduler.grant_while_a_breaker_is_open, TASK_OPTIONS),
    InjectedBug("arguments_accepted", placement.keep_only_latest_declaration, DEPLOYING),
    InjectedBug("rollouts_enforced", scheduler.ignore_handler_versions, ROLLED_OUT),
    InjectedBug("rollouts_enforced", scheduler.ignore_rollout_completion, ROLLED_OUT),
    InjectedBug("atomic_effects", scheduler.succeed_despite_rejected_effects, TASK_OPTIONS),
    InjectedBug("atomic_effects", effects.apply_kv_writes_of_rejected_attempt, TASK_OPTIONS),
    InjectedBug("lineage_recorded", effects.forget_parent_of_staged_tasks, TASK_OPTIONS),
    InjectedBug("lineage_recorded", effects.record_parent_as_root, TASK_OPTIONS),
    InjectedBug("checkpoint_resumes", effects.resume_from_oldest_checkpoint, TASK_OPTIONS),
    InjectedBug("kv_linearizable", effects.ignore_expected_kv_version, TASK_OPTIONS),
    InjectedBug("permanent_purge", effects.acknowledge_purge_without_purging, TASK_OPTIONS),
    InjectedBug("permanent_purge", effects.delay_history_purge, TASK_OPTIONS),
    InjectedBug("declared_schedules", schedules.apply_declaration_on_every_restart, DEPLOYS),
    InjectedBug("declared_schedules", schedules.keep_undeclared_schedule, DEPLOYS),
    InjectedBug("namespace_ownership", shards.accept_tasks_in_foreign_namespace, SHARDED),
    InjectedBug("namespace_ownership", shards.transfer_namespace_with_keys, SHARDED),
    InjectedBug("namespace_ownership", shards.accept_stale_owner_record, SHARDED),
    InjectedBug("namespace_ownership", shards.ignore_inherited_fencing_token, SHARDED),
    InjectedBug("unique_while_pending", submissions.ignore_unique_keys, DEPLOYS),
    InjectedBug("unique_while_pending", submissions.skip_record_of_duplicate, DEPLOYS),
    InjectedBug("debounce_enforced", submissions.keep_first_debounced_arguments, DEBOUNCED),
    InjectedBug("debounce_enforced", submissions.debounce_into_started_task, DEBOUNCED),
    InjectedBug("debounce_enforced", submissions.ignore_debounce_limit, DEBOUNCED),
    InjectedBug("delays_enforced", submissions.ignore_delay, DEPLOYS),
    InjectedBug("occurrence_once", scheduler.fire_without_advancing_schedule, CALENDAR),
    InjectedBug("occurrence_once", scheduler.skip_occurrences_missed_during_election, CALENDAR),
    InjectedBug("runs_do_not_overlap", schedules.replace_run_without_waiting, REPLACED_SAGA),
    InjectedBug("runs_do_not_overlap", schedules.ignore_remains_of_ended_run, REPLACED_TASK),
    InjectedBug("bounded_timestamps", scheduler.ignore_leader_clock_skew, CLOCK_AHEAD),
    InjectedBug("cluster_time_follows", scheduler.follow_clock_jumps_at_once, YEAR_AHEAD),
    InjectedBug("monotonic_time", scheduler.rewind_cluster_time_on_election, LEADER_DIES),
    InjectedBug("histories_equal", bugs.skew_history_timestamps, QUIET),
    InjectedBug("rollbacks_detected", images.ignore_unknown_runs, IMAGES),
    InjectedBug("rollbacks_detected", images.ignore_flushed_positions, IMAGES),
    InjectedBug("clones_rejected", images.admit_the_newest_process, IMAGES),
    InjectedBug("voters_caught_up", membership.promote_lagging_learner, MEMBERS),
    InjectedBug("fenced_writes", coordination.reuse_lock_fencing_token, ONE_LOCK),
    InjectedBug("fenced_writes", coordination.wrap_lock_fencing_tokens, ONE_LOCK),
    InjectedBug("one_elected", coordination.ignore_lock_capacity, ONE_ELECTION),
    InjectedBug("mutual_exclusion", coordination.ignore_lock_capacity, ONE_LOCK),
    InjectedBug("wait_queue_order", coordination.grant_locks_in_lifo_order, LOCKED),
    InjectedBug("atomic_barriers", coordination.count_duplicate_barrier_arrivals, LOCKED),
    InjectedBug("idempotent_increments", coordination.skip_idempotency_record, LOCKED),
    InjectedBug("loss_reported_once", coordination.emit_lock_loss_twice, ONE_LOCK),
    InjectedBug("loss_reported_once", coordination.keep_locks_of_expired_sessions, ONE_LOCK),
    InjectedBug("sessions_survive_outage", leases.skip_client_renewal_after_election, LOCKED_OUTAGE),
    InjectedBug("atomic_acquire", coordination.report_partial_multi_lock_grant, MULTI_LOCK),
    InjectedBug("token_rotation", coordination.pass_ring_token_by_priority, COORDINATION),
    InjectedBug("atomic_barriers", coordination.open_barrier_exit_early, COORDINATION),
    InjectedBug("vote_outcome", coordination.close_vote_at_quorum, COORDINATION),
    InjectedBug("waiters_served", coordination.skip_next_waiter_on_release, ONE_LOCK),
    InjectedBug("waiters_served", coordination.skip_lock_waiter_wakeup, ONE_LOCK),
    InjectedBug("hung_disk_noticed", disks.keep_leading_with_hung_disk, HUNG_LEADER),
    InjectedBug("hung_disk_noticed", disks.stay_ready_with_hung_disk, HUNG_FOLLOWER),
    InjectedBug("commits_remembered", disks.forget_commit_index, RESTART_AFTER_PAUSE),
    InjectedBug("offline_pauses_enforced", disks.ignore_unapplied_pauses, RESTART_AFTER_PAUSE),
    InjectedBug("outbox_delivered", islands.keep_outbox_in_memory, ISLANDS),
    InjectedBug("island_runs_once", islands.discard_island_results, ISLANDS),
    InjectedBug("island_runs_once", islands.enter_island_mode_early, ISLANDS),
    InjectedBug("partition_detected", islands.delay_session_loss_in_island, ISLANDS),
    InjectedBug("journals_fenced", workflows.append_without_fence_check, LATE_WRITES),
    InjectedBug("divergence_held", workflows.ignore_divergence, CHANGED),
    InjectedBug("steps_committed_once", workflows.rerun_steps_on_replay, UNCACHED),
    InjectedBug("signals_sent_once", workflows.send_signal_of_resent_write, SIGNALLED_CHILDREN),
    InjectedBug("signals_sent_once", workflows.record_rejected_signal_as_sent, SIGNALLED_CHILDREN),
    InjectedBug("signals_sent_once", workflows.find_only_finished_workflows, SIGNALLED_CHILDREN),
    InjectedBug("signals_delivered_once", workflows.keep_read_signals_on_restart, RESTARTED),
    InjectedBug("signals_delivered_once", workflows.drop_unread_signals_on_restart, RESTARTED),
    InjectedBug("start_signals_delivered", updates.lose_signals_with_start, UPDATED),
    InjectedBug("updates_answered", updates.leave_update_with_ended_run, UPDATED),
    InjectedBug("updates_answered", updates.drop_reply_before_return, UPDATED),
    InjectedBug("replays_agree", workflows.replay_at_the_current_time, SLEEPS),
    InjectedBug("replays_agree", workflows.forget_observations, SLEEPS),
    InjectedBug("children_survive_deploys", workflows.fail_child_after_deploy, DEPLOYED),
    InjectedBug("descendants_end", workflows.keep_children_of_ended_workflow, WORKFLOWS),
    InjectedBug("workflows_continue", workflows.suspend_despite_unseen_entries, QUICK_CHILDREN),
    InjectedBug("journals_consistent", workflows.apply_resent_write_again, LATE_WRITES_OF_ONE_ATTEMPT),
    InjectedBug("journals_consistent", workflows.keep_children_on_restart, SPAWNS),
    InjectedBug("indexes_restored", workflows.keep_bytes_of_replaced_journal, SPAWNS),
    InjectedBug("cancellations_delivered", workflows.drop_cancellation_on_restart, CANCELLED_AT_RESTART),
    InjectedBug("outcomes_wait_for_cleanup", workflows.deliver_outcome_of_stopping_child, CANCELLED_SAGA),
    InjectedBug("sagas_compensate", workflows.compensate_in_order_of_registration, CANCELLED_SAGA),
    InjectedBug("workflows_take_turns", workflows.release_throttle_while_waiting, SHARED_THROTTLE),
    InjectedBug("workflows_take_turns", workflows.release_throttle_before_cleanup, SHARED_THROTTLE),
    InjectedBug("workflows_continue", workflows.ignore_throttle_deadlocks, SHARED_THROTTLE),
    InjectedBug("throttles_enforced", workflows.exceed_throttle_without_deploy, OWN_THROTTLE),
    InjectedBug("published_in_order", workflows.publish_replayed_values, PUBLISHES),
    InjectedBug("published_in_order", workflows.keep_published_moments_on_restart, PUBLISHES),
    InjectedBug("scripts_followed", workflows.fire_timers_early, SLEEPS),
    InjectedBug("cache_is_current", workflows.resume_after_any_attempt, RESTARTED),
    InjectedBug("cache_is_current", workflows.continue_stale_cached_function, DEPLOYED),
    InjectedBug("cache_is_current", workflows.compensate_on_eviction, EVICTED_SAGA),
    InjectedBug("deadlines_enforced", workflows.keep_cancellation_on_retry, REVIVED),
    InjectedBug("journals_consistent", workflows.resend_write_with_new_number, LATE_WRITES),
]

DIRECTED = {
    "expiry_enforced": "start_expired_tasks",
    "priority_order": "never_promote",
    "increasing_attempts": "lower_attempt_on_withdrawal",
    "waiters_woken": "keep_waiting_for_purged_task",
    "withdrawn_never_started": "start_without_confirmation",
    "revocations_hold": "trust_claimed_configuration",
    "voters_overlap": "change_membership_before_first_commit",
    "offline_results_accounted": "skip_offline_result_dedup",
    "conflict_resolution": "merge_without_version_check",
}
"""Maps checkers to injected bugs that only a scripted scenario, which delays specific messages, can expose."""

RAFT_ONLY = {
    "durable_claims": in_flight.count_truncated_entries_as_flushed,
    "earned_quorums": replication.commit_old_term_entries_by_count,
    "configuration_in_force": in_flight.keep_configuration_at_truncation_point,
    "leadership_confirmed": in_flight.confirm_pending_keepalives_on_step_down,
    "leases_honored": in_flight.expire_reopened_client_session,
    "sessions_settle": leases.never_expire_a_session,
}
"""Maps the checkers that only the `raft` profile uses to injected bugs."""
EVERY_CHECKER = (
    InvariantMonitor(World(1), ClientRecord(), (*ALL_CHECKERS, *RAFT_CHECKERS, *WORKFLOW_CHECKERS))
    .check_counts()
    .keys()
)
COORDINATION_CHECKERS = {each.name for each in ALL_CHECKERS if each.trigger is CheckTrigger.COORDINATION_EVENTS}


@pytest.fixture(autouse=True)
def short_convergence_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the time that the cluster gets to converge after a run, so that liveness bugs fail sooner."""
    monkeypatch.setattr("quorate.netsim.runner.play.SETTLE_WITHIN_S", 25.0)


@pytest.mark.slow
@pytest.mark.parametrize("injected", INJECTED_BUGS, ids=lambda p: f"{p.checker}-{p.bug.__name__}")
def test_expected_checker_detects_injected_bug(injected: InjectedBug, monkeypatch: pytest.MonkeyPatch) -> None:
    injected.bug(monkeypatch)
    violation = play(injected.scenario, runtime=serve_scripts).violation
    assert violation is not None, "no checker detected the bug"
    assert violation.check == injected.checker, str(violation)


@pytest.mark.slow
@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda s: s.name)
def test_scenario_passes_without_injected_bug(scenario: Scenario) -> None:
    outcome = play(scenario, runtime=serve_scripts)
    assert outcome.violation is None
    assert outcome.failpoints["claim.grant"] > 0
    unused = {name for name, count in outcome.checks.items() if not count}
    operations = {operation.do for operation in expand_load(scenario).operations}
    has_coordination = not operations.isdisjoint(("acquire", "arrive", "vote", "increment", "write_namespace"))
    assert unused == (set() if has_coordination else COORDINATION_CHECKERS & outcome.checks.keys()), (
        "every checker must run, except coordination checkers in scenarios without coordination"
    )


def test_resource_rejects_write_from_lock_holder_with_stale_fencing_token() -> None:
    """A lock holder freezes until its session expires, and then writes with its outdated fencing token."""
    outcome = record_run(ONE_LOCK)
    assert outcome.violation is None
    assert sum("is stale" in str(event.fields.get("action")) for event in outcome.events) >= 3


def test_every_checker_is_tested_with_an_injected_bug() -> None:
    injected = {injected.checker for injected in INJECTED_BUGS} | DIRECTED.keys() | RAFT_ONLY.keys()
    assert injected == EVERY_CHECKER


def test_docs_list_every_checker_with_the_injected_bugs_that_it_detects() -> None:
    guide = (Path(__file__).parents[3] / "docs/concepts/simulation.md").read_text("utf-8")
    rows = re.findall(r"^\| (`[^|]*) \| [^|]* \| (`[^|]*) \|$", guide, re.MULTILINE)
    documented = {frozenset(re.findall(r"`(\w+)`", names)): set(re.findall(r"`(\w+)`", bugs)) for names, bugs in rows}
    injected = [(injected.checker, injected.bug.__name__) for injected in INJECTED_BUGS] + list(DIRECTED.items())
    injected += [(checker, bug.__name__) for checker, bug in RAFT_ONLY.items()]
    for checker in EVERY_CHECKER:
        (names,) = [names for names in documented if checker in names]
        assert documented[names] == {bug for name, bug in injected if name in names}, checker


@pytest.mark.slow
@pytest.mark.parametrize("checker", RAFT_ONLY)
def test_raft_profile_detects_bug_with_the_expected_checker(checker: str, monkeypatch: pytest.MonkeyPatch) -> None:
    RAFT_ONLY[checker](monkeypatch)
    violations = (play(generate_scenario(seed, PROFILES["raft"])).violation for seed in range(500))
    assert next((violation.check for violation in violations if violation is not None), None) == checker


@pytest.mark.slow
@pytest.mark.parametrize("checker", DIRECTED)
def test_scripted_scenario_with_injected_bug_fails_the_expected_checker(checker: str) -> None:
    assert catch(DIRECTED[checker]).check == checker


def test_safety_violation_is_reported_without_waiting_for_end_of_simulation(monkeypatch: pytest.MonkeyPatch) -> None:
    replication.commit_without_quorum(monkeypatch)
    violation = play(QUIET).violation
    assert violation is not None
    assert violation.at < 2.0


def test_checker_detects_stale_read_served_by_lagging_replica() -> None:
    """The replica obtains a correct Raft read index, but answers before it has applied the log up to that index."""
    record = ClientRecord()
    checker = InvariantMonitor(World(1), record, [ReadsSeeAcknowledged]).checkers[3]
    assert isinstance(checker, ReadsSeeAcknowledged)
    checker.event_log.accepted[TaskId("T")] = 7
    record.add_response(record.add_request("a", 1, "submit", "k", 1.0), Done(["T"]), 7)
    read = record.begin_read("b")
    record.end_read(read, 9, 6)
    with pytest.raises(Violation, match="served at applied index 6, but log entry 7 was already acknowledged"):
        checker.end()
