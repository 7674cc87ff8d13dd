"""Keeps this peer's session alive and knows, by its own clock alone, until when it may be trusted.

Laws:
- The session is trusted from the moment an opening or renewal was *sent*, for its TTL less the clock-rate bound: the
cluster counts the TTL
  from when it stamped the entry, which is later; so trust ends here before the cluster may give away what the session
  holds.
- No two wall clocks are compared.

A life that the state takes for an earlier one gets a later number.

The lives of a new data folder are numbered from the wall clock. If that is behind now (a machine without a battery),
or was ahead when the folder before was made, the state refuses all that this peer says as a late word of the dead.

Laws:
- Only a life that never had a session does this, so it holds nothing. One that was really replaced stays refused.
- The new number is durable before anything is said under it.
"""

from collections.abc import Callable
from typing import Protocol

from msgspec.structs import replace

from quorate.consensus.execution.load import LoadMeter
from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import (
    CloseSession,
    Command,
    Done,
    OpenSession,
    Outcome,
    PeerDescriptor,
    Refused,
    RenewSession,
)
from quorate.consensus.protocol.ports import Ports
from quorate.consensus.raft import Raft
from quorate.consensus.replica.proposer import Proposer, Reply
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker

RETRY_S = 0.1
"""Pause after a refused or unanswered opening."""


class Holding(Protocol):
    """The attempts of this peer."""

    def on_lease_lost(self) -> None:
        """The session is trusted no more."""


class Surroundings(Protocol):
    """What this needs of its peer."""

    ticker: Ticker
    settings: PeerSettings
    ports: Ports
    proposer: Proposer
    meter: LoadMeter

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
        self._in_flight = False
        self._closing = False
        self._trusted_until = float("-inf")
        self._was_trusted = False
        self._next_at = float("-inf")
        self._info: PeerDescriptor | None = None
        self._slots = 0

    def trusted(self, now: float) -> bool:
        return now < self._trusted_until

    def describe(self, info: PeerDescriptor) -> None:
        """What the session says of this peer; a change is told at once."""
        if info == self._info:
            return
        self._info = info
        self._slots = info.slots
        self._open = False
        self._next_at = float("-inf")
        self._peer.ticker.request_tick()

    def resend_descriptor(self) -> None:
        """What it says of its handlers may not have been said in full: newer words need a higher feature level."""
        if self._info is not None and (self._info.declared or self._info.versions):
            self._info = replace(self._info)  # another one: what is on its way was said in older words
            self._open = False
            self._next_at = float("-inf")

    @property
    def info(self) -> PeerDescriptor | None:
        return self._info

    def distrust(self, now: float) -> None:
        """Trust it no more until the cluster has answered again."""
        self._trusted_until = min(self._trusted_until, now)
        if self._was_trusted:
            self._was_trusted = False
            self._notify_lease_lost()

    @property
    def slots(self) -> int:
        return self._slots

    def resize(self, slots: int, now: float) -> None:
        """How many attempts this peer can hold. Growth is told at once, shrinking with the next renewal."""
        if slots > self._slots:
            self._next_at = min(self._next_at, now)
            self._peer.ticker.request_tick()
        self._slots = slots

    def step(self, now: float) -> None:
        if self._was_trusted and now >= self._trusted_until:
            self._was_trusted = False
            self._notify_lease_lost()
        if now < self._next_at or self._in_flight or self._closing or self._info is None:
            return
        self._in_flight = True
        self._next_at = now + self._settings.session_renew_s
        told = self._info
        deadline = now + self._settings.session_ttl_s
        self._propose(self._command(now), deadline, lambda outcome, _: self._on_outcome(outcome, now, told))

    def _command(self, now: float) -> Command:
        assert self._info is not None
        me, ttl_ms = self._settings.me, int(self._settings.session_ttl_s * 1000)
        if self._open:
            return RenewSession(me, self._peer.proposer.incarnation, self._slots, self._peer.meter.load(now))
        return OpenSession(me, self._peer.proposer.incarnation, ttl_ms, self._info)

    def _propose(self, command: Command, deadline: float, reply: Reply) -> None:
        self._peer.ports.failpoints.hit("session.renew")
        self._peer.proposer.propose_reserved(command, deadline, reply)

    def _notify_lease_lost(self) -> None:
        self._peer.ports.failpoints.hit("session.lost")
        self._peer.attempts.on_lease_lost()

    def _on_outcome(self, outcome: Outcome, sent_at: float, told: PeerDescriptor | None) -> None:
        self._in_flight = False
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
        self._peer.ticker.request_tick_at(self.wake_at())

    def close(self, deadline: float, reply: Reply) -> None:
        """Leave in peace: what is still held is put back at once, without counting as a death."""
        self._closing = True
        self._propose(CloseSession(self._settings.me, self._peer.proposer.incarnation), deadline, reply)

    def wake_at(self) -> float:
        if self._info is None or self._closing:
            return float("inf")
        wake = float("inf") if self._in_flight else self._next_at
        return self._trusted_until if self._was_trusted and self._trusted_until < wake else wake


JUMP_BITS = 16
"""Far, and by chance: past lives of the old folder that the state has not heard yet, and apart from another new one."""


class IncarnationDependencies(Protocol):
    """What this needs of its peer."""

    machine: StateMachine
    ports: Ports
    proposer: Proposer
    raft: Raft


class IncarnationAdvancer:
    def __init__(self, peer: IncarnationDependencies) -> None:
        self._peer = peer
        self._chosen = peer.proposer.incarnation

    def advance(self) -> None:
        peer = self._peer
        newest = peer.machine.latest_incarnation(peer.proposer.me)
        if newest <= self._chosen:
            return  # the new number is on its way to the disk
        chosen = self._chosen = newest + (1 << JUMP_BITS) + peer.ports.entropy.getrandbits(JUMP_BITS)
        peer.raft.advance_incarnation(chosen, lambda: peer.proposer.change_incarnation(chosen))
