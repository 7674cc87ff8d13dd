"""Tests of `quorate.scheduling.workflows`."""
