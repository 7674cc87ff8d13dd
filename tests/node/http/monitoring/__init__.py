"""Tests of the task statistics and the cluster timeline."""
