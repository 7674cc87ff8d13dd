"""Keeps this peer's session alive and knows, by its own clock alone, until when it may be trusted.

Laws:
- The session is trusted from the moment an opening or renewal was *sent*, for its TTL less the clock-rate bound: the
cluster counts the TTL
  from when it stamped the entry, which is later; so trust ends here before the cluster may give away what the session
  holds.
- No two wall clocks are compared.
"""

from collections.abc import Callable
from typing import Protocol

from msgspec.structs import replace

from quorate.consensus.agenda import Agenda
from quorate.consensus.commands import (
    CloseSession,
    Command,
    Done,
    OpenSession,
    Outcome,
    Refused,
    RenewSession,
    SessionInfo,
)
from quorate.consensus.meter import Meter
from quorate.consensus.ports import Ports
from quorate.consensus.proposer import Proposer, Reply
from quorate.consensus.settings import PeerSettings

RETRY_S = 0.1
"""Pause after a refused or unanswered opening."""


class Holding(Protocol):
    """The attempts of this peer."""

    def lost(self) -> None:
        """The session is trusted no more."""


class Surroundings(Protocol):
    """What this needs of its peer."""

    agenda: Agenda
    settings: PeerSettings
    ports: Ports
    proposer: Proposer
    meter: Meter

    @property
    def attempts(self) -> Holding: ...


class Proctor:
    def __init__(self, peer: Surroundings, superseded: Callable[[], None] = lambda: None) -> None:
        """`superseded`: called when a life that never had a session is refused one for its number."""
        self._peer = peer
        self._settings = peer.settings
        self._superseded = superseded
        self._had_session = False
        self._open = False
        self._busy = False
        self._closing = False
        self._trusted_until = float("-inf")
        self._was_trusted = False
        self._next_at = float("-inf")
        self._info: SessionInfo | None = None
        self._slots = 0

    def trusted(self, now: float) -> bool:
        return now < self._trusted_until

    def describe(self, info: SessionInfo) -> None:
        """What the session says of this peer; a change is told at once."""
        if info == self._info:
            return
        self._info = info
        self._slots = info.slots
        self._open = False
        self._next_at = float("-inf")
        self._peer.agenda.call()

    def tell_again(self) -> None:
        """What it says of its handlers may not have been said in full: newer words need a higher feature level."""
        if self._info is not None and (self._info.declared or self._info.versions):
            self._info = replace(self._info)  # another one: what is on its way was said in older words
            self._open = False
            self._next_at = float("-inf")

    @property
    def info(self) -> SessionInfo | None:
        return self._info

    def doubt(self, now: float) -> None:
        """Trust it no more until the cluster has answered again."""
        self._trusted_until = min(self._trusted_until, now)
        if self._was_trusted:
            self._was_trusted = False
            self._lost()

    @property
    def slots(self) -> int:
        return self._slots

    def resize(self, slots: int, now: float) -> None:
        """How many attempts this peer can hold. Growth is told at once, shrinking with the next renewal."""
        if slots > self._slots:
            self._next_at = min(self._next_at, now)
            self._peer.agenda.call()
        self._slots = slots

    def step(self, now: float) -> None:
        if self._was_trusted and now >= self._trusted_until:
            self._was_trusted = False
            self._lost()
        if now < self._next_at or self._busy or self._closing or self._info is None:
            return
        self._busy = True
        self._next_at = now + self._settings.session_renew_s
        told = self._info
        deadline = now + self._settings.session_ttl_s
        self._offer(self._command(now), deadline, lambda outcome, _: self._answered(outcome, now, told))

    def _command(self, now: float) -> Command:
        assert self._info is not None
        me, ttl_ms = self._settings.me, int(self._settings.session_ttl_s * 1000)
        if self._open:
            return RenewSession(me, self._peer.proposer.incarnation, self._slots, self._peer.meter.load(now))
        return OpenSession(me, self._peer.proposer.incarnation, ttl_ms, self._info)

    def _offer(self, command: Command, deadline: float, reply: Reply) -> None:
        self._peer.ports.points.reach("session.renew")
        self._peer.proposer.offer_reserved(command, deadline, reply)

    def _lost(self) -> None:
        self._peer.ports.points.reach("session.lost")
        self._peer.attempts.lost()

    def _answered(self, outcome: Outcome, sent_at: float, told: SessionInfo | None) -> None:
        self._busy = False
        if isinstance(outcome, Done):
            self._open = told is self._info  # otherwise it was described anew meanwhile
            lasts = self._settings.session_ttl_s * (1.0 - self._settings.clock_rate_bound)
            self._trusted_until = max(self._trusted_until, sent_at + lasts)
            self._was_trusted = self._had_session = True
        else:
            self._open = False
            self._next_at = sent_at + RETRY_S
            if isinstance(outcome, Refused) and outcome.reason == "superseded" and not self._had_session:
                self._superseded()
        self._peer.agenda.call_at(self.wake_at())

    def close(self, deadline: float, reply: Reply) -> None:
        """Leave in peace: what is still held is put back at once, without counting as a death."""
        self._closing = True
        self._offer(CloseSession(self._settings.me, self._peer.proposer.incarnation), deadline, reply)

    def wake_at(self) -> float:
        if self._info is None or self._closing:
            return float("inf")
        wake = float("inf") if self._busy else self._next_at
        return self._trusted_until if self._was_trusted and self._trusted_until < wake else wake
