"""Tests of Quorate's behavior in simulated clusters."""
