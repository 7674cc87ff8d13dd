"""Tests for `quorate.consensus.fsm.queries`."""
