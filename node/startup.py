"""Log a peer's progress from startup until it is ready.

Progress is logged whenever the phase changes and every few seconds, but never after the peer has become ready.
"""

from collections.abc import Callable

import msgspec
import structlog

from quorate.consensus.status import PeerStatus, ReadinessCheck

LOG_INTERVAL_S = 5.0
MB = 1e6
ISLAND_AFTER_S = 5.0
"""A peer that has not reached a quorum this long after startup reports that it is in a minority partition."""

log = structlog.get_logger("quorate.peer")


class CatchUpProgress(msgspec.Struct, frozen=True):
    """How far a starting peer has caught up.

    Attributes:
        isolated_s: Seconds since the last contact with a quorum, or None if the peer has not joined a cluster yet.
        snapshot_progress: Received and total bytes of the incoming snapshot, if there is one.
    """

    isolated_s: float | None
    snapshot_progress: tuple[int, int] | None


class StartupReporter:
    """Logs startup phases. `state` describes what the peer recovered from disk, for example "restarted"."""

    def __init__(
        self,
        state: str,
        status: Callable[[], PeerStatus],
        progress: Callable[[], CatchUpProgress],
        now: Callable[[], float],
    ) -> None:
        self._state = state
        self._status = status
        self._progress = progress
        self._now = now
        self._started_at = now()
        self._logged_phase = ""
        self._next_log_at = float("-inf")
        self._startup_s: float | None = None

    @property
    def is_done(self) -> bool:
        return self._startup_s is not None

    def poll(self) -> None:
        if self.is_done:
            return
        status, now = self._status(), self._now()
        if status.ready:
            self._startup_s = now - self._started_at
            log.info("serving", state=self._state, duration_s=round(self._startup_s, 1))
            return
        progress = self._progress()
        phase = self._phase(progress, now)
        if phase == self._logged_phase and now < self._next_log_at:
            return
        self._logged_phase, self._next_log_at = phase, now + LOG_INTERVAL_S
        if progress.snapshot_progress is not None:
            received, total = progress.snapshot_progress
            waiting_for = f"snapshot ({received / MB:.1f} of {total / MB:.1f} MB received)"
        else:
            waiting_for = "; ".join(f"{name}: {check.detail}" for name, check in status.checks.items() if not check.ok)
        lag = next((member.replication_lag for member in status.members if member.id == status.peer), None)
        log.info(phase, state=phase if phase == "island" else self._state, lag=lag, waiting_for=waiting_for)

    def _phase(self, progress: CatchUpProgress, now: float) -> str:
        if progress.isolated_s is None and progress.snapshot_progress is None:
            return "waiting"
        isolated_s = 0.0 if progress.isolated_s is None else progress.isolated_s
        return "island" if min(isolated_s, now - self._started_at) >= ISLAND_AFTER_S else "catching_up"

    @property
    def check(self) -> ReadinessCheck:
        """The startup entry of the readiness report. It is informational and always passes."""
        if self._startup_s is None:
            return ReadinessCheck(True, f"{self._state}, {self._logged_phase.replace('_', ' ') or 'starting'}")
        return ReadinessCheck(True, f"{self._state}, ready after {self._startup_s:.1f} s")
