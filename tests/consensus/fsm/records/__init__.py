"""Tests for `quorate.consensus.fsm.records`."""
