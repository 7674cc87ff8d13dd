"""Count and log rejected peer connections and frames.

Every rejection is counted. Each combination of address and reason is logged at most once per 15 minutes to prevent log
flooding.
"""

from collections import Counter, OrderedDict

import structlog

LOG_INTERVAL_S = 900.0
MAX_TRACKED = 1024

log = structlog.get_logger(__name__)


class RejectionLog:
    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        """Number of rejections by reason code."""
        self._logged: OrderedDict[tuple[str, str], float] = OrderedDict()

    def record(self, now: float, address: str, code: str, detail: str) -> None:
        """Record a rejection at monotonic time `now`."""
        self.counts[code] += 1
        key = (address, code)
        last = self._logged.get(key)
        if last is not None and now - last < LOG_INTERVAL_S:
            return
        self._logged.pop(key, None)
        self._logged[key] = now
        if len(self._logged) > MAX_TRACKED:
            self._logged.popitem(last=False)
        log.warning("transport.rejected", address=address, reason=code, detail=detail)
