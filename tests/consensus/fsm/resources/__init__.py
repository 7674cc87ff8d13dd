"""Tests for `quorate.consensus.fsm.resources`."""
