"""Tuning of the garbage collector and of imports for a standalone peer.

Invariant: a peer that is embedded in an application never applies this tuning. It calls `gc.freeze()`, which exempts
all existing objects from collection, so the application could leak memory.
"""

import gc
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from quorate.node.system import plugins

GC_THRESHOLDS = (10_000, 20, 50)
"""Thresholds that make the garbage collector run less often, because requests create no reference cycles.

They reduce garbage collection from 9-13% of a busy peer's CPU time to 4%.
"""


@contextmanager
def fast_imports() -> Iterator[None]:
    """Skip the work that importing the peer's libraries would do in vain.

    Imports create little garbage, so the collector is off. structlog imports `rich` if it can, and PySyncObj imports
    `cryptography`, for features that a peer does not use. aiohttp parses the system's CA certificates twice, although
    a peer trusts only its cluster's CA. A plugin may need those certificates, so they are loaded if one is installed.
    """
    hidden = [name for name in ("rich", "cryptography") if name not in sys.modules]
    hides_certificates = "SSL_CERT_FILE" not in os.environ and not plugins.any_installed()
    gc.disable()
    for name in hidden:
        sys.modules[name] = None  # type: ignore[assignment]  # The documented way to make an import fail.
    if hides_certificates:
        os.environ["SSL_CERT_FILE"] = os.devnull
    try:
        yield
    finally:
        if hides_certificates:
            del os.environ["SSL_CERT_FILE"]
        for name in hidden:
            del sys.modules[name]
        gc.freeze()
        gc.enable()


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
