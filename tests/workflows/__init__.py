"""Tests of workflows on the simulated cluster."""
