"""Who should lead: decided by whoever does, and carried out by handing on.

Laws:
- Who leaves hands on at once. Everything else can wait: nobody hands on of his own accord before he has led for
  `rest_s`, so that leadership changes at most once in that time, whatever the reasons do.
- A disk or loop counts as slow when all its figures were bad for some seconds, and hands on only to one with much
  better figures: where everybody is slow, everybody stays where he is.

Leadership goes to another peer because somebody asks for it, through whichever peer he asks.

Laws:
- It is done when this peer hears the new leader, not before. A successor that cannot take over soon is refused by the
  leader, and nothing has changed.
- A leader is asked once: while he hands on nobody can write, and asking again would begin that anew.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple, Protocol

from quorate.consensus.execution.drain import is_drained
from quorate.consensus.fsm import StateMachine
from quorate.consensus.leader.health import LeaderHealth
from quorate.consensus.protocol.commands import Done, Outcome, Refused, Unknown
from quorate.consensus.protocol.messages import Message, TransferLeader, TransferLeaderReply
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft import Raft
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker

CHECK_INTERVAL_S = 1.0
LEAVING_RETRY_S = 3.0
"""Until one who leaves tries again: while he does nobody can write."""
STABLE_S = 4.0
"""So long figures must have been good, or bad, to count."""
REPORT_TTL_S = 3.0
"""Figures come every second; what was heard longer ago is forgotten."""
MIN_IMPROVEMENT = 4.0
MAX_SUCCESSOR_LAG = 1_000
"""Entries that a successor may lack: while he catches up nobody can write."""


class HealthSample(NamedTuple):
    slowness: float
    """The worse of its two figures, as a share of what counts as slow."""
    since: float
    """Its burden has been on the same side of 1 since then."""
    at: float


class PolicyDependencies(Protocol):
    """What this needs of its peer."""

    settings: PeerSettings
    machine: StateMachine
    raft: Raft

    @property
    def leaving(self) -> bool: ...


class TransferPolicy:
    def __init__(self, peer: PolicyDependencies, keeps_time: Callable[[PeerId], bool]) -> None:
        """`keeps_time`: false of one whose wall clock is off, and who would therefore hand on at once."""
        self._is_clock_in_sync = keeps_time
        self._peer = peer
        self._rules = peer.settings.leadership
        self._samples: dict[PeerId, HealthSample] = {}
        self._leads_since: float | None = None
        self._check_at = float("-inf")
        self._was_leaving = False
        self.last_transfer = ""
        """Why leadership was handed on last by this peer, and to whom."""

    def record_health(self, peer: PeerId, fitness: LeaderHealth, now: float) -> None:
        """Every second, of each peer and of ourselves."""
        rules, before = self._rules, self._samples.get(peer)
        burden = max(fitness.flush_ms / rules.slow_flush_ms, fitness.loop_lag_ms / rules.loop_lag_ms)
        goes_on = before is not None and now - before.at < REPORT_TTL_S and (before.slowness < 1) == (burden < 1)
        self._samples[peer] = HealthSample(burden, before.since if before is not None and goes_on else now, now)

    def reset(self) -> None:
        """Somebody else leads, or nobody."""
        self._leads_since = None
        self._check_at = float("-inf")

    def step(self, now: float) -> None:
        """While this peer leads."""
        leaving = self._peer.leaving
        if now < self._check_at and leaving == self._was_leaving:
            return
        self._was_leaving = leaving
        if self._leads_since is None:
            self._leads_since = now
        self._check_at = now + CHECK_INTERVAL_S
        if leaving:
            self._check_at = now + LEAVING_RETRY_S
            self.transfer(now, "it leaves")
        elif now - self._leads_since >= self._rules.min_tenure_s:
            self._transfer_if_better_exists(now)

    def transfer(self, now: float, why: str) -> bool:
        """To the fittest there is. False: nobody can take over, or a successor is being told already."""
        able = list(filter(self._is_clock_in_sync, self.candidates())) or self.candidates()
        return self._transfer_to_best([peer for peer in able if not self._is_slow(peer, now)] or able, why)

    def candidates(self) -> list[PeerId]:
        """Voters that could take over without keeping writes waiting for long."""
        raft, machine = self._peer.raft, self._peer.machine
        connected = [peer for peer in raft.connected_peers() if raft.is_voter(peer) and not is_drained(machine, peer)]
        return [peer for peer in connected if raft.last_index - raft.match_index(peer) <= MAX_SUCCESSOR_LAG]

    def _transfer_if_better_exists(self, now: float) -> None:
        me = self._peer.settings.me
        mine = self._samples.get(me)
        if mine is None:
            return
        if mine.slowness >= 1:
            if now - mine.since >= STABLE_S:
                most = mine.slowness / MIN_IMPROVEMENT
                fitter = [
                    peer for peer in self._healthy_candidates(now, STABLE_S) if self._samples[peer].slowness <= most
                ]
                self._transfer_to_best(fitter, "its disk or its loop is slow")
            return
        place = self._region_rank(me)
        nearer = [
            peer for peer in self._healthy_candidates(now, self._rules.min_tenure_s) if self._region_rank(peer) < place
        ]
        self._transfer_to_best(nearer, "another region is preferred")

    def _healthy_candidates(self, now: float, for_s: float) -> list[PeerId]:
        """Those that could take over and have been fit for so long."""
        heard = self._samples
        return [
            peer
            for peer in filter(self._is_clock_in_sync, self.candidates())
            if peer in heard and not self._is_slow(peer, now) and now - heard[peer].since >= for_s
        ]

    def _is_slow(self, peer: PeerId, now: float) -> bool:
        """Or silent."""
        heard = self._samples.get(peer)
        return heard is None or heard.slowness >= 1 or now - heard.at >= REPORT_TTL_S

    def _region_rank(self, peer: PeerId) -> int:
        """Of its region among the preferred ones; less is better."""
        session, regions = self._peer.machine.sessions.get(peer), self._rules.regions
        region = "" if session is None else session.info.region
        return regions.index(region) if region in regions else len(regions)

    def _transfer_to_best(self, peers: Iterable[PeerId], why: str) -> bool:
        """Of the best region the one that lacks least of the log."""
        raft = self._peer.raft
        best = min(peers, key=lambda peer: (self._region_rank(peer), -raft.match_index(peer)), default=None)
        if best is None or not raft.transfer(best):
            return False
        self.last_transfer = f"to {best}: {why}"
        return True


MAX_PENDING = 64
"""Requests that may wait at once."""
RESEND_S = 0.1
"""Pause before a peer is asked again that did not lead yet, or does no more."""


class Surroundings(Protocol):
    """What this needs of its peer."""

    ticker: Ticker
    settings: PeerSettings
    machine: StateMachine
    raft: Raft

    def now(self) -> float: ...

    def send(self, to: PeerId, message: Message) -> bool: ...


class PendingTransfer:
    def __init__(self, to: PeerId, before: PeerId | None, deadline: float, reply: Reply) -> None:
        self.to = to
        """"": to whoever is fittest."""
        self.previous_leader = before
        """Who led when it was asked for."""
        self.deadline = deadline
        self.reply = reply
        self.sent_to: tuple[PeerId, int] | None = None
        """Leader and term that were asked."""
        self.check_at = float("-inf")


class ManualTransfers:
    def __init__(self, peer: Surroundings, succession: TransferPolicy) -> None:
        self._peer = peer
        self._policy = succession
        self._pending: dict[int, PendingTransfer] = {}
        self._number = 0

    def request(self, to: PeerId, deadline: float, reply: Reply) -> None:
        """`to`: "" for whoever is fittest. `Done.value`: who leads now."""
        if len(self._pending) >= MAX_PENDING:
            reply(Refused("overloaded", f"{MAX_PENDING} transfers are waiting here already"), 0)
            return
        self._number += 1
        self._pending[self._number] = PendingTransfer(to, self._peer.raft.leader, deadline, reply)
        self._peer.ticker.request_tick()

    def step(self, now: float) -> None:
        if not self._pending:
            return
        self._peer.ticker.request_tick()
        for number, wish in list(self._pending.items()):
            outcome = self._advance(number, wish, now)
            if outcome is not None and self._pending.pop(number, None) is not None:
                wish.reply(outcome, self._peer.raft.applied_index)

    def wake_at(self) -> float:
        if not self._pending:
            return float("inf")
        if self._peer.raft.leader is None:  # there is nobody to ask, and whoever comes to lead steps this peer
            return min([wish.deadline for wish in self._pending.values()])
        return min([min(wish.check_at, wish.deadline) for wish in self._pending.values()])

    def _advance(self, number: int, wish: PendingTransfer, now: float) -> Outcome | None:
        raft = self._peer.raft
        leader, term = raft.leader, raft.term
        wish.previous_leader = wish.previous_leader or leader
        if leader is not None and (leader == wish.to or (not wish.to and leader != wish.previous_leader)):
            return Done([leader])
        if now >= wish.deadline:
            return Unknown("nobody has taken over yet") if wish.sent_to else Refused("no_quorum", "nobody leads")
        if leader is None or now < wish.check_at:
            return None
        if wish.sent_to == (leader, term):
            return Unknown(f"{leader} was asked to hand on and still leads")
        wish.check_at = now + 2 * self._peer.settings.election_max_s
        wish.sent_to = (leader, term)
        if leader != self._peer.settings.me:
            self._peer.send(leader, TransferLeader(number, wish.to))
            return None
        why = self._begin(wish.to, now)
        return Refused("cannot_take_over", why, "to") if why else None

    # --- the leader's side

    def on_request(self, frm: PeerId, message: TransferLeader) -> None:
        leads = self._peer.raft.leading
        why = self._begin(message.to, self._peer.now()) if leads else ""
        self._peer.send(frm, TransferLeaderReply(message.number, leads, why))

    def _begin(self, to: PeerId, now: float) -> str:
        """Why not; "": it has begun."""
        raft = self._peer.raft
        if not raft.accepting:
            return "leadership is being handed on already"
        if not to:
            return "" if self._policy.transfer(now, "somebody asked for it") else "no other voter could take over"
        if to in self._policy.candidates() and raft.transfer(to):
            return ""
        if to not in raft.connected_peers():
            return f"{to} is not connected to the leader"
        if is_drained(self._peer.machine, to):
            return f"{to} is drained; resume it first"
        return f"{to} lacks too much of the log" if raft.is_voter(to) else f"{to} does not vote yet"

    def on_reply(self, frm: PeerId, message: TransferLeaderReply) -> None:
        wish = self._pending.get(message.number)
        if wish is None or wish.sent_to is None or wish.sent_to[0] != frm:
            return
        if not message.is_leader:
            wish.sent_to, wish.check_at = None, self._peer.now() + RESEND_S
        elif message.reason:
            del self._pending[message.number]
            wish.reply(Refused("cannot_take_over", message.reason, "to"), 0)
