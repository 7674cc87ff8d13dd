"""Check the expiry of sessions against the leases that their holders rely on, and the recovery that follows.

Invariants:
- An expiry ends a session only if the leader decided it after every lease on that session had run out. In particular,
  it does not end a session that was opened again, or renewed, while the expiry was in flight.
- A leader that has applied its whole log has a timer for every session, and no timer ends before a lease.
"""

from functools import partial

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.events import ClientSessionEvent, Event, PeerFailureEvent, SessionEvent, TaskEvent
from quorate.consensus.raft.core.log import RaftLog
from quorate.netsim.checkers.core.checker import Checker, EventChecker, LedgerChecker
from quorate.netsim.checkers.core.client_record import LeaseGrant
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.netsim.world.host import NEVER, SimHost
from quorate.scheduling.model.task import TERMINAL_STATES, State, TaskId

SessionKey = tuple[bool, str]
"""Whether a session belongs to a peer, and its name."""


class LeasesHonored(Checker):
    trigger = CheckTrigger.STEP

    _appended_at: dict[tuple[int, int], float] = {}
    """The time at which a leader appended each entry, by index and term."""
    _ends: dict[SessionKey, dict[int, float]] = {}
    """The log index of each end of a session, with the time of the decision if it was an expiry."""
    _openings: dict[SessionKey, set[int]] = {}
    """The log indexes at which each session was created."""
    _checked_count: int = 0
    _timers_checked: tuple[int, int] = (0, 0)

    def __post_init__(self) -> None:
        self.world.start_watchers.append(self._watch)

    def _watch(self, host: SimHost) -> None:
        host.live_peer.proctor.on_lease_changed = partial(self._on_peer_lease, host, host.live_peer)

    def _on_peer_lease(self, host: SimHost, peer: Peer, valid_until: float) -> None:
        until = host.clock.world_time(valid_until)
        self.record.lease_grants.append(LeaseGrant(True, host.id, until, peer.machine.index, peer.raft.term))

    def step(self, host: SimHost) -> None:
        raft = host.live_peer.raft
        now = self.world.now
        if raft.leading:
            index = raft.last_index
            while index >= raft.first_of_term and (index, raft.term) not in self._appended_at:
                self._appended_at[index, raft.term] = now
                index -= 1
        if self.event_log.pending:
            self._record_events(raft.log)
        if self._checked_count < len(self.record.lease_grants):
            self._check_grants()
        state = (raft.applied_index, len(self.record.lease_grants))
        is_established = raft.leading and raft.first_of_term < host.live_peer.machine.index
        if is_established and raft.applied_index == raft.last_index and state != self._timers_checked:
            self._timers_checked = state
            self._check_timers(host, host.live_peer)

    def _record_events(self, log: RaftLog) -> None:
        for index, _, event in (indexed for _, events in self.event_log.pending for indexed in events):
            if isinstance(event, SessionEvent | ClientSessionEvent) and event.kind != "renewed":
                key = (True, event.peer) if isinstance(event, SessionEvent) else (False, event.session)
                if event.kind == "opened":
                    self._openings.setdefault(key, set()).add(index)
                elif index not in self._ends.setdefault(key, {}):
                    term = log.term_at(index) if log.has(index) and event.kind == "expired" else 0
                    self._ends[key][index] = self._appended_at.get((index, term), NEVER)
                    self._checked_count = 0

    def _check_grants(self) -> None:
        for grant in self.record.lease_grants[self._checked_count :]:
            index, decided_at = self._end_of(grant)
            if decided_at < grant.until:
                text = f"log entry {index} expires session {grant.session}, but it was appended"
                raise self.violation(f"{text} {grant.until - decided_at:.3f} s before the end of a lease")
        self._checked_count = len(self.record.lease_grants)

    def _end_of(self, grant: LeaseGrant) -> tuple[int, float]:
        """Return the index and decision time of the end of the session that a grant refers to, or (0, infinity)."""
        key = (grant.is_peer, grant.session)
        if key not in self._ends:
            return 0, NEVER
        opened = max((index for index in self._openings[key] if index <= grant.applied), default=0)
        return next((end for end in self._ends[key].items() if end[0] > opened), (0, NEVER))

    def _check_timers(self, host: SimHost, leader: Peer) -> None:
        machine = leader.machine
        leases = leader.leader.leases
        timers = {(True, name): left_s for name, left_s in leases.peer_ttls_s().items()}
        timers |= {(False, name): left_s for name, left_s in leases.client_ttls_s().items()}
        sessions = {(True, name) for name in machine.sessions}
        sessions |= {(False, name) for name, client in machine.coordination.sessions.items() if client.state == "live"}
        for _, name in sorted(sessions - timers.keys()):
            raise self.violation(f"leader {host.id} has no timer for session {name}, which will never expire")
        for grant in [grant for grant in self.record.lease_grants if grant.until > self.world.now]:
            left_s = timers.get((grant.is_peer, grant.session))
            if left_s is None or grant.term > leader.raft.term or self._end_of(grant)[0]:
                continue
            if (early_s := grant.until - host.clock.world_time(leader.now() + left_s)) > 0:
                text = f"the timer of leader {host.id} for session {grant.session} ends {early_s:.3f} s before a lease"
                raise self.violation(text)


class SessionsSettle(Checker):
    """After healing, every peer has a valid lease, and the sessions that no client renews have expired."""

    def outstanding(self) -> str:
        for host in self.world.live():
            if not host.live_peer.proctor.trusted(host.live_peer.now()):
                return f"peer {host.id} has no valid session"
            for session in host.live_peer.machine.coordination.sessions:
                return f"session {session} has not expired on peer {host.id}"
        return ""


class LeaseSafety(EventChecker):
    """Checks that a peer stops relying on its session before the cluster expires the session.

    Invariant: by the time any replica applies the expiry, the peer that owns the session already considers it lost.
    """

    def on_event(self, event: Event) -> None:
        if not isinstance(event, SessionEvent) or event.kind != "expired":
            return
        holder = self.world.running(event.peer)
        if holder is None or holder.replica.proposer.incarnation != event.incarnation:
            return
        if holder.machine.index < self.index and holder.proctor.trusted(holder.now()):
            raise self.bad_entry(f"expired the session of peer {event.peer} while that peer considered it valid")


class RecoveryTracked(LedgerChecker):
    """Checks that the record of a peer failure is marked as recovered at the right time.

    When a peer's session ends without a graceful shutdown, the cluster records a peer failure and requeues the peer's
    tasks.

    Invariant: the record is marked as recovered as soon as all of those tasks have restarted or ended.
    """

    _requeued: dict[str, set[TaskId]] = {}
    """Requeued tasks, by the peer whose session is ending."""
    _unrecovered: dict[int, set[TaskId]] = {}
    """For each peer failure, the requeued tasks that have not restarted yet."""

    def read(self, entry: LedgerEntry) -> None:
        recovered: set[int] = set()
        for event in entry.events:
            if isinstance(event, TaskEvent):
                self._on_task_event(event)
            elif isinstance(event, SessionEvent) and event.kind == "closed":
                self._requeued.pop(event.peer, None)
            elif isinstance(event, PeerFailureEvent) and event.kind == "assessed":
                if lost := self._requeued.pop(event.peer, None):
                    self._unrecovered[event.number] = lost
            elif isinstance(event, PeerFailureEvent) and event.kind == "recovered":
                recovered.add(event.number)
        expected = {number for number, remaining in self._unrecovered.items() if not remaining}
        if expected != recovered:
            raise self.bad_entry(
                f"marks the peer failures {sorted(recovered)} as recovered, but should mark {sorted(expected)}; a peer "
                "failure counts as recovered once all tasks that the peer was running have restarted or ended"
            )
        for number in expected:
            del self._unrecovered[number]

    def _on_task_event(self, event: TaskEvent) -> None:
        if event.kind == "requeued":
            self._requeued.setdefault(event.peer, set()).add(event.task)
        elif event.state is State.RUNNING or event.state in TERMINAL_STATES:
            for remaining in self._unrecovered.values():
                remaining.discard(event.task)
