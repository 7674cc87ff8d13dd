"""Log a peer's progress from startup until it is ready.

Progress is logged whenever the phase changes and every few seconds, but never after the peer has become ready.
"""

import structlog

from quorate.consensus.peer import Peer
from quorate.consensus.status import ReadinessCheck

LOG_INTERVAL_S = 5.0
MB = 1e6
ISLAND_AFTER_S = 5.0
"""A peer that has not reached a quorum this long after startup reports that it is in a minority partition."""

log = structlog.get_logger("quorate.peer")


class StartupReporter:
    """Logs startup phases. `state` describes what the peer recovered from disk, for example "restarted"."""

    def __init__(self, state: str, peer: Peer) -> None:
        self._state = state
        self._peer = peer
        self._started_at = peer.now()
        self._logged_phase = ""
        self._next_log_at = float("-inf")
        self._startup_s: float | None = None

    @property
    def is_done(self) -> bool:
        return self._startup_s is not None

    def poll(self, workers: ReadinessCheck) -> None:
        if self.is_done:
            return
        status = self._peer.status()
        now = self._peer.now()
        if status.ready and workers.ok:
            self._startup_s = now - self._started_at
            log.info("serving", peer=status.peer, state=self._state, duration_s=round(self._startup_s, 1))
            return
        phase = self._phase(now)
        if phase == self._logged_phase and now < self._next_log_at:
            return
        self._logged_phase = phase
        self._next_log_at = now + LOG_INTERVAL_S
        if (download := self._peer.raft.snapshot_download) is not None:
            received, total = download
            waiting_for = f"snapshot ({received / MB:.1f} of {total / MB:.1f} MB received)"
        else:
            checks = {**status.checks, "workers": workers}
            waiting_for = "; ".join(f"{name}: {check.detail}" for name, check in checks.items() if not check.ok)
        lag = self._peer.raft.lag
        log.info(phase, state=phase if phase == "island" else self._state, lag=lag, waiting_for=waiting_for)

    def _phase(self, now: float) -> str:
        if not self._peer.raft.bootstrapped:
            return "waiting" if self._peer.raft.snapshot_download is None else "catching_up"
        return "island" if min(self._peer.isolated_s, now - self._started_at) >= ISLAND_AFTER_S else "catching_up"

    @property
    def check(self) -> ReadinessCheck:
        """The startup entry of the readiness report. It is informational and always passes."""
        if self._startup_s is None:
            return ReadinessCheck(True, f"{self._state}, {self._logged_phase.replace('_', ' ') or 'starting'}")
        return ReadinessCheck(True, f"{self._state}, ready after {self._startup_s:.1f} s")
