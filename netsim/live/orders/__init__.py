"""A workload that takes orders on both sides of a partition and then checks that a ledger balances.

Invariants:
- Each order writes a line to a ledger outside the cluster. The checks rely on that ledger, not on the peers' own
  reports.
- A till submits only to its local peer, even during a partition. Web clients submit to any peer. Some orders arrive
  through both under the same key.
- Handlers protect their writes as user code must: with the fencing token or, in a minority partition, with an
  idempotency key or a compensation.
"""
