"""Every mutant, and what catches it.

Law: each is caught by at least one directed scenario or profile, or the hunt fails. A seed that is named is one known
to show it; when it no longer does, the others of that profile are tried.
"""

from collections.abc import Callable
from typing import NamedTuple

from quorate.netsim.mutants import of_applying as a
from quorate.netsim.mutants import of_coordination as c
from quorate.netsim.mutants import of_elections as e
from quorate.netsim.mutants import of_groups as g
from quorate.netsim.mutants import of_handlers as h
from quorate.netsim.mutants import of_islands as i
from quorate.netsim.mutants import of_keeping as k
from quorate.netsim.mutants import of_members as m
from quorate.netsim.mutants import of_operating as o
from quorate.netsim.mutants import of_reconciling as rc
from quorate.netsim.mutants import of_replication as r
from quorate.netsim.mutants import of_scheduling as s
from quorate.netsim.mutants import of_telling as t
from quorate.netsim.mutants import of_versions as v
from quorate.netsim.mutants import of_working as w
from quorate.netsim.patch import Patching


class Mutant(NamedTuple):
    """`hole`: of the table in consensus/DESIGN.md ("" if none). `scenarios`: directed ones, by name. `seeds`: profiles,
    each with a seed known to show it.
    """

    make: Callable[[Patching], None]
    hole: str
    scenarios: tuple[str, ...]
    seeds: tuple[tuple[str, int], ...] = ()

    @property
    def name(self) -> str:
        return self.make.__name__

    @property
    def breaks(self) -> str:
        """In words."""
        return " ".join((self.make.__doc__ or "").split())


IN_ANY_ORDER = "islands_that_did_the_same_come_back_in_either_order"

_ALL = (
    Mutant(r.open_the_gate, "S12", ("both_followers_disks_stand_still",), (("slow-disks", 0),)),
    Mutant(r.acknowledge_unflushed, "S12", ("both_followers_disks_stand_still",), (("plain", 0),)),
    Mutant(r.count_an_unflushed_leader, "S12", ("the_leaders_disk_and_one_other_stand_still",)),
    Mutant(e.vote_before_it_is_flushed, "S12", ("a_voter_that_loses_its_power_after_the_vote",)),
    Mutant(a.believe_changed_bytes, "S12", ("a_byte_of_the_journal_changes",), (("sick-disks", 7),)),
    Mutant(r.commit_alone, "", ("both_followers_disks_stand_still",), (("plain", 0),)),
    Mutant(r.commit_what_was_not_verified, "S1", ("a_heartbeat_over_a_dead_tail",)),
    Mutant(r.commit_on_a_slice_of_a_snapshot, "S1", ("a_snapshot_for_a_dead_tail",), (("installs", 2),)),
    Mutant(r.cut_what_matches, "S2", ("a_leftover_of_entries_that_match",)),
    Mutant(a.drop_the_log_after_a_snapshot_at_a_start, "S3", ("restarted_behind_a_snapshot",), (("compaction", 0),)),
    Mutant(
        r.trim_before_the_snapshot_is_durable,
        "S4",
        ("killed_before_a_snapshot_has_its_name", "killed_again_and_again_while_it_takes_snapshots"),
        (("kill-anywhere", 2), ("alone", 3)),
    ),
    Mutant(m.change_two_things_at_once, "S5", ("two_disks_replaced_at_once",)),
    Mutant(m.change_before_anything_of_the_term_is_committed, "", ("two_leaders_change_one_thing_each",)),
    Mutant(m.vote_without_learning, "", (), (("members", 0),)),
    Mutant(m.count_who_has_no_vote, "", (), (("members", 0),)),
    Mutant(m.commit_with_the_old_majority, "", (), (("members", 0),)),
    Mutant(m.lead_on_without_a_vote, "", ("a_leader_is_removed",)),
    Mutant(m.forget_who_runs_again, "", (), (("plain", 3),)),
    Mutant(m.swap_two_voters_in_one_change, "", ("a_voter_is_away_for_long",)),
    Mutant(v.say_at_once_what_is_new, "", ("one_voter_has_the_version_before",), (("versions", 0),)),
    Mutant(v.raise_the_level_for_some, "", ("one_voter_has_the_version_before",)),
    Mutant(v.behave_anew_before_all_do, "", ("one_voter_has_the_version_before",)),
    Mutant(w.number_questions_from_one, "S6", ("a_read_answered_for_an_earlier_life",)),
    Mutant(a.live_again_under_the_same_number, "S6", ("a_request_of_a_life_that_died",), (("plain", 1),)),
    Mutant(e.forget_a_configuration_at_a_start, "S7", ("a_restart_with_a_disk_that_was_taken_back",)),
    Mutant(r.go_back_to_an_old_snapshot, "S8", ("a_leftover_of_an_old_snapshot",)),
    Mutant(r.drop_the_log_behind_a_snapshot, "S8", ("a_snapshot_behind_a_longer_log",)),
    Mutant(
        a.run_an_entry_again_after_an_error, "S9, S10", ("an_error_in_the_middle_of_an_entry", "a_caller_that_raises")
    ),
    Mutant(a.pass_over_without_counting, "S11", ("a_dependant_of_two",), (("plain", 0),)),
    Mutant(r.keep_the_snapshot_in_memory, "S13", ("restarted_behind_a_snapshot",), (("compaction", 0),)),
    Mutant(r.count_a_stale_acknowledgement, "S14", ("an_acknowledgement_of_another_term",)),
    Mutant(e.count_a_vote_as_often_as_it_comes, "S15", ("one_voter_answers_again_and_again",)),
    Mutant(a.believe_a_damaged_snapshot, "L5", ("a_byte_of_a_snapshot_changes",)),
    Mutant(e.grant_two_votes_in_a_term, "", ("two_candidates_of_one_term",)),
    Mutant(e.vote_for_whom_lacks_entries, "", ("a_candidate_that_lacks_entries",)),
    Mutant(e.let_a_wiped_disk_vote, "", ("a_wiped_disk_is_asked_for_its_vote",)),
    Mutant(a.forget_the_log_at_a_start, "", ("power_loss_of_all_at_once",), (("power", 0),)),
    Mutant(a.begin_every_folder_as_life_1, "", ("a_request_of_a_life_that_died",), (("wiped", 1),)),
    Mutant(a.raise_on_data, "", ("bytes_that_are_no_entry",)),
    Mutant(a.report_a_mark_that_was_not_crossed, "", ("marks_before_a_snapshot",)),
    Mutant(a.forget_what_was_answered, "", ("an_outcome_inside_a_snapshot",)),
    Mutant(a.forget_keys, "", ("the_same_key_again_and_again",), (("plain", 0),)),
    Mutant(a.forget_keys_of_history, "", ("the_same_key_again_and_again",)),
    Mutant(a.let_a_key_be_reused, "", ("the_same_key_again_and_again",)),
    Mutant(a.look_into_old_history, "", ("a_submission_that_comes_late",)),
    Mutant(a.answer_before_it_is_applied, "", ("both_followers_disks_stand_still",), (("plain", 0),)),
    Mutant(a.tell_unknown_as_refused, "", ("a_leader_cut_off_with_a_request",)),
    Mutant(a.tell_refused_as_done, "", ("what_the_state_refuses",), (("plain", 0),)),
    Mutant(a.never_answer, "", ("a_leader_cut_off_with_a_request",), (("plain", 0),)),
    Mutant(a.take_one_refusal_for_all, "", ("one_refusal_of_two_sendings",)),
    Mutant(w.forget_the_fence_check, "", ("a_result_under_an_old_fence",)),
    Mutant(w.claim_without_compare, "", ("two_peers_claim_at_once",), (("plain", 1),)),
    Mutant(w.give_out_a_fence_again, "", (), (("plain", 0),)),
    Mutant(w.commit_the_result_without_what_was_staged, "", ("a_staged_submission_that_is_refused",)),
    Mutant(w.release_a_dependant_early, "", ("a_dependant_of_two",), (("plain", 0),)),
    Mutant(w.run_after_every_failure, "", (), (("plain", 2), ("compaction", 0))),
    Mutant(w.recall_no_dependant, "", ("a_dependency_that_gets_another_round",)),
    Mutant(w.tell_no_dependant, "", ("a_dependant_of_two",), (("plain", 0),)),
    Mutant(w.drop_the_row_of_an_ended_task, "", (), (("plain", 0),)),
    Mutant(w.drop_a_timer, "", ("a_failed_attempt_is_tried_again",), (("plain", 0),)),
    Mutant(w.lose_a_wakeup, "", ("somebody_waits",), (("plain", 0),)),
    Mutant(w.let_a_claim_overtake_its_submission, "", ("a_task_runs_when_its_submission_is_answered",)),
    Mutant(w.trust_the_session_twice_as_long, "", ("a_holder_unheard_with_a_slow_clock",)),
    Mutant(w.ignore_the_clock_rate_bound, "", ("a_holder_unheard_with_a_slow_clock",)),
    Mutant(w.trust_from_the_answer_on, "", ("a_holder_unheard_with_a_slow_clock",)),
    Mutant(w.count_leases_by_the_wall_clock, "", ("a_wall_clock_that_jumps",), (("clocks", 1),)),
    Mutant(w.expire_sessions_early, "", ("a_holder_unheard_with_a_slow_clock",)),
    Mutant(w.never_expire_a_session, "", ("a_holder_that_never_comes_back",)),
    Mutant(w.read_without_confirming_leadership, "", ("a_cut_off_leader_is_asked",)),
    Mutant(e.lead_without_a_majority, "", ("a_leader_that_hears_nobody",)),
    Mutant(w.take_any_answer_for_an_echo, "", ("old_answers_reach_a_leader_that_is_cut_off",)),
    Mutant(w.read_the_own_replica, "", ("a_cut_off_follower_is_asked",), (("plain", 1),)),
    Mutant(w.read_before_the_replica_has_it, "", ("a_replica_that_lags_is_asked",), (("slow-disks", 0),)),
    Mutant(w.read_before_the_own_term_has_committed, "", ("a_new_leader_is_asked_before_it_has_committed",)),
    Mutant(w.claim_a_stale_answer_is_fresh, "", ("the_age_of_a_cut_off_peer",)),
    Mutant(w.read_with_a_gap_in_history, "", ("a_peer_that_lost_its_history_is_asked",)),
    Mutant(w.take_an_older_answer, "", ("a_read_beside_an_older_question",)),
    Mutant(w.join_a_probe_that_is_out, "", ("reads_that_come_one_after_the_other",)),
    Mutant(r.count_entries_of_earlier_terms, "", ("an_entry_of_an_earlier_term_on_a_majority",)),
    Mutant(e.write_no_vote, "", ("a_voter_that_is_restarted_after_the_vote",)),
    Mutant(r.keep_a_log_that_contradicts_a_snapshot, "", ("a_snapshot_into_a_dead_tail",)),
    Mutant(h.begin_without_a_trusted_session, "", ("a_grant_to_a_peer_that_stood_still",)),
    Mutant(h.begin_an_attempt_twice, "", (), (("plain", 0),)),
    Mutant(h.let_what_was_taken_away_run_on, "", (), (("long-work", 0),)),
    Mutant(h.keep_the_loss_of_a_session_secret, "", (), (("handover", 0),)),
    Mutant(h.never_take_an_attempt_away, "", ("a_handler_that_never_ends",)),
    Mutant(h.forget_a_result_somebody_waits_for, "", ("a_dependant_that_waits_long_for_another",)),
    Mutant(h.hand_over_no_results, "", (), (("plain", 0),)),
    Mutant(h.never_try_again, "", (), (("plain", 0),)),
    Mutant(h.cry_wolf, "", (), (("plain", 0),)),
    Mutant(t.keep_quiet_about_a_gap, "", (), (("compaction", 1),)),
    Mutant(t.keep_quiet_about_an_install, "", ("followed_through_an_install",)),
    Mutant(t.tell_a_reader_again, "", ("followed_on_at_a_replica_that_is_behind",), (("plain", 2),)),
    Mutant(t.resume_at_the_next_entry, "", (), (("plain", 1),)),
    Mutant(t.let_late_waiters_sleep, "", (), (("plain", 0),)),
    Mutant(g.undo_from_the_first_step, "", ("a_saga_of_three_that_fails",), (("sagas", 0),)),
    Mutant(g.undo_everything_at_once, "", ("a_saga_of_three_that_fails",), (("sagas", 0),)),
    Mutant(g.undo_while_steps_live, "", ("a_saga_cancelled_while_a_step_runs",)),
    Mutant(g.leave_what_was_interrupted, "", ("a_saga_cancelled_while_a_step_runs",)),
    Mutant(g.undo_what_never_began, "", ("a_saga_cancelled_while_a_step_runs",), (("sagas", 0),)),
    Mutant(g.pass_over_what_cannot_be_undone, "", ("a_compensation_that_fails_until_a_person_helps",)),
    Mutant(g.go_on_after_a_person_as_if_resolved, "", ("a_compensation_that_fails_until_a_person_helps",)),
    Mutant(g.tolerate_one_less, "", ("exactly_as_many_failures_as_a_group_tolerates",)),
    Mutant(g.tolerate_everything, "", ("a_group_that_is_tried_again",), (("sagas", 0),)),
    Mutant(g.count_what_is_tried_again_twice, "", ("a_group_that_is_tried_again",)),
    Mutant(g.let_children_join_what_has_ended, "", ("a_child_of_a_group_that_has_ended",)),
    Mutant(g.run_one_more_than_allowed, "", (), (("sagas", 0),)),
    Mutant(g.forget_what_follows_at_a_restore, "", ("all_restart_while_a_group_is_called_off",)),
    Mutant(g.count_the_cancelled_as_failed, "", (), (("sagas", 0),)),
    Mutant(g.never_end_a_group, "", ("a_saga_of_three_that_fails",), (("sagas", 0),)),
    Mutant(g.end_while_members_live, "", ("a_group_that_is_tried_again",), (("sagas", 0),)),
    Mutant(g.never_give_back_an_item, "", ("a_worker_that_dies_with_an_item",)),
    Mutant(g.count_a_lost_item_as_done, "", ("a_worker_that_dies_with_an_item",)),
    Mutant(g.count_an_item_twice, "", ("a_worker_that_dies_with_an_item",), (("sagas", 0),)),
    Mutant(g.hand_an_item_to_two, "", ("a_worker_that_dies_with_an_item",), (("sagas", 0),)),
    Mutant(s.grant_under_a_pause, "", (), (("scheduling", 0),)),
    Mutant(s.run_more_than_the_quota, "", (), (("tenants", 0),)),
    Mutant(s.accept_more_than_the_quota, "", (), (("tenants", 7),)),
    Mutant(s.serve_the_first_namespace_first, "", ("many_namespaces_wait_and_one_comes_later",)),
    Mutant(s.serve_who_came_first, "", ("one_comes_beside_a_flood",)),
    Mutant(s.let_everybody_into_a_throttle, "", (), (("scheduling", 17),)),
    Mutant(s.keep_the_places_of_a_throttle, "", (), (("scheduling", 0),)),
    Mutant(s.forget_the_starts_of_a_throttle, "", (), (("scheduling", 3),)),
    Mutant(s.place_anywhere, "", (), (("scheduling", 0),)),
    Mutant(s.hand_out_more_than_there_is, "", (), (("scheduling", 0),)),
    Mutant(
        s.keep_resources_when_a_session_ends,
        "",
        ("a_peer_restarts_with_all_there_is_of_a_resource",),
        (("scheduling", 0),),
    ),
    Mutant(w.quarantine_at_the_first_death, "", (), (("kill-anywhere", 0),)),
    Mutant(s.believe_the_own_wall_clock, "", (), (("calendar", 4),)),
    Mutant(s.set_the_life_of_the_cluster_back, "", (), (("calendar", 0),)),
    Mutant(s.count_deadlines_by_the_life_of_the_cluster, "", (), (("scheduling", 0),)),
    Mutant(s.cancel_a_second_before_the_deadline, "", (), (("scheduling", 0),)),
    Mutant(s.begin_the_total_time_anew_with_a_retry, "", (), (("scheduling", 0),)),
    Mutant(s.lose_the_occasions_of_an_election, "", (), (("calendar", 0),)),
    Mutant(s.fire_without_looking_at_the_occasion, "", (), (("calendar", 0),)),
    Mutant(s.let_the_failure_handler_succeed_for_the_task, "", (), (("scheduling", 1),)),
    Mutant(s.fail_without_the_failure_handler, "", (), (("scheduling", 1),)),
    Mutant(s.accept_any_version_of_a_configuration, "", ("a_configuration_changes",)),
    Mutant(s.forget_what_was_decided_beforehand, "", ("a_peer_dies_with_a_task_that_must_not_run_twice",)),
    Mutant(s.never_half_open, "", (), (("scheduling", 0),)),
    Mutant(s.grant_while_a_breaker_is_open, "", (), (("scheduling", 0),)),
    Mutant(s.give_any_version_to_any_peer, "", (), (("four", 0),)),
    Mutant(s.go_on_with_what_was_rolled_back, "", (), (("four", 0),)),
    Mutant(s.end_an_attempt_whatever_was_refused, "", (), (("scheduling", 1),)),
    Mutant(k.keep_values_of_an_attempt_that_was_refused, "", (), (("scheduling", 1),)),
    Mutant(k.tell_events_that_were_not_committed, "", (), (("scheduling", 1),)),
    Mutant(k.save_under_any_fence, "", ("a_frozen_holder_saves_when_it_comes_back",)),
    Mutant(k.begin_from_the_oldest_checkpoint, "", (), (("scheduling", 0),)),
    Mutant(k.count_versions_by_key, "", ("a_value_deleted_and_written_again",)),
    Mutant(k.put_values_without_compare, "", (), (("scheduling", 0),)),
    Mutant(k.keep_the_key_of_what_is_forgotten, "", (), (("scheduling", 0),)),
    Mutant(k.forget_in_words_only, "", (), (("scheduling", 0),)),
    Mutant(o.overlook_a_slow_disk, "", ("the_leaders_disk_becomes_slow",)),
    Mutant(o.overlook_a_starved_loop, "", ("the_leaders_loop_is_starved",)),
    Mutant(o.hand_on_without_rest, "", ("whoever_leads_gets_a_slow_disk",)),
    Mutant(o.forget_where_the_leader_should_be, "", ("a_region_is_preferred",)),
    Mutant(o.lead_on_while_drained, "", ("a_leader_is_drained",)),
    Mutant(o.keep_what_runs_on_a_drained_peer, "", ("a_leader_is_drained",)),
    Mutant(o.drop_a_snapshot_that_is_read, "", ("a_copy_is_read_slowly",)),
    Mutant(o.copy_whatever_snapshot_there_is, "", ("a_copy_is_read_slowly",)),
    Mutant(o.talk_to_the_cluster_of_before, "", ("a_majority_is_lost_for_ever",)),
    Mutant(o.let_the_absent_vote_in_a_new_cluster, "", ("a_copy_begins_a_new_cluster",)),
    Mutant(o.call_a_transfer_done_when_it_is_asked_for, "", ("somebody_wants_another_leader",)),
    Mutant(k.let_history_forget_later, "", (), (("scheduling", 0),)),
    Mutant(c.grant_without_a_new_fence, "", (), (("locks", 0),)),
    Mutant(c.begin_fences_anew, "", (), (("locks", 0),)),
    Mutant(c.expire_programs_by_the_wall_clock, "", (), (("locks", 0),)),
    Mutant(c.renew_no_program_after_an_outage, "", (), (("locks", 0),)),
    Mutant(c.release_under_any_fence, "", ("a_release_comes_late",), (("locks", 2),)),
    Mutant(c.serve_who_came_last, "", (), (("locks", 0),)),
    Mutant(c.forget_to_serve_the_next, "", (), (("locks", 0),)),
    Mutant(c.keep_the_places_of_the_dead, "", (), (("locks", 0),)),
    Mutant(c.give_everybody_room, "", (), (("locks", 0),)),
    Mutant(c.lose_the_timers_of_a_snapshot, "", (), (("locks", 4),)),
    Mutant(c.forget_what_was_done_once, "", (), (("locks", 0),)),
    Mutant(c.count_an_arrival_as_often_as_it_comes, "", (), (("locks", 0),)),
    Mutant(c.wake_nobody_whose_turn_has_come, "", (), (("locks", 0),)),
    Mutant(c.tell_a_loss_twice, "", (), (("locks", 0),)),
    Mutant(i.keep_letters_in_memory, "", (), (("islands", 0),)),
    Mutant(i.let_everybody_lead, "", (), (("islands", 13),)),
    Mutant(i.trust_the_session_while_it_lasts, "", (), (("islands", 0),)),
    Mutant(i.call_every_silence_an_island, "", (), (("islands", 0),)),
    Mutant(i.begin_with_a_fence, "", (), (("islands", 0),)),
    Mutant(rc.drop_what_is_in_conflict, "", (IN_ANY_ORDER,)),
    Mutant(rc.let_the_first_to_tell_win, "", (IN_ANY_ORDER,)),
    Mutant(
        rc.merge_without_compare,
        "",
        ("what_all_sides_did_is_merged_though_an_island_is_killed_and_cut_off_again",),
    ),
    Mutant(rc.hear_every_deed_anew, "", ("killed_and_cut_off_again_while_it_tells",)),
    Mutant(c.let_whoever_is_ready_leave, "", (), (("together", 1),)),
    Mutant(c.decide_by_the_first_votes, "", (), (("together", 1),)),
    Mutant(c.forget_what_was_let_through, "", (), (("together", 1),)),
    Mutant(c.serve_a_ring_like_a_line, "", (), (("together", 1),)),
    Mutant(c.take_a_part_for_the_whole, "", (), (("locks", 0),)),
    Mutant(c.wait_for_the_most_patient, "", (), (("long-cuts", 0),)),
)

MUTANTS: dict[str, Mutant] = {mutant.name: mutant for mutant in _ALL}
"""By name."""
