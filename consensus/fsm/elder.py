"""What the first form of a snapshot left to the order of things."""

TABLES = (
    "counters", "limits", "handlers", "sessions", "client_sessions", "clients", "deaths", "told", "ended",
    "tasks", "schedules", "forgotten", "values", "checkpoints", "groups", "members", "configurations",
    "items", "breakers", "shares", "namespaces", "pauses", "throttles", "run_times", "primitives", "places",
    "remembered", "limiters", "rounds", "arrivals", "votes",
)  # fmt: skip
"""The place of each table in version 1. It never changes: new tables have names only."""
