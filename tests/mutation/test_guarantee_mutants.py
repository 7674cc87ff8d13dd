"""Break each guarantee on purpose and verify that a named test fails.

The rest of the suite shows that the same tests pass on unmodified code. `test_mutants.py` checks that the simulator
also catches those in the registry.
"""

from collections.abc import Callable
from typing import NamedTuple

import msgspec
import pytest

from quorate.consensus.protocol.messages import RequestVote
from quorate.netsim.scenario.violation import Violation
from tests.consensus.fsm import test_proposal_dedup
from tests.consensus.fsm.tasks import test_attempts, test_dependencies, test_schedules, test_submit
from tests.consensus.raft import (
    test_appends,
    test_bootstrap,
    test_flush,
    test_follower,
    test_leader,
    test_pysyncobj_replication,
    test_pysyncobj_votes,
    test_read_index,
    test_votes,
)
from tests.consensus.replica import test_proposer, test_reads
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
from tests.netsim.integration import test_guarantees


def with_parameters(test: Callable[..., None], value: object, *others: object) -> Callable[[], None]:
    """Bind the parameters of a parametrized test."""

    def case() -> None:
        test(value, *others)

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
SNAPSHOT_INSTALL = test_appends.test_snapshot_keeps_later_entries_only_if_the_log_agrees_with_it
EARLIER_READ = test_read_index.test_read_returns_the_commit_index_at_which_it_began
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
    Mutant("1", replication.keep_a_log_that_contradicts_a_snapshot, with_parameters(SNAPSHOT_INSTALL, 4, 2, 4)),
    Mutant("1", replication.discard_log_suffix_on_install, with_parameters(SNAPSHOT_INSTALL, 4, 1, 6)),
    Mutant(
        "1",
        replication.keep_verified_index_in_new_term,
        test_appends.test_acknowledgement_for_an_earlier_leader_is_not_sent_to_the_next_one,
    ),
    Mutant(
        "1",
        replication.release_messages_one_flush_early,
        test_flush.test_callback_waits_for_the_flush_that_contains_its_write,
    ),
    Mutant(
        "1",
        elections.send_vote_before_flush,
        test_votes.test_vote_is_sent_only_after_it_is_flushed_and_postpones_the_voters_own_campaign,
    ),
    Mutant("1", elections.persist_term_without_vote, test_votes.test_candidate_keeps_its_own_vote_after_a_restart),
    Mutant(
        "1",
        elections.compare_log_index_before_term,
        with_parameters(test_votes.test_logs_are_compared_by_term_and_then_by_index, RequestVote, 9, 1, False),
    ),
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
    Mutant("4", attempts.trust_the_session_twice_as_long, with_parameters(LEASE_SAFETY, 0.001)),
    Mutant("4", attempts.ignore_the_clock_rate_bound, with_parameters(LEASE_SAFETY, 0.001)),
    Mutant("4", attempts.start_lease_at_renewal_reply, with_parameters(LEASE_SAFETY, 0.1)),
    Mutant("4", leases.expire_sessions_early, with_parameters(LEASE_SAFETY, 0.001)),
    Mutant(
        "4",
        leases.count_leases_by_the_wall_clock,
        with_parameters(test_guarantees.test_wall_clock_jump_expires_no_lease, 3_600_000),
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
    Mutant("5", attempts.confirm_read_with_old_reply, EARLIER_READ),
    Mutant("5", attempts.share_pending_leader_probe, EARLIER_READ),
    Mutant(
        "5",
        attempts.share_pending_read_index,
        test_reads.test_new_read_does_not_reuse_read_index_request_already_in_flight,
    ),
    Mutant(
        "5", attempts.reuse_read_request_ids, test_read_index.test_reply_to_a_request_from_before_a_restart_is_ignored
    ),
    Mutant(
        "5",
        replication.confirm_read_with_two_peers,
        with_parameters(test_read_index.test_each_read_needs_its_own_confirmation_by_a_majority, 4, 2),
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
        with_parameters(test_schedules.test_occurrence_creates_at_most_one_task_with_competing_leaders, 0),
    ),
    Mutant(
        "9",
        apply.raise_on_undecodable_entry,
        with_parameters(test_guarantees.test_malformed_log_entry_stops_no_peer, b"\xc1"),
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
    assert {mutant.guarantee for mutant in MUTANTS} == {*"123456789", "14", "15"}
