"""Lower the GIL switch interval so that CPU-bound handlers cannot starve the event loop.

Invariant: the event loop must run within a fraction of a heartbeat interval, or the peer loses its leadership.

With 16 CPU-bound threads, the loop competes with all of them for the GIL after every system call.
`bench/switch_interval.py` measured the effect on 2 cores with Python 3.11:

| Interval       | Timer lag p50 / p99   | Socket round trip p99 | Handler throughput |
|----------------|-----------------------|-----------------------|--------------------|
| 5 ms (default) | 81-183 / 607-1,071 ms | 408-430 ms            | 100%               |
| 1 ms           | 21-30 / 180-183 ms    | 124-177 ms            | 82-89%             |
| 0.5 ms         | 12-14 / 85 ms         | 59-66 ms              | 78-82%             |
| 0.2 ms         | 7-8 / 46-57 ms        | 27-43 ms              | 69-75%             |
| 0.1 ms         | 5-7 / 32-45 ms        | 23-32 ms              | 65-67%             |

The default exceeds the 600 ms election timeout. At 0.2 ms, p99 lag is half of a 100 ms heartbeat, and lower values gain
little. Short handlers are unaffected: a no-op takes 7 microseconds at any interval. CPU-bound handlers can avoid the
slowdown with `isolation="process"`.
"""

import sys

SWITCH_INTERVAL_S = 0.0002


def shorten_switch_interval() -> None:
    """Lower the process-wide switch interval, unless it is already short enough."""
    if sys.getswitchinterval() > SWITCH_INTERVAL_S:
        sys.setswitchinterval(SWITCH_INTERVAL_S)
