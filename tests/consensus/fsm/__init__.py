"""Tests for the replicated state machine."""
