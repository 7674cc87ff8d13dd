"""Reconciliation of results produced on islands (minority partitions). See `consensus/islands/DESIGN.md`."""
