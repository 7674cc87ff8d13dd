"""Tests of the simulated environment and its faults."""
