"""Decide when to transfer leadership and to whom, automatically or on an operator's request.

Invariants:

- A stopping or draining leader transfers immediately. A leader that is slow or in a less preferred region first serves
  for `min_tenure_s`, which prevents flapping.
- A leader counts as slow only after several seconds of bad reports, and transfers only to a much healthier peer. If all
  peers are slow, the leader does not change. A disk that stops altogether is handled by `raft/disk_watchdog.py`.
- A manual transfer succeeds when the requesting peer sees the new leader. The leader rejects a target that cannot take
  over quickly.
- An operator's transfer request is not resent to the same leader, because every transfer attempt blocks writes.
"""

from collections.abc import Callable, Iterable
from math import inf
from typing import NamedTuple

import msgspec

from quorate.consensus.execution.drain import is_drained
from quorate.consensus.protocol.commands import Done, Outcome, Refused, Unknown
from quorate.consensus.protocol.messages import TransferLeader, TransferLeaderReply
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.replica.replica import Replica

CHECK_INTERVAL_S = 1.0
LEAVING_RETRY_S = 3.0
"""How often a stopping or draining leader tries to transfer leadership. Each attempt briefly blocks writes."""
STABLE_S = 4.0
"""How long a peer must stay healthy or slow before that affects a transfer."""
REPORT_TTL_INTERVALS = 3
"""A status report is ignored once this many later ones should have arrived."""
MIN_IMPROVEMENT = 4.0
MAX_SUCCESSOR_LAG = 1_000
"""The maximum replication lag of a successor, in entries. Writes are blocked while it catches up."""


class HealthSample(NamedTuple):
    slowness: float
    """The larger of two ratios: disk latency to its threshold, and event-loop lag to its threshold.

    A peer counts as slow if this value is 1 or more.
    """
    since: float
    """The time since which the peer has been continuously healthy or continuously slow."""
    at: float


class TransferPolicy:
    """Transfers leadership away from a leader that is departing, slow or in a less preferred region."""

    def __init__(self, replica: Replica, is_clock_in_sync: Callable[[PeerId], bool]) -> None:
        self._is_clock_in_sync = is_clock_in_sync
        self._replica = replica
        self._rules = replica.settings.leadership
        self._report_ttl_s = REPORT_TTL_INTERVALS * replica.settings.max_silence_s
        self._samples: dict[PeerId, HealthSample] = {}
        self._leads_since: float | None = None
        self._check_at = -inf
        self._was_leaving = False

    @property
    def leaving(self) -> bool:
        """Whether this peer is stopping or draining, and therefore should not lead."""
        replica = self._replica
        return replica.stopping or (bool(replica.machine.pauses) and is_drained(replica.machine, replica.settings.me))

    def record_health(self, peer: PeerId, flush_ms: int, loop_lag_ms: int, now: float) -> None:
        """Record the disk latency and event-loop lag of any peer, including this one."""
        rules = self._rules
        before = self._samples.get(peer)
        slowness = max(flush_ms / rules.max_fsync_ms, loop_lag_ms / rules.max_loop_lag_ms)
        is_recent = before is not None and now - before.at < self._report_ttl_s
        unchanged = before is not None and is_recent and (before.slowness < 1) == (slowness < 1)
        self._samples[peer] = HealthSample(slowness, before.since if before is not None and unchanged else now, now)

    def reset(self) -> None:
        """Reset the timer that measures how long this peer has led. This is called when it is not the leader."""
        self._leads_since = None
        self._check_at = -inf

    def step(self, now: float) -> None:
        """Start a transfer if one is warranted. Call this only on the leader."""
        leaving = self.leaving
        if now < self._check_at and leaving == self._was_leaving:
            return
        self._was_leaving = leaving
        if self._leads_since is None:
            self._leads_since = now
        self._check_at = now + (LEAVING_RETRY_S if leaving else CHECK_INTERVAL_S)
        if leaving:
            self.transfer(now)
        elif now - self._leads_since >= self._rules.min_tenure_s:
            self._transfer_if_better_exists(now)

    def transfer(self, now: float) -> bool:
        """Transfer leadership to the best candidate. Return False if there is none or a transfer is in progress."""
        candidates = list(filter(self._is_clock_in_sync, self.candidates())) or self.candidates()
        return self._transfer_to_best([peer for peer in candidates if not self._is_slow(peer, now)] or candidates)

    def candidates(self) -> list[PeerId]:
        """Return the connected, undrained voters that are nearly caught up."""
        raft = self._replica.raft
        machine = self._replica.machine
        connected = [peer for peer in raft.connected_peers() if raft.is_voter(peer) and not is_drained(machine, peer)]
        sound = self._replica.divergence.sound_voters()
        return [
            peer
            for peer in connected
            if peer in sound and raft.last_index - raft.match_index(peer) <= MAX_SUCCESSOR_LAG
        ]

    def _transfer_if_better_exists(self, now: float) -> None:
        me = self._replica.settings.me
        samples = self._samples
        if (own := samples.get(me)) is None:
            return
        if own.slowness < 1:
            healthy = self._healthy_candidates(now, self._rules.min_tenure_s)
            self._transfer_to_best([peer for peer in healthy if self._region_rank(peer) < self._region_rank(me)])
        elif now - own.since >= STABLE_S:
            healthy = self._healthy_candidates(now, STABLE_S)
            threshold = own.slowness / MIN_IMPROVEMENT
            self._transfer_to_best([peer for peer in healthy if samples[peer].slowness <= threshold])

    def _healthy_candidates(self, now: float, for_s: float) -> list[PeerId]:
        """Return the candidates that have been healthy for at least `for_s` seconds."""
        healthy = [peer for peer in self.candidates() if self._is_clock_in_sync(peer) and not self._is_slow(peer, now)]
        return [peer for peer in healthy if now - self._samples[peer].since >= for_s]

    def _is_slow(self, peer: PeerId, now: float) -> bool:
        """Return whether a peer is slow or has stopped reporting."""
        sample = self._samples.get(peer)
        return sample is None or sample.slowness >= 1 or now - sample.at >= self._report_ttl_s

    def _region_rank(self, peer: PeerId) -> int:
        """Return the position of a peer's region in the preference list. Lower is better."""
        session = self._replica.machine.sessions.get(peer)
        regions = self._rules.regions
        region = "" if session is None else session.info.region
        return regions.index(region) if region in regions else len(regions)

    def _transfer_to_best(self, peers: Iterable[PeerId]) -> bool:
        """Transfer to the most up-to-date peer in the most preferred region."""
        raft = self._replica.raft
        best = min(peers, key=lambda peer: (self._region_rank(peer), -raft.match_index(peer)), default=None)
        return best is not None and raft.transfer(best)


MAX_PENDING = 64
"""The maximum number of pending transfer requests per peer."""
RESEND_S = 0.1
"""The delay before retrying a request that reached a peer that was not the leader."""


class PendingTransfer(msgspec.Struct):
    to: PeerId
    """The target peer, or "" for the best candidate."""
    previous_leader: PeerId | None
    """The leader at the time of the request."""
    deadline: float
    reply: Reply
    sent_to: tuple[PeerId, int] | None = None
    """The leader and term to which the request was sent."""
    check_at: float = -inf


class ManualTransfers:
    """Forwards an operator's transfer request to the leader and waits for the new leader."""

    def __init__(self, replica: Replica, policy: TransferPolicy) -> None:
        self._replica = replica
        self._policy = policy
        self._pending: dict[int, PendingTransfer] = {}
        self._number = 0

    def request(self, to: PeerId, deadline: float, reply: Reply) -> None:
        """Request a transfer to the peer `to`, or to the best candidate if it is empty.

        The result is the new leader.
        """
        if len(self._pending) >= MAX_PENDING:
            reply(Refused("overloaded", f"{MAX_PENDING} leadership transfers are already pending; retry later"), 0)
            return
        self._number += 1
        self._pending[self._number] = PendingTransfer(to, self._replica.raft.leader, deadline, reply)
        self._replica.ticker.request_tick()

    def step(self, now: float) -> None:
        for number, pending in list(self._pending.items()):
            self._replica.ticker.request_tick()
            outcome = self._advance(number, pending, now)
            if outcome is not None and self._pending.pop(number, None) is not None:
                pending.reply(outcome, self._replica.raft.applied_index)

    def wake_at(self) -> float:
        if not self._pending:
            return inf
        if self._replica.raft.leader is None:  # The election of a leader triggers a step.
            return min([pending.deadline for pending in self._pending.values()])
        return min([min(self._check_time(pending), pending.deadline) for pending in self._pending.values()])

    def _check_time(self, pending: PendingTransfer) -> float:
        """Return when to examine a request again. A transfer in progress waits for the target's flushes."""
        return pending.check_at + (self._replica.raft.flush_allowance_s if pending.sent_to else 0.0)

    def _advance(self, number: int, pending: PendingTransfer, now: float) -> Outcome | None:
        raft = self._replica.raft
        leader = raft.leader
        term = raft.term
        pending.previous_leader = pending.previous_leader or leader
        if leader is not None and (leader == pending.to or (not pending.to and leader != pending.previous_leader)):
            return Done([leader])
        if now >= pending.deadline:
            unknown = Unknown("the leadership transfer did not finish before the timeout")
            return unknown if pending.sent_to else Refused("no_quorum", "the cluster has no leader")
        if leader is None or now < self._check_time(pending):
            return None
        if pending.sent_to == (leader, term):
            return Unknown(f"{leader} is still the leader after the transfer request")
        pending.check_at = now + 2 * self._replica.settings.election_max_s
        pending.sent_to = (leader, term)
        self._replica.send(leader, TransferLeader(number, pending.to))
        return None

    # --- on the leader

    def on_request(self, sender: PeerId, message: TransferLeader) -> None:
        is_leader = self._replica.raft.leading
        reason = self._begin(message.to, self._replica.now()) if is_leader else ""
        self._replica.send(sender, TransferLeaderReply(message.number, is_leader, reason))

    def _begin(self, to: PeerId, now: float) -> str:
        """Start a transfer. Return "" on success, or the reason why it is not possible."""
        raft = self._replica.raft
        if not raft.accepting:
            return "a leadership transfer is already in progress"
        if not to:
            return "" if self._policy.transfer(now) else "no other voter can become leader"
        if to in self._policy.candidates() and raft.transfer(to):
            return ""
        if to not in raft.connected_peers():
            return f"{to} is not connected to the leader"
        if is_drained(self._replica.machine, to):
            return f"{to} is drained; resume it first"
        return f"{to} is too far behind the leader" if raft.is_voter(to) else f"{to} is not a voter"

    def on_reply(self, sender: PeerId, message: TransferLeaderReply) -> None:
        pending = self._pending.get(message.number)
        if pending is None or pending.sent_to is None or pending.sent_to[0] != sender:
            return
        if not message.is_leader:
            pending.sent_to = None
            pending.check_at = self._replica.now() + RESEND_S
        elif message.reason:
            del self._pending[message.number]
            pending.reply(Refused("cannot_take_over", message.reason, "to"), 0)
