"""Run workflow functions on a worker. See `DESIGN.md`."""
