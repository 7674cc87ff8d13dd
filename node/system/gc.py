"""Garbage collector tuning for a standalone peer.

Invariant: embedded peers never use it. Frozen objects are never collected, so the application would leak memory.
"""

import gc

GC_THRESHOLDS = (10_000, 20, 50)
"""Requests create no reference cycles, so frequent collections find nothing.

These thresholds reduce collection from 9-13% of a busy peer's CPU time to 4%.
"""


def tune_gc() -> None:
    """Freeze the objects loaded at startup, so that full collections do not stall the event loop."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
