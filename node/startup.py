"""From the start of a peer until it serves: what it waits for and how far it has come, in its log.

Law: told when it changes and every few seconds, and never again once the peer has served.
"""

from collections.abc import Callable

import msgspec
import structlog

from quorate.consensus.status import PeerStatus, ReadinessCheck

POLL_INTERVAL_S = 0.25
LOG_INTERVAL_S = 5.0
MB = 1e6
ISLAND_AFTER_S = 5.0
"""A member that has heard no majority for so long after its start begins on an island."""

log = structlog.get_logger("quorate.peer")


class CatchUpProgress(msgspec.Struct, frozen=True):
    """`alone_s`: seconds since a majority was heard; None while the peer belongs to no cluster. `fetching`: of a
    snapshot, (bytes received, bytes in all); None if none is coming."""

    isolated_s: float | None
    snapshot_progress: tuple[int, int] | None


class StartupReporter:
    """`state`: from which it began."""

    def __init__(
        self, state: str, status: Callable[[], PeerStatus], way: Callable[[], CatchUpProgress], now: Callable[[], float]
    ) -> None:
        self._state = state
        self._status = status
        self._progress = way
        self._now = now
        self._started_at = now()
        self._logged_phase = ""
        self._next_log_at = float("-inf")
        self._startup_s: float | None = None

    def poll(self) -> None:
        if self._startup_s is not None:
            return
        status, now = self._status(), self._now()
        if status.ready:
            self._startup_s = now - self._started_at
            log.info("serving", state=self._state, took_s=round(self._startup_s, 1))
            return
        way = self._progress()
        phase = self._phase(way, now)
        if phase == self._logged_phase and now < self._next_log_at:
            return
        self._logged_phase, self._next_log_at = phase, now + LOG_INTERVAL_S
        if way.snapshot_progress is not None:
            received, total = way.snapshot_progress
            waits = f"a snapshot, {received / MB:.1f} of {total / MB:.1f} MB are here"
        else:
            waits = "; ".join(f"{name}: {check.detail}" for name, check in status.checks.items() if not check.ok)
        behind = next((member.behind for member in status.members if member.id == status.peer), None)
        log.info(phase, state=phase if phase == "island" else self._state, behind=behind, waits_for=waits)

    def _phase(self, way: CatchUpProgress, now: float) -> str:
        if way.isolated_s is None and way.snapshot_progress is None:
            return "waiting"
        alone_s = 0.0 if way.isolated_s is None else way.isolated_s
        return "island" if min(alone_s, now - self._started_at) >= ISLAND_AFTER_S else "catching_up"

    @property
    def check(self) -> ReadinessCheck:
        """Shown with readiness, which it does not decide."""
        if self._startup_s is None:
            return ReadinessCheck(True, f"{self._state}, {self._logged_phase.replace('_', ' ') or 'starting'}")
        return ReadinessCheck(True, f"{self._state}, served {self._startup_s:.1f} s after its start")
