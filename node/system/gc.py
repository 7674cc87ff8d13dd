"""Garbage collector tuning for a standalone peer.

Invariant: a peer that is embedded in an application never applies this tuning. It calls `gc.freeze()`, which exempts
all existing objects from collection, so the application could leak memory.
"""

import gc

GC_THRESHOLDS = (10_000, 20, 50)
"""Thresholds that make the garbage collector run less often, because requests create no reference cycles.

They reduce garbage collection from 9-13% of a busy peer's CPU time to 4%.
"""


def tune_gc() -> None:
    """Exempt the objects loaded at startup from garbage collection, so that collections do not stall the loop."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)


def collect_replaced_state() -> None:
    """Free the state machine that a snapshot from the leader has replaced.

    It contains reference cycles, and `tune_gc` has frozen it or made full collections too rare to free it.
    """
    gc.unfreeze()
    tune_gc()
