"""Tests of the simulator, and tests of whole clusters that run in it."""
