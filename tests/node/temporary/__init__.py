"""Tests of the process of a temporary peer."""
