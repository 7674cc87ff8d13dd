"""Checkers for tasks that run on the minority side of a network partition, and for merging their results later."""
