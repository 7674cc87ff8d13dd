"""Break each guarantee on purpose and verify that a named test fails.

The rest of the suite shows that the same tests pass on unmodified code. `test_mutants.py` checks that the simulator
also catches those in the registry.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec
import pytest

from quorate.netsim.scenario.violation import Violation
from tests.consensus.fsm import test_proposal_dedup
from tests.consensus.fsm.tasks import test_attempts, test_dependencies, test_schedules, test_submit
from tests.consensus.raft import (
    test_bootstrap,
    test_follower,
    test_leader,
    test_pysyncobj_replication,
    test_pysyncobj_votes,
)
from tests.consensus.replica import test_proposer
from tests.mutation.mutants import (
    apply,
    attempts,
    backups,
    elections,
    leases,
    recovery,
    replication,
    retention,
    schedules,
)
from tests.mutation.mutants.runner import disable_rules
from tests.netsim.integration import test_guarantees, test_regressions


def with_parameter(test: Callable[[Any], None], value: object) -> Callable[[], None]:
    """Bind one parameter of a parametrized test."""

    def case() -> None:
        test(value)

    case.__name__ = f"{test.__name__}-{value}" if isinstance(value, str | float) else test.__name__
    return case


class Mutant(NamedTuple):
    guarantee: str
    apply: Callable[[pytest.MonkeyPatch], None]
    check: Callable[[], None]
    message: str | None = None
    """A regular expression that the failure message must match."""
    raises: type[Exception] = AssertionError


FLUSHED = test_guarantees.test_submission_is_not_acknowledged_before_majority_has_flushed_it
POWER_LOSS = test_guarantees.test_acknowledged_task_survives_power_loss_of_all_peers
SAME_KEY = test_guarantees.test_same_idempotency_key_returns_same_task_after_cluster_restart
FULL_HISTORY = test_guarantees.test_full_history_keeps_failures_and_fair_shares_and_reports_its_losses
BACKUP = test_guarantees.test_backup_is_the_state_at_its_index_and_a_restored_cluster_continues
LEASE_SAFETY = test_guarantees.test_peer_detects_its_lease_expiry_before_its_task_is_reassigned


MUTANTS = [
    Mutant("1", replication.skip_fsync_wait, FLUSHED),
    Mutant("1", replication.acknowledge_unflushed, FLUSHED),
    Mutant(
        "1",
        replication.count_an_unflushed_leader,
        test_guarantees.test_leader_does_not_count_its_own_unflushed_log_towards_quorum,
    ),
    Mutant("1", replication.commit_without_quorum, FLUSHED),
    Mutant("1", apply.acknowledge_before_commit, FLUSHED),
    Mutant("1", apply.discard_wal_on_startup, POWER_LOSS),
    Mutant(
        "1",
        replication.commit_unverified_entries,
        test_follower.test_follower_commits_only_entries_verified_against_new_leaders_log,
    ),
    Mutant(
        "1",
        elections.grant_two_votes_in_a_term,
        test_pysyncobj_votes.test_quorate_repeats_its_vote_only_to_the_candidate_it_voted_for,
    ),
    Mutant(
        "1", elections.skip_log_up_to_date_check, test_leader.test_pre_vote_is_denied_to_candidate_with_outdated_log
    ),
    Mutant(
        "1",
        elections.let_a_wiped_disk_vote,
        test_guarantees.test_wiped_peer_does_not_vote_until_readmitted,
    ),
    Mutant(
        "1", elections.let_a_wiped_disk_vote, test_bootstrap.test_vote_from_peer_with_unknown_disk_id_is_not_counted
    ),
    Mutant("1", replication.install_outdated_snapshot, test_pysyncobj_replication.test_quorate_ignores_old_snapshot),
    Mutant(
        "2",
        attempts.skip_fence_check,
        test_guarantees.test_stale_result_does_not_end_newer_attempt,
        "has ended the task",
    ),
    Mutant("2", attempts.claim_without_attempt_check, test_attempts.test_only_one_of_two_competing_claims_is_granted),
    Mutant(
        "2",
        attempts.commit_result_without_staged_tasks,
        test_submit.test_parent_attempt_fails_and_creates_no_tasks_if_a_child_task_is_rejected,
    ),
    Mutant("2", attempts.release_a_dependent_early, test_dependencies.test_task_is_blocked_until_all_dependencies_end),
    Mutant(
        "3",
        attempts.reuse_attempt_fencing_token,
        test_guarantees.test_frozen_worker_has_lower_fencing_token_and_cannot_commit,
    ),
    Mutant("4", attempts.trust_the_session_twice_as_long, with_parameter(LEASE_SAFETY, 0.001)),
    Mutant("4", attempts.ignore_the_clock_rate_bound, with_parameter(LEASE_SAFETY, 0.001)),
    Mutant("4", attempts.start_lease_at_renewal_reply, with_parameter(LEASE_SAFETY, 0.1)),
    Mutant("4", leases.expire_sessions_early, with_parameter(LEASE_SAFETY, 0.001)),
    Mutant(
        "4",
        leases.count_leases_by_the_wall_clock,
        with_parameter(test_guarantees.test_wall_clock_jump_expires_no_lease, 3_600_000),
    ),
    Mutant(
        "5",
        attempts.read_without_confirming_leadership,
        test_guarantees.test_partitioned_leader_serves_no_linearizable_read,
    ),
    Mutant(
        "5",
        attempts.read_at_local_commit_index,
        test_guarantees.test_partitioned_follower_serves_no_linearizable_read,
    ),
    Mutant(
        "5",
        attempts.read_before_index_is_applied,
        test_guarantees.test_lagging_replica_catches_up_before_read,
    ),
    Mutant(
        "5",
        attempts.read_before_first_commit_of_term,
        test_leader.test_read_index_waits_for_commit_in_current_term,
    ),
    Mutant("5", attempts.report_zero_staleness, test_guarantees.test_stale_read_reports_its_age),
    Mutant(
        "6",
        apply.ignore_live_idempotency_keys,
        test_submit.test_repeated_idempotency_key_returns_original_task_even_after_it_ends,
    ),
    Mutant("6", apply.ignore_idempotency_keys_in_history, SAME_KEY),
    Mutant("6", apply.skip_body_check_on_key_reuse, SAME_KEY),
    Mutant(
        "6",
        apply.accept_stale_history_lookup,
        test_submit.test_submission_based_on_outdated_read_of_task_history_is_rejected,
    ),
    Mutant(
        "6",
        apply.skip_proposal_dedup,
        test_proposal_dedup.test_duplicate_operation_returns_cached_result,
    ),
    Mutant(
        "7",
        apply.report_unknown_as_rejected,
        test_guarantees.test_partitioned_leader_reports_unknown_outcome,
    ),
    Mutant(
        "7",
        apply.report_rejected_as_success,
        test_guarantees.test_state_machine_rejection_reaches_client,
    ),
    Mutant(
        "7",
        apply.drop_reply_on_timeout,
        test_guarantees.test_partitioned_follower_rejects_submission_by_request_deadline,
    ),
    Mutant(
        "7",
        apply.treat_one_rejection_as_final,
        test_proposer.test_outcome_stays_unknown_if_earlier_leader_may_have_received_operation,
    ),
    Mutant(
        "8",
        schedules.fire_occurrence_on_every_proposal,
        test_schedules.test_occurrence_fires_only_once,
    ),
    Mutant(
        "8",
        schedules.fire_occurrence_on_every_proposal,
        with_parameter(test_schedules.test_occurrence_creates_at_most_one_task_with_competing_leaders, 0),
    ),
    Mutant(
        "9",
        apply.raise_on_undecodable_entry,
        with_parameter(test_guarantees.test_malformed_log_entry_stops_no_peer, b"\xc1"),
        None,
        msgspec.DecodeError,
    ),
    Mutant(
        "14", retention.let_successes_expire_failures, FULL_HISTORY, "failures of namespace .* within its fair share"
    ),
    Mutant("14", retention.expire_early_without_a_report, FULL_HISTORY, "has reported only 0"),
    Mutant("14", retention.expire_oldest_rows_of_any_namespace, FULL_HISTORY, "within its fair share"),
    Mutant("14", retention.archive_workflow_without_its_journal, FULL_HISTORY, "not the journal"),
    Mutant("14", retention.backfill_only_tasks, FULL_HISTORY, "not the journal"),
    Mutant(
        "14",
        retention.give_up_on_history_silently,
        test_guarantees.test_peers_report_the_rows_that_none_of_them_has,
        "has lost",
        Violation,
    ),
    Mutant("15", backups.end_backup_at_empty_page, BACKUP, "lacks row"),
    Mutant("15", backups.back_up_live_history, BACKUP, "lacks row"),
    Mutant("15", backups.back_up_no_blobs, BACKUP, "of the large values"),
    Mutant("15", recovery.keep_fencing_tokens, BACKUP, "may have issued"),
    Mutant(
        "regression",
        apply.reset_incarnation_after_wipe,
        test_regressions.test_wiped_peer_does_not_get_cached_results_of_proposals_from_before_the_wipe,
    ),
    Mutant(
        "regression",
        apply.report_hash_for_unapplied_index,
        test_regressions.test_restart_from_snapshot_reports_no_false_divergence,
    ),
    Mutant(
        "regression",
        attempts.skip_snapshot_grants_while_finishing,
        test_regressions.test_peer_starts_task_found_in_snapshot_without_waiting_for_prior_result_to_commit,
    ),
    Mutant(
        "regression",
        attempts.let_a_claim_overtake_its_submission,
        test_regressions.test_idle_cluster_assigns_task_in_the_same_commit_as_its_submission,
    ),
]


@pytest.mark.exhaustive(fast=4)
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda m: f"{m.guarantee}-{m.apply.__name__}-{m.check.__name__[:40]}")
def test_each_bug_that_breaks_a_guarantee_fails_the_test_paired_with_it(
    mutant: Mutant, monkeypatch: pytest.MonkeyPatch
) -> None:
    mutant.apply(monkeypatch)
    disable_rules(monkeypatch)
    with pytest.raises(mutant.raises, match=mutant.message):
        mutant.check()


def test_every_guarantee_has_a_mutant() -> None:
    assert {mutant.guarantee for mutant in MUTANTS} == {*"123456789", "14", "15", "regression"}
