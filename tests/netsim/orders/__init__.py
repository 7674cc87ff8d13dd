"""A workload that takes orders on both sides of a network partition and then checks that a ledger balances.

Invariants:
- Each order writes a line to a ledger outside the cluster. The checks rely on that ledger, not on the peers' own
  reports.
- A till (a point-of-sale client) submits only to its local peer, even during a network partition. Web clients submit to
  any peer. Some orders arrive from both kinds of client with the same idempotency key.
- Handlers protect their writes as user code must: with the fencing token or, in a minority partition, with an
  idempotency key or a compensation.
"""
