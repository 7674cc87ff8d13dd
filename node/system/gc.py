"""Python's garbage collector, set for a process that is nothing but a peer.

Law: only who owns the process asks for this. What lives at that moment is never collected again, so a peer inside
somebody's program would make that program leak.
"""

import gc

GC_THRESHOLDS = (10_000, 20, 50)
"""Requests and operations leave no cycles behind, so looking for some after every 700 new objects, as Python does,
finds nothing: 9 to 13 % of a busy peer's CPU time, 4 % with these.
"""


def tune_gc() -> None:
    """What was loaded lives long: a full collection need not walk it each time (it would stall the loop)."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
