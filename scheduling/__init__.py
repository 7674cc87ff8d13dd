"""The task model and the scheduling rules: states, dependencies, placement, priority, retries and cron.

Invariant: everything in this package is a pure function of its arguments. It uses no I/O, clocks, randomness, threads
or hash ordering, and it imports no other layer except `quorate.errors`. Callers pass in the current time.
"""
