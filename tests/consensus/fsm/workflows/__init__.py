"""Tests of the rules for workflows."""
