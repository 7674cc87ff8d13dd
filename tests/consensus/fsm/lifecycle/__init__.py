"""Tests of the bookkeeping that accompanies state transitions."""
