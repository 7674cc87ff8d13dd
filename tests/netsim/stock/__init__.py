"""Run unmodified PySyncObj 0.3.17 under the same simulated faults and invariants as Quorate."""
