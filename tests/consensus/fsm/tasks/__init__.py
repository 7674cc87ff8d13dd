"""Tests for `quorate.consensus.fsm.tasks`."""
