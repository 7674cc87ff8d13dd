"""The steps from which the rules of both tasks and workflows are built: state transitions and their bookkeeping.

Invariant: only this package assigns the state, the reason and the timers of a task.
"""
