"""The rules for workflows: journals, signals, updates, children, and the life between attempts.

`store/workflows.py` has the tables, and `records/workflows.py` the records. The package `tasks` builds on this one, so
whatever creates or ends a task is there: `tasks/journal_appends.py` creates children, and `tasks/endings.py` ends a
workflow.
"""
