"""Tests for the task model and the scheduling rules."""
