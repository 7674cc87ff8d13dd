"""The cost budget, which limits the work that a task needs. CONTRIBUTING.md explains how to use it."""
