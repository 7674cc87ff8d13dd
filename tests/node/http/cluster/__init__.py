"""Tests of the cluster administration and monitoring endpoints."""
