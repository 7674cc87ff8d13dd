"""Commands for locks, elections, barriers and other coordination primitives."""
