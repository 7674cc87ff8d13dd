"""The rules for the history: the rows of ended tasks, archived records, their retention and their purge.

Each peer stores the rows in its own database. The state machine decides which rows exist and when they expire, and
keeps the newest ones for a few seconds. `store/history.py` has the tables.
"""
