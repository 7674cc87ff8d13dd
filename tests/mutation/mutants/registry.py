"""The registry of mutants (deliberate bugs), with the simulations that detect each one.

Every mutant must be detected by a scripted scenario, by a run from `tests/mutation/runs.py`, or by a random simulation,
which is identified by a profile (a mix of workloads and faults) and a seed. If a listed seed no longer detects the
mutant, other seeds of the same profile are tried. A mutant that only a test detects is listed with that test instead,
for example in `test_guarantee_mutants.py`.
"""

from collections.abc import Callable, Sequence
from typing import Final, Literal, NamedTuple

from quorate.netsim.scenario.scenario import Scenario
from tests.mutation import runs
from tests.mutation.mutants import (
    apply,
    attempts,
    backups,
    basics,
    blobs,
    builds,
    coordination,
    disks,
    effects,
    elections,
    events,
    handlers,
    images,
    in_flight,
    islands,
    keys,
    leases,
    membership,
    placement,
    reconciliation,
    recovery,
    replication,
    retention,
    retries,
    scheduler,
    submissions,
    temporary_peers,
    updates,
    upgrades,
    workflows,
)
from tests.mutation.patch import Patcher

SCRIPTED: Final = "scripted"
"""Stands for the mutant's own scripted scenarios, if only the delay of specific messages can expose it."""
RAFT_PROFILE: Final = "raft"
"""Stands for the seeds of the `raft` profile, which has checkers of its own."""
Run = Scenario | Literal["scripted", "raft"]


class Mutant(NamedTuple):
    """A deliberate bug and the simulations that detect it.

    Attributes:
        apply: Installs the bug.
        defect: IDs of the PySyncObj defects that the mutant reintroduces (see `consensus/DESIGN.md`), or "".
        scenarios: Names of the scripted scenarios that detect the bug.
        seeds: Pairs of a simulation profile and a random seed that are known to detect the bug.
        checkers: Pairs of a checker's name and a run in which that checker must be the first to fail. One mutant is
            enough for each checker.
    """

    apply: Callable[[Patcher], None]
    defect: str = ""
    scenarios: tuple[str, ...] = ()
    seeds: tuple[tuple[str, int], ...] = ()
    checkers: Sequence[tuple[str, Run]] = ()

    @property
    def name(self) -> str:
        return self.apply.__name__

    @property
    def description(self) -> str:
        """The mutant's docstring on one line."""
        return " ".join((self.apply.__doc__ or "").split())


_ALL = (
    Mutant(basics.reset_commit_index_on_step_down, checkers=[("monotonic_progress", runs.LEADER_PARTITIONED)]),
    Mutant(basics.reverse_events_on_one_peer, checkers=[("equal_events", runs.QUIET)]),
    Mutant(basics.corrupt_entries_on_one_follower, checkers=[("log_matching", runs.QUIET)]),
    Mutant(basics.truncate_one_entry_too_many, checkers=[("stable_commits", runs.LEADER_PARTITIONED)]),
    Mutant(basics.vote_twice_per_term, checkers=[("one_leader", runs.LEADER_DIES)]),
    Mutant(basics.diverge_on_one_peer, checkers=[("equal_states", runs.RESEEDED_QUIET)]),
    Mutant(basics.omit_sessions_from_hash, checkers=[("full_states", runs.QUIET)]),
    Mutant(basics.requeue_from_live_session, checkers=[("one_holder", runs.QUIET)]),
    Mutant(basics.reply_twice, checkers=[("one_response", runs.QUIET)]),
    Mutant(basics.acknowledge_late_cancel, checkers=[("linearizable", runs.QUIET)]),
    Mutant(basics.wake_only_first_waiter, checkers=[("waiters_woken", runs.SHORT_DEADLINES)]),
    Mutant(basics.never_claim_retries, checkers=[("claimed_in_time", runs.QUIET)]),
    Mutant(basics.stop_applying_on_one_peer, checkers=[("replicas_converge", runs.QUIET)]),
    Mutant(basics.serve_namespaces_alphabetically, checkers=[("no_starvation", runs.FLOODED)]),
    Mutant(builds.skip_undecodable_entry, "", ("undecodable_command_is_committed",)),
    Mutant(builds.store_undecodable_entry, "", ("leader_appends_undecodable_command",)),
    Mutant(builds.keep_following_faulty_leader, "", ("leader_appends_undecodable_command",)),
    Mutant(builds.propose_undecodable_command, "", ("undecodable_commands_are_proposed",)),
    Mutant(builds.append_undecodable_forward, "", ("undecodable_commands_are_proposed",)),
    Mutant(builds.reject_undecodable_tail_at_startup, "", ("leader_is_rolled_back_with_undecodable_tail",)),
    Mutant(builds.store_no_state_digests, "", ("peer_restarts_with_changed_rule",)),
    Mutant(replication.skip_fsync_wait, "S12", (), (("slow-disks", 0),)),
    Mutant(replication.acknowledge_unflushed, "S12", (), (("plain", 0),)),
    Mutant(apply.skip_wal_checksums, "S12", ("corrupt_wal_record",), (("failing-disks", 12),)),
    Mutant(replication.commit_without_quorum, "", (), (("plain", 0),), checkers=[("flushed_majority", runs.QUIET)]),
    Mutant(replication.commit_on_snapshot_chunk, "S1", ("snapshot_sent_to_diverged_peer",), (("installs", 4),)),
    Mutant(replication.truncate_matching_entries, "S2", ("redelivered_append_of_matching_entries",)),
    Mutant(apply.discard_wal_after_snapshot, "S3", ("restart_from_snapshot_and_log",), (("compaction", 0),)),
    Mutant(
        replication.trim_before_the_snapshot_is_durable,
        "S4",
        ("kill_before_snapshot_rename",),
        (("kill-anywhere", 9), ("single", 16)),
    ),
    Mutant(membership.overlap_membership_changes, "S5", ("two_disks_replaced_at_once",)),
    Mutant(
        membership.change_membership_before_first_commit,
        "",
        ("concurrent_membership_changes_across_terms",),
        checkers=[("voters_overlap", SCRIPTED)],
    ),
    Mutant(
        membership.promote_lagging_learner, "", (), (("members", 0),), checkers=[("voters_caught_up", runs.MEMBERS)]
    ),
    Mutant(membership.count_nonvoters_in_quorum, "", (), (("members", 0),)),
    Mutant(membership.commit_with_the_old_majority, "", ("even_split_after_adding_fourth_voter",)),
    Mutant(
        membership.trust_claimed_configuration,
        "",
        ("impostor_after_removal",),
        checkers=[("revocations_hold", SCRIPTED)],
    ),
    Mutant(membership.skip_recovery_tracking, checkers=[("recovery_tracked", runs.FROZEN)]),
    Mutant(membership.swap_two_voters_in_one_change, "", ("partition_during_voter_replacement",)),
    Mutant(upgrades.propose_above_feature_level, "", ("one_voter_runs_previous_version",)),
    Mutant(
        upgrades.apply_before_older_build,
        "",
        ("faulty_release_runs_on_leader_and_majority",),
        checkers=[("faulty_release_stops", runs.FAULTY_RELEASE)],
    ),
    Mutant(upgrades.let_newer_builds_outvote_older, "", ("faulty_release_runs_on_leader_and_majority",)),
    Mutant(upgrades.forget_quarantine_on_restart, "", ("faulty_release_runs_on_leader_and_majority",)),
    Mutant(upgrades.raise_level_without_all_voters, "", ("one_voter_runs_previous_version",)),
    Mutant(upgrades.use_new_behaviour_before_level_raise, "", ("one_voter_runs_previous_version",)),
    Mutant(apply.reuse_incarnation_after_restart, "S6", (), (("plain", 1),)),
    Mutant(elections.ignore_logged_config_on_startup, "S7", ("restart_after_disk_replacement",)),
    Mutant(replication.install_outdated_snapshot, "S8", ("redelivered_old_snapshot",)),
    Mutant(
        apply.reapply_entry_after_error,
        "S9, S10",
        ("exception_during_apply", "exception_in_reply_callback"),
    ),
    Mutant(apply.skip_entry_without_advancing_index, "S11", (), (("plain", 0),)),
    Mutant(replication.skip_snapshot_rename, "S13", ("restart_from_snapshot_and_log",), (("compaction", 0),)),
    Mutant(replication.count_a_stale_acknowledgement, "S14", ("append_reply_from_earlier_term",)),
    Mutant(elections.count_duplicate_votes, "S15", ("duplicated_vote_messages",)),
    Mutant(apply.skip_snapshot_verification, "L5", ("corrupt_snapshot_file",)),
    Mutant(images.ignore_unknown_runs, "", (), (("images", 2),), checkers=[("rollbacks_detected", runs.IMAGES)]),
    Mutant(images.ignore_flushed_positions, "", (), (("images", 1),)),
    Mutant(images.keep_marks_in_memory, "", ("rollback_during_restart_of_witnesses",)),
    Mutant(images.vote_despite_reported_commits, "", ("rollback_during_power_loss",)),
    Mutant(images.admit_the_newest_process, "", (), (("images", 0),), checkers=[("clones_rejected", runs.IMAGES)]),
    Mutant(apply.discard_wal_on_startup, "", (), (("power", 0),), checkers=[("leader_completeness", runs.ALL_DIE)]),
    Mutant(apply.reset_incarnation_after_wipe, "", (), (("wiped", 1),)),
    Mutant(apply.skip_proposal_dedup, "", ("proposal_committed_inside_snapshot",)),
    Mutant(apply.ignore_live_idempotency_keys, "", (), (("plain", 0),), checkers=[("no_duplicates", runs.QUIET)]),
    Mutant(apply.accept_stale_history_lookup, "", ("submission_with_stale_history_lookup",)),
    Mutant(apply.acknowledge_before_commit, "", (), (("plain", 0),), checkers=[("task_durability", runs.QUIET)]),
    Mutant(apply.report_unknown_as_rejected, checkers=[("rejected_never_applied", runs.SHORT_DEADLINES)]),
    Mutant(apply.report_rejected_as_success, "", (), (("plain", 0),)),
    Mutant(apply.drop_reply_on_timeout, "", (), (("plain", 0),), checkers=[("one_response", runs.LEADER_PARTITIONED)]),
    Mutant(attempts.skip_fence_check, checkers=[("one_result", runs.FROZEN)]),
    Mutant(attempts.claim_without_attempt_check, "", (), (("plain", 20),)),
    Mutant(attempts.reuse_attempt_fencing_token, "", (), (("plain", 0),), checkers=[("increasing_fences", runs.QUIET)]),
    Mutant(attempts.commit_result_without_staged_tasks, checkers=[("atomic_effects", runs.TASK_OPTIONS)]),
    Mutant(attempts.release_a_dependent_early, "", (), (("plain", 0),), checkers=[("dependency_order", runs.QUIET)]),
    Mutant(attempts.never_unblock_dependents, checkers=[("tasks_finish", runs.QUIET), ("shared_rules", runs.QUIET)]),
    Mutant(attempts.drop_history_row, "", (), (("plain", 0),), checkers=[("histories_equal", runs.QUIET)]),
    Mutant(attempts.trust_the_session_twice_as_long, checkers=[("lease_safety", runs.FROZEN)]),
    Mutant(leases.count_leases_by_the_wall_clock, "", (), (("clocks", 1), ("locks", 0))),
    Mutant(leases.never_expire_a_session, seeds=(("raft", 0),), checkers=[("sessions_settle", RAFT_PROFILE)]),
    Mutant(leases.acknowledge_keepalive_without_quorum, "", ("keepalive_to_partitioned_leader",)),
    Mutant(leases.acknowledge_keepalive_after_proposing_expiry, "", ("keepalive_after_uncommitted_expiry",)),
    Mutant(leases.skip_peer_renewal_after_election, "", ("leader_dies_after_confirming_keepalives",)),
    Mutant(
        leases.skip_client_renewal_after_election,
        "",
        ("leader_dies_after_confirming_keepalives",),
        (("locks", 0),),
        checkers=[("sessions_survive_outage", runs.LOCKED_OUTAGE)],
    ),
    Mutant(leases.renew_silent_session_in_memory, "", ("silent_client_returns_before_election",)),
    Mutant(
        in_flight.count_truncated_entries_as_flushed,
        "",
        (),
        (("raft", 39),),
        checkers=[("durable_claims", RAFT_PROFILE)],
    ),
    Mutant(in_flight.keep_flushed_index_until_flush_completes, "", (), (("raft", 38),)),
    Mutant(in_flight.keep_flushed_index_across_snapshot_install, "", (), (("raft", 5),)),
    Mutant(
        in_flight.keep_configuration_at_truncation_point,
        "",
        (),
        (("raft", 0),),
        checkers=[("configuration_in_force", RAFT_PROFILE)],
    ),
    Mutant(in_flight.keep_quorum_of_truncated_configuration, "", (), (("raft", 0),)),
    Mutant(
        in_flight.expire_reopened_client_session, "", (), (("raft", 145),), checkers=[("leases_honored", RAFT_PROFILE)]
    ),
    Mutant(in_flight.confirm_keepalive_through_next_leader, "", (), (("raft", 0),)),
    Mutant(
        in_flight.confirm_pending_keepalives_on_step_down,
        "",
        (),
        (("raft", 0),),
        checkers=[("leadership_confirmed", RAFT_PROFILE)],
    ),
    Mutant(
        attempts.read_at_local_commit_index,
        "",
        ("restart_after_retry",),
        (("plain", 1),),
        checkers=[("reads_see_acknowledged", runs.LEADER_PARTITIONED)],
    ),
    Mutant(attempts.read_before_index_is_applied, "", (), (("slow-disks", 0),)),
    Mutant(attempts.read_with_a_gap_in_history, "", ("read_during_history_backfill",)),
    Mutant(
        replication.commit_old_term_entries_by_count, seeds=(("raft", 0),), checkers=[("earned_quorums", RAFT_PROFILE)]
    ),
    Mutant(handlers.start_attempt_with_expired_session, "", ("claim_granted_to_frozen_peer",)),
    Mutant(
        handlers.forget_suspects,
        "",
        ("attempt_lost_with_its_worker",),
        checkers=[("suspects_isolated", runs.TASK_OPTIONS)],
    ),
    Mutant(
        handlers.count_unstarted_attempts,
        "",
        (),
        (("long-work", 0),),
        checkers=[("unstarted_not_counted", runs.SLOW_WORKERS)],
    ),
    Mutant(handlers.start_attempt_twice, "", (), (("plain", 0),), checkers=[("valid_start", runs.QUIET)]),
    Mutant(
        handlers.skip_handler_cancellation, "", (), (("long-work", 0),), checkers=[("handlers_stopped", runs.FROZEN)]
    ),
    Mutant(handlers.forget_stopping_attempts, checkers=[("no_overlap", runs.RESEEDED_THROTTLED)]),
    Mutant(handlers.skip_session_loss_signal, "", (), (("transfer", 0),), checkers=[("handlers_warned", runs.FROZEN)]),
    Mutant(retention.ignore_tombstone_byte_limit, checkers=[("retention_bounded", runs.FEW_TOMBSTONES)]),
    Mutant(
        retention.let_successes_expire_failures,
        seeds=(("retention", 0),),
        checkers=[("retention_kept", runs.SMALL_HISTORY)],
    ),
    Mutant(
        retention.expire_early_without_a_report,
        seeds=(("retention", 0),),
        checkers=[("retention_kept", runs.SMALL_HISTORY)],
    ),
    Mutant(
        retention.expire_oldest_rows_of_any_namespace,
        seeds=(("retention", 0),),
        checkers=[("retention_kept", runs.SMALL_HISTORY)],
    ),
    Mutant(
        retention.archive_workflow_without_its_journal,
        seeds=(("retention", 0),),
        checkers=[("retention_kept", runs.SMALL_HISTORY)],
    ),
    Mutant(retention.backfill_only_tasks, seeds=(("retention", 0),), checkers=[("retention_kept", runs.SMALL_HISTORY)]),
    Mutant(
        retention.let_the_leader_lower_retention,
        scenarios=("voters_have_different_retention",),
        checkers=[("retention_changes", SCRIPTED)],
    ),
    Mutant(
        retention.erase_before_handlers_stop,
        scenarios=("purged_task_is_slow_to_stop",),
        checkers=[("erasure_completes", SCRIPTED)],
    ),
    Mutant(retention.trust_history_from_a_later_index, "", ("retry_during_history_backfill",)),
    Mutant(retention.give_up_on_history_silently, "", ("every_history_is_deleted",)),
    Mutant(retention.complete_snapshot_before_history_flush, "", ("power_loss_while_history_is_unwritten",)),
    Mutant(handlers.disable_task_retries, "", (), (("plain", 0),), checkers=[("retries_enforced", runs.QUIET)]),
    Mutant(handlers.report_false_divergence, "", (), (("plain", 0),), checkers=[("no_false_alarm", runs.QUIET)]),
    Mutant(events.resume_at_the_next_entry, "", (), (("plain", 1),), checkers=[("every_event_once", runs.SUBSCRIBERS)]),
    Mutant(events.block_waiters_of_finished_task, "", (), (("plain", 0),), checkers=[("wait_results", runs.QUIET)]),
    Mutant(scheduler.ignore_pauses, checkers=[("pauses_enforced", runs.TASK_OPTIONS)]),
    Mutant(scheduler.run_more_than_the_quota, checkers=[("quotas_enforced", runs.TASK_OPTIONS)]),
    Mutant(scheduler.ignore_throttle_concurrency, checkers=[("throttles_enforced", runs.SHORT_THROTTLED)]),
    Mutant(
        scheduler.ignore_placement_constraints,
        "",
        (),
        (("scheduling", 0),),
        checkers=[("placement_enforced", runs.TASK_OPTIONS)],
    ),
    Mutant(scheduler.ignore_leader_clock_skew, checkers=[("bounded_timestamps", runs.CLOCK_AHEAD)]),
    Mutant(scheduler.follow_clock_jumps_at_once, checkers=[("cluster_time_follows", runs.YEAR_AHEAD)]),
    Mutant(
        scheduler.rewind_cluster_time_on_election,
        "",
        (),
        (("schedules", 0),),
        checkers=[("monotonic_time", runs.LEADER_DIES)],
    ),
    Mutant(scheduler.compare_deadlines_with_monotonic_time, checkers=[("deadlines_enforced", runs.TASK_OPTIONS)]),
    Mutant(
        scheduler.skip_occurrences_missed_during_election,
        "",
        (),
        (("schedules", 0),),
        checkers=[("occurrence_once", runs.CALENDAR)],
    ),
    Mutant(submissions.ignore_unique_keys, checkers=[("unique_while_pending", runs.DEPLOYS)]),
    Mutant(submissions.keep_first_debounced_arguments, checkers=[("debounce_enforced", runs.DEBOUNCED)]),
    Mutant(scheduler.use_failure_handler_result, checkers=[("failure_handled_once", runs.TASK_OPTIONS)]),
    Mutant(
        placement.lower_attempt_on_withdrawal,
        "",
        ("chosen_peer_is_frozen",),
        checkers=[("increasing_attempts", SCRIPTED)],
    ),
    Mutant(
        placement.start_without_confirmation,
        "",
        ("chosen_peer_cannot_reply",),
        checkers=[("withdrawn_never_started", SCRIPTED)],
    ),
    Mutant(placement.keep_only_latest_declaration, checkers=[("arguments_accepted", runs.DEPLOYING)]),
    Mutant(scheduler.ignore_handler_versions, checkers=[("rollouts_enforced", runs.ROLLED_OUT)]),
    Mutant(effects.record_parent_as_root, checkers=[("lineage_recorded", runs.TASK_OPTIONS)]),
    Mutant(effects.resume_from_oldest_checkpoint, checkers=[("checkpoint_resumes", runs.TASK_OPTIONS)]),
    Mutant(effects.ignore_expected_kv_version, checkers=[("kv_linearizable", runs.TASK_OPTIONS)]),
    Mutant(disks.keep_leading_with_hung_disk, checkers=[("hung_disk_noticed", runs.HUNG_LEADER)]),
    Mutant(disks.forget_commit_index, checkers=[("commits_remembered", runs.RESTART_AFTER_PAUSE)]),
    Mutant(disks.ignore_unapplied_pauses, checkers=[("offline_pauses_enforced", runs.RESTART_AFTER_PAUSE)]),
    Mutant(backups.delete_snapshot_during_backup, checkers=[("backups_complete", runs.RESTORED)]),
    Mutant(backups.back_up_outdated_snapshot, checkers=[("backups_complete", runs.RESTORED)]),
    Mutant(backups.end_backup_at_empty_page, checkers=[("backups_complete", runs.RESTORED)]),
    Mutant(backups.back_up_live_history, checkers=[("backups_complete", runs.RESTORED)]),
    Mutant(backups.back_up_no_blobs, checkers=[("backups_complete", runs.RESTORED)]),
    Mutant(backups.delete_blobs_during_backup, checkers=[("backups_complete", runs.RESTORED)]),
    Mutant(backups.end_backfill_at_empty_page, checkers=[("task_durability", runs.REPLACED)]),
    Mutant(recovery.accept_peers_of_old_cluster, "", ("permanent_quorum_loss",)),
    Mutant(recovery.restore_with_absent_voters, "", (), (("procedures", 0),)),
    Mutant(
        recovery.keep_fencing_tokens,
        "",
        ("old_majority_meets_recovered_peer",),
        checkers=[("backups_complete", runs.RESTORED)],
    ),
    Mutant(recovery.raise_fencing_tokens_by_constant, "", ("repeated_recoveries_and_restores",)),
    Mutant(
        effects.delay_history_purge, "", (), (("scheduling", 2),), checkers=[("permanent_purge", runs.TASK_OPTIONS)]
    ),
    Mutant(coordination.reuse_lock_fencing_token, checkers=[("fenced_writes", runs.ONE_LOCK)]),
    Mutant(coordination.keep_locks_of_expired_sessions, checkers=[("loss_reported_once", runs.ONE_LOCK)]),
    Mutant(
        coordination.ignore_lock_capacity,
        checkers=[("one_elected", runs.ONE_ELECTION), ("mutual_exclusion", runs.ONE_LOCK)],
    ),
    Mutant(coordination.skip_idempotency_record, checkers=[("idempotent_increments", runs.LOCKED)]),
    Mutant(coordination.count_duplicate_barrier_arrivals, checkers=[("atomic_barriers", runs.LOCKED)]),
    Mutant(coordination.skip_lock_waiter_wakeup, "", (), (("locks", 0),), checkers=[("waiters_served", runs.ONE_LOCK)]),
    Mutant(islands.keep_outbox_in_memory, "", (), (("islands", 0),), checkers=[("outbox_delivered", runs.ISLANDS)]),
    Mutant(islands.discard_island_results, "", (), (("islands", 0),), checkers=[("island_runs_once", runs.ISLANDS)]),
    Mutant(
        islands.delay_session_loss_in_island, "", (), (("islands", 0),), checkers=[("partition_detected", runs.ISLANDS)]
    ),
    Mutant(
        reconciliation.merge_without_version_check,
        "",
        ("concurrent_merges_with_island_restart",),
        checkers=[("conflict_resolution", SCRIPTED)],
    ),
    Mutant(coordination.report_partial_multi_lock_grant, checkers=[("atomic_acquire", runs.MULTI_LOCK)]),
    Mutant(blobs.register_unflushed_blob, "", (), (("power", 0),), checkers=[("blobs_durable", runs.LARGE_VALUES)]),
    Mutant(blobs.promote_peer_without_blobs, "", (), (("wiped", 1),)),
    Mutant(blobs.keep_unregistered_blob_files, "", (), (("wiped", 0),), checkers=[("blobs_settle", runs.LARGE_VALUES)]),
    Mutant(workflows.append_without_fence_check, checkers=[("shared_rules", runs.LATE_WRITES)]),
    Mutant(workflows.ignore_divergence, "", (), (("workflows", 7),), checkers=[("divergence_held", runs.CHANGED)]),
    Mutant(workflows.forget_observations, "", (), (("workflows", 0),), checkers=[("replays_agree", runs.SLEEPS)]),
    Mutant(
        workflows.fail_child_after_deploy,
        "",
        (),
        (("workflows", 13),),
        checkers=[("children_survive_deploys", runs.DEPLOYED)],
    ),
    Mutant(
        workflows.rerun_steps_on_replay, "", (), (("workflows", 0),), checkers=[("steps_committed_once", runs.UNCACHED)]
    ),
    Mutant(
        workflows.keep_read_signals_on_restart,
        "",
        (),
        (("workflows", 2),),
        checkers=[("signals_delivered_once", runs.RESTARTED)],
    ),
    Mutant(
        workflows.drop_unread_signals_on_restart,
        "",
        (),
        (("workflows", 1),),
        checkers=[("signals_delivered_once", runs.RESTARTED)],
    ),
    Mutant(retries.overlook_calls_after_error, seeds=(("workflows", 2),)),
    Mutant(retries.overlook_uncompensated_calls, seeds=(("workflows", 1),)),
    Mutant(retries.replace_uncompensated_failures, checkers=[("retries_repeat_nothing", runs.LOST_RESPONSE)]),
    Mutant(retries.overlook_changed_arguments, checkers=[("retries_repeat_nothing", runs.LOST_RESPONSE_WITH_RESULT)]),
    Mutant(retries.inherit_error_position_from_child, checkers=[("retries_repeat_nothing", runs.FAILED_CHILD_SAGA)]),
    Mutant(retries.rewind_to_start_of_workflow, seeds=(("workflows", 0),)),
    Mutant(retries.keep_ids_of_discarded_calls, seeds=(("workflows", 0),)),
    Mutant(retries.keep_results_of_undone_calls, seeds=(("workflows", 0),)),
    Mutant(keys.skip_lookup_of_command_keys, checkers=[("keys_remembered", runs.REPEATED_KEYS)]),
    Mutant(keys.skip_lookup_of_submission_keys, checkers=[("keys_remembered", runs.REPEATED_KEYS)]),
    Mutant(keys.skip_lookup_of_updates, checkers=[("keys_remembered", runs.REPEATED_KEYS)]),
    Mutant(updates.start_step_before_reporting_read, checkers=[("start_signals_delivered", runs.FORCED_DURING_UPDATE)]),
    Mutant(updates.write_replies_before_published_values, checkers=[("published_in_order", runs.MANY_REPLIES)]),
    Mutant(
        workflows.put_late_signals_before_cancellation, checkers=[("restarts_invisible", runs.CANCELLED_WITH_BACKLOG)]
    ),
    Mutant(updates.leave_update_with_ended_run, checkers=[("updates_answered", runs.UPDATED)]),
    Mutant(
        workflows.replay_at_the_current_time, "", (), (("workflows", 0),), checkers=[("replays_agree", runs.SLEEPS)]
    ),
    Mutant(workflows.keep_children_of_ended_workflow, "", (), (("workflows", 0),)),
    Mutant(workflows.suspend_despite_unseen_entries, "", (), (("workflows", 2),)),
    Mutant(workflows.find_only_finished_workflows, checkers=[("signals_sent_once", runs.SIGNALLED_CHILDREN)]),
    Mutant(
        workflows.apply_resent_write_again,
        "",
        (),
        (("workflows", 4),),
        checkers=[("journals_consistent", runs.LATE_WRITES_OF_ONE_ATTEMPT)],
    ),
    Mutant(workflows.fire_timers_early, "", (), (("workflows", 0),), checkers=[("scripts_followed", runs.SLEEPS)]),
    Mutant(
        workflows.compensate_in_order_of_registration,
        "",
        (),
        (("workflows", 0),),
        checkers=[("sagas_compensate", runs.CANCELLED_SAGA)],
    ),
    Mutant(
        workflows.continue_stale_cached_function,
        "",
        (),
        (("workflows", 13),),
        checkers=[("cache_is_current", runs.DEPLOYED)],
    ),
    Mutant(workflows.compensate_on_eviction, "", (), (("workflows", 14),)),
    Mutant(workflows.resend_write_with_new_number, "", (), (("workflows", 1),)),
    Mutant(workflows.start_steps_during_replay, "", (), (("workflows", 0),)),
    Mutant(workflows.ignore_pushed_entries, "", (), (("workflows", 0),)),
    Mutant(workflows.start_journal_at_newest_runtime_version, "", ("workflow_sleeps_through_rollback",)),
    Mutant(workflows.start_journal_at_oldest_runtime_version, "", ("feature_level_rises_between_two_workflows",)),
    Mutant(workflows.ignore_runtime_version_of_journal, "", ("feature_level_rises_between_two_workflows",)),
    Mutant(temporary_peers.keep_records_of_departed_workers, checkers=[("workers_come_and_go", runs.RECALLED)]),
    Mutant(temporary_peers.skip_remote_lookup_of_keys, checkers=[("no_duplicates", runs.RECALLED)]),
    Mutant(temporary_peers.skip_lookup_of_dependencies, checkers=[("old_tasks_found", runs.RECALLED)]),
)

MUTANTS: dict[str, Mutant] = {mutant.name: mutant for mutant in _ALL}
"""All mutants by name."""
