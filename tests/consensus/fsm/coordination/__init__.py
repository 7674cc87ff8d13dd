"""Tests for `quorate.consensus.fsm.coordination`."""
