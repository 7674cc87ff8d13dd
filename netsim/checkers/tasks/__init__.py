"""Checkers for the task lifecycle, from submission to result, including groups and sagas."""
