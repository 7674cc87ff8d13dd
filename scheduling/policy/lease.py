"""For how long a life sign may be trusted (promise 4).

Law: counted from before it was sent, by the holder's own clock, less the bound within which the rates of two clocks
differ: so trust ends before the cluster may give away what hangs on it. No two wall clocks are compared.
"""

CLOCK_DRIFT_BOUND = 0.05


def safe_lease_s(ttl_s: float) -> float:
    """Seconds after it was sent."""
    return ttl_s * (1 - CLOCK_DRIFT_BOUND)
