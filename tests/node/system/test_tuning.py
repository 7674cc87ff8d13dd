"""Tests for the garbage collector tuning of a standalone peer."""

import gc
import weakref

from quorate.consensus.fsm import StateMachine
from quorate.node.system.tuning import collect_replaced_state, tune_gc


def test_state_that_was_frozen_at_startup_is_freed_once_it_is_replaced() -> None:
    thresholds = gc.get_threshold()
    machine = StateMachine()
    store = weakref.ref(machine._store)
    try:
        tune_gc()
        del machine
        gc.collect()
        assert store() is not None, "without this, `collect_replaced_state` would be unnecessary"
        collect_replaced_state()
        assert store() is None
    finally:
        gc.set_threshold(*thresholds)
