"""The one transition table."""

from quorate.scheduling.model.lifecycle import EVENT_DESCRIPTIONS, TRANSITIONS, is_valid_transition, to_mermaid
from quorate.scheduling.model.task import TERMINAL_STATES, State


def test_the_table_has_every_state_and_only_known_moments() -> None:
    assert set(TRANSITIONS) == {None, *State}
    assert {moment for moments in TRANSITIONS.values() for moment in moments} == set(EVENT_DESCRIPTIONS)


def test_every_state_can_be_reached_and_every_live_one_can_end() -> None:
    reached = {after for moments in TRANSITIONS.values() for states in moments.values() for after in states}
    assert reached == set(State)
    for state in set(State) - TERMINAL_STATES:
        assert is_valid_transition(state, "cancelled", State.CANCELLED)


def test_what_succeeded_stays_so_unless_an_island_overrules_it_and_other_ends_may_lead_to_a_fresh_round() -> None:
    assert set(TRANSITIONS[State.SUCCEEDED]) == {"reconciled"}
    assert set(TRANSITIONS[State.FAILED]) == set(TRANSITIONS[State.CANCELLED]) == {"again", "reconciled"}


def test_nothing_runs_unless_it_was_ready_or_an_island_had_run_it() -> None:
    before = {
        (state, moment)
        for state in TRANSITIONS
        for moment in EVENT_DESCRIPTIONS
        if is_valid_transition(state, moment, State.RUNNING)
    }
    granted = {state for state, moment in before if state is not State.RUNNING and moment != "reconciled"}
    assert granted == {State.READY}


def test_the_diagram_has_every_arrow() -> None:
    arrows = [line for line in to_mermaid().splitlines() if ": " in line]
    assert len(arrows) == sum(len(states) for moments in TRANSITIONS.values() for states in moments.values())
    assert "    ready --> running: running" in arrows
    assert "    [*] --> ready: submitted" in arrows
