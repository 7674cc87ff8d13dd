"""Tests for the task state transition table."""

from quorate.scheduling.model.lifecycle import EVENT_DESCRIPTIONS
from quorate.scheduling.model.task import TERMINAL_STATES, State
from tests.scheduling.model.transitions import TRANSITIONS


def test_table_covers_all_states_and_events() -> None:
    assert set(TRANSITIONS) == {None, *State}
    assert {event for events in TRANSITIONS.values() for event in events} == set(EVENT_DESCRIPTIONS)


def test_all_states_are_reachable_and_unfinished_tasks_can_be_cancelled() -> None:
    reached = {after for events in TRANSITIONS.values() for states in events.values() for after in states}
    assert reached == set(State)
    for state in set(State) - TERMINAL_STATES:
        assert State.CANCELLED in TRANSITIONS[state]["cancelled"]


def test_task_leaves_terminal_state_only_by_retry_or_network_partition_reconciliation() -> None:
    assert set(TRANSITIONS[State.SUCCEEDED]) == {"reconciled"}
    assert set(TRANSITIONS[State.FAILED]) == set(TRANSITIONS[State.CANCELLED]) == {"retried", "reconciled"}


def test_task_starts_running_only_from_ready_state_except_when_network_partition_heals() -> None:
    before = {
        (state, event)
        for state in TRANSITIONS
        for event in EVENT_DESCRIPTIONS
        if State.RUNNING in TRANSITIONS[state].get(event, ())
    }
    granted = {state for state, event in before if state is not State.RUNNING and event != "reconciled"}
    assert granted == {State.READY}
