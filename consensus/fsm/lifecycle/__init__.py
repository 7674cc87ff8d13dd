"""The steps from which the rules of both tasks and workflows are built: state transitions and their bookkeeping."""
