"""Compute how long a holder can rely on a lease (see "Lease safety" in `quorate docs concepts/guarantees`).

Invariant: the holder measures the lease on its own clock, starting before it sent the keepalive, and subtracts the
clock drift bound. It therefore stops relying on the lease before the cluster can reassign it. Wall clocks are never
compared.
"""

CLOCK_DRIFT_BOUND = 0.05


def safe_lease_s(ttl_s: float) -> float:
    """Return the seconds for which a lease is safe to use after its keepalive was sent."""
    return ttl_s * (1 - CLOCK_DRIFT_BOUND)
