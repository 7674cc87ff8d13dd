"""Tests for `quorate.consensus.fsm.store`."""
