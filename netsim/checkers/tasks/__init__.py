"""Checkers for the task lifecycle, from submission to result."""
