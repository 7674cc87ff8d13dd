"""Every checker is seen to catch a mistake, and to say nothing of a sound run.

Law: a checker that cannot fire checks nothing. Each row plants one mistake, plays one scenario with all checkers in
place, and demands that the named checker is the one that raises.
"""

import re
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from quorate.consensus.commands import Done
from quorate.netsim.checkers import Record, standard
from quorate.netsim.checkers.checker import Looks
from quorate.netsim.checkers.progress import Progress
from quorate.netsim.checkers.reads import ReadsSeeAcknowledged
from quorate.netsim.checkers.story import Story
from quorate.netsim.demands import Hold, Put
from quorate.netsim.mutants import (
    catch,
    of_applying,
    of_coordination,
    of_groups,
    of_handlers,
    of_islands,
    of_keeping,
    of_members,
    of_replication,
    of_scheduling,
    of_telling,
    of_working,
)
from quorate.netsim.play import play
from quorate.netsim.profiles import PLACED, PROFILES
from quorate.netsim.scenario import PARTIES, Conditions, Fault, Leaf, Load, Operation, Scenario
from quorate.netsim.swarm import draw, expand
from quorate.netsim.violation import Violation
from quorate.netsim.world import World
from quorate.scheduling.breaker import BreakerRule
from quorate.scheduling.task import TaskId
from tests.netsim.checkers import mistakes


def several(do: str, on: str, at: tuple[float, ...], for_s: float) -> tuple[Fault, ...]:
    return tuple(Fault(at=each, do=do, on=(on,), for_s=for_s) for each in at)


QUIET = Scenario(name="quiet", seed=3, seconds=5.0, load=Load(rate=25.0))
LEADER_DIES = Scenario(
    name="the leader dies", seed=5, seconds=6.0, load=Load(rate=20.0), faults=several("kill", "leader", (2.0,), 2.0)
)
CLOCK_AHEAD = Scenario(
    name="the leader's clock jumps ahead",
    seconds=5.0,
    faults=(Fault(at=2.0, do="clock_jump", on=("leader",), amount=600.0),),
)
ALL_DIE = Scenario(
    name="all die at once", seed=5, seconds=6.0, load=Load(rate=20.0), faults=several("kill", "all", (3.0,), 0.5)
)
CUT_OFF = Scenario(
    name="the leader is cut off",
    seed=1,
    seconds=9.0,
    load=Load(rate=25.0),
    faults=several("partition", "leader", (2.0, 5.0), 2.0),
)
FROZEN = Scenario(
    name="peers freeze while they work",
    seed=2,
    seconds=20.0,
    load=Load(rate=15.0),
    conditions=Conditions(run_s=(0.5, 3.0)),
    faults=(*several("freeze", "follower", (2.0,), 7.0), *several("freeze", "leader", (11.0,), 7.0)),
)
IMPATIENT = Scenario(
    name="the leader freezes for longer than clients wait",
    seed=4,
    seconds=6.0,
    load=Load(rate=40.0),
    conditions=Conditions(deadline_s=0.3),
    faults=several("freeze", "leader", (1.5, 2.3, 3.1, 3.9, 4.7), 0.5),
)
LEFT_BEHIND = Scenario(
    name="a follower is away until only a snapshot helps",
    seed=7,
    seconds=10.0,
    load=Load(rate=30.0),
    conditions=Conditions(run_s=(0.5, 2.0), snapshot_entries=30, keep_entries=3),
    faults=several("partition", "follower", (2.0, 6.0), 2.5),
)
FOLLOWED = Scenario(
    name="the event stream is followed by many",
    seed=7,
    seconds=6.0,
    load=Load(rate=30.0),
    operations=tuple(Operation(at=1.0 + n / 10, do="follow", via="abc"[n % 3]) for n in range(6)),
    faults=several("partition", "follower", (3.0,), 1.0),
)
GROUPED = Scenario(
    name="groups of tasks, and a peer that dies with some",
    seed=6,
    seconds=7.0,
    load=Load(rate=5.0, controls={"sagas": 2.0, "groups": 2.0, "pools": 0.5, "persons": 1.0}),
    faults=several("kill", "follower", (3.0,), 1.0),
)
DEMANDING = Scenario(
    name="tasks that want much, and peers that differ",
    seed=5,
    seconds=6.0,
    conditions=replace(PLACED, breaker=BreakerRule(failures=3, percent=30, window_ms=1_500, open_ms=400, probes=2)),
    load=Load(
        rate=35.0,
        wants=0.8,
        controls={"pauses": 0.6, "tenants": 1.0, "priorities": 0.5, "values": 8.0, "forgetting": 0.7},
    ),
    faults=several("kill", "follower", (3.0,), 1.0),
)
ROLLED_OUT = Scenario(
    name="versions come and go",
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
    load=Load(rate=40.0, reads=0.1, wants=1.0),
)
CROWDED = Scenario(
    name="one namespace is flooded and others are not",
    seed=3,
    seconds=4.0,
    conditions=Conditions(run_s=(0.3, 0.6)),
    load=Load(rate=40.0),
    faults=(Fault(at=1.5, do="overload", amount=300.0),),
)
CALENDAR = Scenario(
    name="recurring tasks, and nobody to lead for a while",
    seed=3,
    seconds=9.0,
    load=Load(rate=5.0, controls={"schedules": 2.0}),
    faults=several("kill", "all", (3.0,), 3.5),
)
LOCKED = Scenario(
    name="programs share locks, wait for each other and count, and the leader dies",
    seed=8,
    seconds=6.0,
    conditions=Conditions(delay_s=(0.001, 0.05)),
    load=Load(rate=4.0, controls={"locks": 4.0, "barriers": 1.0, "counters": 3.0}),
    faults=several("kill", "leader", (3.0,), 1.0),
)
ONE_LOCK = Scenario(
    name="holders of one lock freeze before they write",
    seed=1,
    seconds=8.0,
    operations=(
        Operation(at=1.0, do="submit", key="k1", flow=Leaf()),
        *[
            Operation(at=1.5 + n / 4, do="hold", key="ledger", ask=Hold(ttl_s=1.0, stands_still_s=2.5 * (n % 2)))
            for n in range(8)
        ],
    ),
)
ONE_OFFICE = replace(
    ONE_LOCK,
    name="candidates of one election freeze in office",
    operations=tuple(
        replace(each, ask=replace(each.ask, kind="election")) if isinstance(each.ask, Hold) else each
        for each in ONE_LOCK.operations
    ),
)
ISLANDS = Scenario(
    name="two peers of five are cut off, and one of them dies meanwhile",
    seed=4,
    seconds=12.0,
    conditions=Conditions(peers=5),
    load=Load(rate=3.0, controls={"letters": 8.0}),
    faults=(
        Fault(at=2.0, do="partition", on=("a", "b"), for_s=9.0),
        Fault(at=9.0, do="kill", on=("b",), for_s=1.0),
    ),
    operations=tuple(
        Operation(at=7.5 + n / 10, do="put", via=via, key=f"twin{n}", ask=Put(run_s=0.5))
        for n in range(3)
        for via in "ab"
    ),
)
TWO_AT_ONCE = Scenario(
    name="one holds what another wants together with more",
    seed=1,
    seconds=3.0,
    operations=(
        Operation(at=1.0, do="submit", key="k1", flow=Leaf()),
        Operation(at=1.2, do="hold", key="left", ask=Hold(for_s=0.6)),
        Operation(at=1.2, do="hold", key="right", ask=Hold(for_s=1.5)),
        Operation(at=1.4, do="hold", key="left", ask=Hold(also=("right",))),
    ),
)
MEMBERS = draw(0, PROFILES["members"])
TOGETHER = draw(1, PROFILES["together"])
SCENARIOS = (
    QUIET,
    LEADER_DIES,
    ALL_DIE,
    CUT_OFF,
    FROZEN,
    IMPATIENT,
    LEFT_BEHIND,
    FOLLOWED,
    GROUPED,
    DEMANDING,
    THROTTLED,
    CROWDED,
    CALENDAR,
    LOCKED,
    ONE_LOCK,
    ONE_OFFICE,
    MEMBERS,
    ISLANDS,
    TOGETHER,
    TWO_AT_ONCE,
)


class Planted(NamedTuple):
    checker: str
    mistake: Callable[[pytest.MonkeyPatch], None]
    scenario: Scenario


PLANTED = [
    Planted("never_back", mistakes.forget_what_was_committed, CUT_OFF),
    Planted("equal_events", mistakes.tell_what_ended_before_all_else, QUIET),
    Planted("log_matching", mistakes.store_other_bytes_than_were_sent, QUIET),
    Planted("committed_for_good", mistakes.cut_one_entry_too_many, CUT_OFF),
    Planted("flushed_majority", of_replication.commit_alone, QUIET),
    Planted("one_leader", mistakes.vote_for_everybody, LEADER_DIES),
    Planted("leader_completeness", of_applying.forget_the_log_at_a_start, ALL_DIE),
    Planted("equal_states", mistakes.apply_otherwise_on_one_peer, QUIET),
    Planted("full_states", mistakes.leave_the_sessions_out_of_the_hash, QUIET),
    Planted("rising_fences", of_working.give_out_a_fence_again, QUIET),
    Planted("one_holder", mistakes.take_from_the_living, QUIET),
    Planted("one_result", of_working.forget_the_fence_check, FROZEN),
    Planted("failure_followed", of_members.forget_who_runs_again, FROZEN),
    Planted("retries_kept", of_handlers.never_try_again, QUIET),
    Planted("begun_rightly", of_handlers.begin_an_attempt_twice, QUIET),
    Planted("begun_rightly", of_handlers.hand_over_no_results, QUIET),
    Planted("handlers_stopped", of_handlers.let_what_was_taken_away_run_on, FROZEN),
    Planted("handlers_warned", of_handlers.keep_the_loss_of_a_session_secret, FROZEN),
    Planted("no_false_alarm", mistakes.believe_that_states_differ, QUIET),
    Planted("dependencies", of_working.release_a_dependant_early, QUIET),
    Planted("trust_ends_first", of_working.trust_the_session_twice_as_long, FROZEN),
    Planted("never_doubled", mistakes.forget_keys, QUIET),
    Planted("accepted_kept", mistakes.answer_before_it_is_applied, QUIET),
    Planted("refused_never_applied", of_applying.tell_unknown_as_refused, IMPATIENT),
    Planted("answered_once", of_applying.never_answer, CUT_OFF),
    Planted("answered_once", mistakes.answer_twice, QUIET),
    Planted("reads_see_acknowledged", of_working.read_the_own_replica, CUT_OFF),
    Planted("linearizable", mistakes.say_cancelled_of_what_had_ended, QUIET),
    Planted("waiters_woken", mistakes.wake_for_the_first_end_only, IMPATIENT),
    Planted("waiters_woken", mistakes.wake_nobody_at_an_install, LEFT_BEHIND),
    Planted("every_event_once", of_telling.resume_at_the_next_entry, FOLLOWED),
    Planted("told_the_end", of_telling.let_late_waiters_sleep, QUIET),
    Planted("claimed_in_time", mistakes.claim_no_second_attempts, QUIET),
    Planted("replicas_converge", mistakes.stop_applying_on_one_peer, QUIET),
    Planted("tasks_end", of_working.tell_no_dependant, QUIET),
    Planted("histories_equal", of_working.drop_the_row_of_an_ended_task, QUIET),
    Planted("pause_kept", of_scheduling.grant_under_a_pause, DEMANDING),
    Planted("quota_kept", of_scheduling.run_more_than_the_quota, DEMANDING),
    Planted("throttle_kept", of_scheduling.let_everybody_into_a_throttle, THROTTLED),
    Planted("resources_kept", of_scheduling.place_anywhere, DEMANDING),
    Planted("resources_kept", of_scheduling.hand_out_more_than_there_is, DEMANDING),
    Planted("no_starvation", mistakes.serve_by_name, CROWDED),
    Planted("deadline_kept", of_scheduling.count_deadlines_by_the_life_of_the_cluster, DEMANDING),
    Planted("deadline_kept", of_scheduling.cancel_a_second_before_the_deadline, DEMANDING),
    Planted("deadline_kept", of_scheduling.begin_the_total_time_anew_with_a_retry, DEMANDING),
    Planted("handled_once", of_scheduling.let_the_failure_handler_succeed_for_the_task, DEMANDING),
    Planted("breaker_kept", of_scheduling.never_half_open, DEMANDING),
    Planted("breaker_kept", of_scheduling.grant_while_a_breaker_is_open, DEMANDING),
    Planted("version_kept", of_scheduling.give_any_version_to_any_peer, ROLLED_OUT),
    Planted("version_kept", of_scheduling.go_on_with_what_was_rolled_back, ROLLED_OUT),
    Planted("staged_whole", of_scheduling.end_an_attempt_whatever_was_refused, DEMANDING),
    Planted("staged_whole", of_keeping.keep_values_of_an_attempt_that_was_refused, DEMANDING),
    Planted("checkpoint_resumes", of_keeping.begin_from_the_oldest_checkpoint, DEMANDING),
    Planted("values_linearizable", of_keeping.put_values_without_compare, DEMANDING),
    Planted("forgotten_stays_gone", of_keeping.forget_in_words_only, DEMANDING),
    Planted("forgotten_stays_gone", of_keeping.let_history_forget_later, DEMANDING),
    Planted("occasion_once", of_scheduling.fire_without_looking_at_the_occasion, CALENDAR),
    Planted("occasion_once", of_scheduling.lose_the_occasions_of_an_election, CALENDAR),
    Planted("stamps_agreed", of_scheduling.believe_the_own_wall_clock, CLOCK_AHEAD),
    Planted("times_rise", of_scheduling.set_the_life_of_the_cluster_back, LEADER_DIES),
    Planted("histories_equal", mistakes.stamp_history_by_the_own_clock, QUIET),
    Planted("saga_end", of_groups.undo_from_the_first_step, GROUPED),
    Planted("saga_end", of_groups.undo_what_never_began, GROUPED),
    Planted("group_counts", of_groups.count_the_cancelled_as_failed, GROUPED),
    Planted("group_outcome", of_groups.tolerate_everything, GROUPED),
    Planted("group_parallel", of_groups.run_one_more_than_allowed, GROUPED),
    Planted("group_ends", of_groups.never_end_a_group, GROUPED),
    Planted("bag_once", of_groups.count_an_item_twice, GROUPED),
    Planted("learned_first", of_members.vote_without_learning, MEMBERS),
    Planted("guard_kept", of_coordination.grant_without_a_new_fence, ONE_LOCK),
    Planted("guard_kept", of_coordination.begin_fences_anew, ONE_LOCK),
    Planted("one_at_a_time", of_coordination.give_everybody_room, ONE_OFFICE),
    Planted("one_trusting_holder", of_coordination.give_everybody_room, ONE_LOCK),
    Planted("nobody_overtakes", of_coordination.serve_who_came_last, LOCKED),
    Planted("all_pass_or_none", of_coordination.count_an_arrival_as_often_as_it_comes, LOCKED),
    Planted("counted_once", of_coordination.forget_what_was_done_once, LOCKED),
    Planted("loss_told_once", of_coordination.tell_a_loss_twice, ONE_LOCK),
    Planted("loss_told_once", of_coordination.keep_the_places_of_the_dead, ONE_LOCK),
    Planted("outage_spares_sessions", of_coordination.renew_no_program_after_an_outage, LOCKED),
    Planted("all_or_none", of_coordination.take_a_part_for_the_whole, TWO_AT_ONCE),
    Planted("token_goes_round", of_coordination.serve_a_ring_like_a_line, TOGETHER),
    Planted("all_pass_or_none", of_coordination.let_whoever_is_ready_leave, TOGETHER),
    Planted("votes_count", of_coordination.decide_by_the_first_votes, TOGETHER),
    Planted("rate_kept", of_coordination.forget_what_was_let_through, TOGETHER),
    Planted("turn_comes", of_coordination.forget_to_serve_the_next, ONE_LOCK),
    Planted("turn_comes", of_coordination.wake_nobody_whose_turn_has_come, ONE_LOCK),
    Planted("letters_kept", of_islands.keep_letters_in_memory, ISLANDS),
    Planted("island_runs_once", of_islands.let_everybody_lead, ISLANDS),
    Planted("island_runs_once", of_islands.call_every_silence_an_island, ISLANDS),
    Planted("cut_off_told_in_time", of_islands.trust_the_session_while_it_lasts, ISLANDS),
]

DIRECTED = {
    "voters_overlap": "change_before_anything_of_the_term_is_committed",
    "deeds_accounted": "hear_every_deed_anew",
    "healing_order": "merge_without_compare",
}
"""By checker, a mutant that shows only when frames are held back at the right moment."""


OF_PROGRAMS = {checker.name for checker in standard(World(1), Record()) if checker.looks is Looks.PROGRAMS}


@pytest.fixture(autouse=True)
def little_patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """Mistakes that keep a run from settling are waited for less than users wait; sound runs settle all the same."""
    monkeypatch.setattr("quorate.netsim.play.HEAL_WITHIN_S", 25.0)


@pytest.mark.parametrize("planted", PLANTED, ids=lambda p: f"{p.checker}-{p.mistake.__name__}")
def test_the_named_checker_raises_when_its_promise_is_broken(planted: Planted, monkeypatch: pytest.MonkeyPatch) -> None:
    """Not just some checker: the one that says what went wrong."""
    planted.mistake(monkeypatch)
    violation = play(planted.scenario).violation
    assert violation is not None, "nobody noticed"
    assert violation.check == planted.checker, str(violation)


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda s: s.name)
def test_all_checkers_are_silent_on_a_sound_run(scenario: Scenario) -> None:
    """What raises above raises because of the mistake."""
    outcome = play(scenario)
    assert outcome.violation is None
    assert outcome.report.accepted > 0
    never = {name for name, looks in outcome.report.checks.items() if not looks}
    works = any(operation.do in PARTIES for operation in expand(scenario).operations)
    assert never == (set() if works else OF_PROGRAMS), "only who watches programs has nothing to see without them"


def test_stale_writes_are_tried_and_all_of_them_refused() -> None:
    """Promise 3: a holder that froze for longer than its session lasts writes when it goes on."""
    outcome = play(ONE_LOCK)
    assert outcome.violation is None
    assert outcome.report.stale_writes >= 3


def test_every_standard_checker_has_a_planted_mistake() -> None:
    planted = {planted.checker for planted in PLANTED} | DIRECTED.keys()
    assert {checker.name for checker in standard(World(1), Record())} == planted


def test_the_table_of_the_docs_names_each_checker_with_its_mistakes() -> None:
    guide = (Path(__file__).parents[3] / "docs" / "testing.md").read_text("utf-8")
    rows = re.findall(r"^\| (`[^|]*) \| [^|]* \| (`[^|]*) \|$", guide, re.MULTILINE)
    told = {frozenset(re.findall(r"`(\w+)`", names)): set(re.findall(r"`(\w+)`", broken)) for names, broken in rows}
    planted = [(planted.checker, planted.mistake.__name__) for planted in PLANTED] + list(DIRECTED.items())
    for checker in standard(World(1), Record()):
        (names,) = [names for names in told if checker.name in names]
        assert told[names] == {mistake for name, mistake in planted if name in names}, checker.name


@pytest.mark.parametrize("checker", DIRECTED)
def test_what_no_load_brings_about_is_seen_in_a_directed_scenario(checker: str) -> None:
    """As above."""
    assert catch(DIRECTED[checker]).check == checker


def test_a_mistake_is_told_at_the_moment_it_can_be_seen(monkeypatch: pytest.MonkeyPatch) -> None:
    """Safety is not left to the end: it is where the run stands that helps to find the cause."""
    of_replication.commit_alone(monkeypatch)
    violation = play(QUIET).violation
    assert violation is not None
    assert violation.at < 2.0


def test_a_read_answered_from_a_state_that_lags_is_seen() -> None:
    """The point it was given may be right and the replica not yet there."""
    story, record = Story(Progress()), Record()
    story.accepted[TaskId("T")] = 7
    record.tell(record.ask("a", 1, "submit", "k", 1.0), Done(["T"]), 7)
    read = record.begin_read("b")
    record.end_read(read, 9, 6)
    with pytest.raises(Violation, match="answered from a state at 6; entry 7 was acknowledged"):
        ReadsSeeAcknowledged(story, record).end()
