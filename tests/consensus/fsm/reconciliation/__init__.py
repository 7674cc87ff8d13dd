"""Tests for `quorate.consensus.fsm.reconciliation`."""
