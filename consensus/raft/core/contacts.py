"""Decide which peers this peer communicates with, and which of their messages it accepts.

Invariants:

- Members of the latest and of the last committed configuration are trusted. A peer that is not a member also trusts the
  peers in its cluster file, except those that it knows were removed.
- Temporary peers have no connections to each other, and are never guests.
- A revoked certificate is rejected whatever its handshake claims, and its open connections are closed. Like a removal,
  a revocation applies to peers once it is committed. An uncommitted one may be overwritten by a leader that this peer
  would otherwise refuse to hear from.
- A removed member stays connected briefly, so that it learns of its removal. During that time it can only acknowledge
  entries or, if it is the leader, finish its term.
- An unknown peer may be a leader that was added after the last configuration known here (Raft thesis, section 4.1). It
  is admitted as a guest only after this peer has had no leader for several election timeouts, so it cannot disrupt a
  working cluster.
- A peer that is known to have been removed is not admitted on its own claim. It may have been added again and elected,
  so it can be a guest only after a current member has reported a configuration that this peer lacks.
"""

from collections.abc import Callable, Iterable

from quorate.consensus.protocol.bounds import MAX_MEMBERS
from quorate.consensus.protocol.members import RaftConfig, is_temporary
from quorate.consensus.protocol.messages import (
    AppendEntries,
    AppendEntriesReply,
    BootstrapStatus,
    ConfChangeReply,
    Hello,
    Message,
    PreVote,
    ReadIndexReply,
    RequestVote,
    SnapshotChunk,
    SnapshotReply,
    TimeoutNow,
)
from quorate.consensus.protocol.ports import Clock, PeerId
from quorate.consensus.protocol.revocations import Certificate, is_certificate_revoked, revocation_id
from quorate.consensus.raft.core.state import RaftState, Roster

GUEST_AFTER_ELECTIONS = 3
"""The number of election timeouts without a leader after which unknown peers are admitted."""

_GUEST_MESSAGES = (PreVote, RequestVote, AppendEntries, SnapshotChunk, BootstrapStatus)


class Contacts:
    """The set of peers to connect to. The peers `listed` in the cluster file are used until this peer is a member."""

    def __init__(
        self, state: RaftState, roster: Roster, listed: tuple[PeerId, ...], election_s: float, clock: Clock
    ) -> None:
        self._state = state
        self._roster = roster
        self._listed = frozenset(listed)
        self._election_s = election_s
        self._now = clock.monotonic
        self._opened_at = self._now()
        self.committed = roster.config
        """The latest configuration that this peer knows to be committed."""
        self._known: frozenset[PeerId] = frozenset()
        """The members and, while this peer is not a member, the listed peers."""
        self._guests: set[PeerId] = set()
        self._leaving: dict[PeerId, float] = {}
        """The time until which each removed member stays connected."""
        self._claimed_configs: dict[PeerId, int] = {}
        """The index of the configuration that each peer reported in its last handshake."""
        self._certificates: dict[PeerId, set[Certificate]] = {}
        """The certificates with which each peer may still have a connection."""
        self._revoked: set[PeerId] = set()
        """The peers that connected with a certificate that was then revoked, until they present a valid one."""
        self._to_disconnect: set[PeerId] = set()
        self.peers: frozenset[PeerId] = frozenset()
        self.trusted: frozenset[PeerId] = frozenset()
        """The peers from which every message is accepted."""
        self.version = 0
        """A counter that increases when a peer is added, removed, must be disconnected or changes its address."""
        self.listeners: list[Callable[[], object]] = []
        roster.listeners.append(self._recompute)

    def begin(self, committed: RaftConfig, leader_contact: Callable[[], float]) -> None:
        """Compute the initial set of peers to connect to. Call this after registering all listeners.

        `leader_contact` returns the time of the last contact with a leader.
        """
        self._leader_contact = leader_contact
        self.committed = committed
        self._recompute()

    @property
    def busy(self) -> bool:
        """Whether `step` has work to do."""
        return bool(self._leaving or self._guests)

    def take_disconnects(self) -> set[PeerId]:
        """Return the peers whose connections must be closed since the last call."""
        peers = self._to_disconnect
        self._to_disconnect = set()
        return peers

    # --- changes

    def on_commit(self, committed: RaftConfig) -> None:
        """Adopt the latest configuration that is known to be committed."""
        if committed.index > self.committed.index:
            self.committed = committed
            self._recompute()

    def disconnect(self, peers: Iterable[PeerId]) -> None:
        """Have the connections to these peers closed. They may reconnect."""
        self._to_disconnect.update(peers)
        self._notify()

    def _notify(self) -> None:
        self.version += 1
        for listener in self.listeners:
            listener()

    def step(self, now: float) -> None:
        """Disconnect removed members after a delay, and guests once this peer has another leader."""
        leader = self._state.leader
        expired = {peer for peer, until in self._leaving.items() if until < now}
        guests = self._guests if self._is_leaderless() else self._guests & {leader}
        # A peer that replays an old removal of its current leader must keep that leader until it has caught up.
        guests = {
            peer
            for peer in guests | (expired & {leader})
            if not self._is_member or self._is_ahead(self._claimed_configs.get(peer, 0))
        }
        if expired or guests != self._guests:
            self._leaving = {peer: until for peer, until in self._leaving.items() if peer not in expired}
            self._guests = guests
            self._recompute()

    def _recompute(self) -> None:
        if not self._roster.config.index:
            self.committed = self._roster.config  # The bootstrap configuration needs no commit.
        known = {*self._roster.config.members, *self.committed.members}
        if is_temporary(self._roster.me):
            known = {*self._roster.config.permanent, *self.committed.permanent}
        if not self._is_member:
            known |= {peer for peer in self._listed if not self._was_removed(peer)}
        known.discard(self._roster.me)
        for peer in self._known - known:
            self._leaving[peer] = self._now() + self._election_s
        self._known = frozenset(known)
        self._leaving = {peer: until for peer, until in self._leaving.items() if peer not in known}
        self._guests -= known
        peers = self._known | self._guests | self._leaving.keys()
        self._claimed_configs = {peer: index for peer, index in self._claimed_configs.items() if peer in peers}
        self._certificates = {peer: seen for peer, seen in self._certificates.items() if peer in peers}
        revoked = {
            peer
            for peer, seen in self._certificates.items()
            if peer not in self._leaving and any(map(self._is_revoked, seen))
        }
        for peer in revoked:
            del self._certificates[peer]
        self._to_disconnect |= revoked
        self._revoked = (self._revoked | revoked) & peers
        self.trusted = self._known - self._revoked
        self._state.busy |= self.busy
        if peers != self.peers or revoked:
            self.peers = peers
            self._notify()

    # --- admission

    def check_hello(self, hello: Hello, certificate: Certificate | None) -> str | None:
        """Return the reason to reject a connection, or None. This changes nothing."""
        peer = hello.peer
        if peer == self._roster.me:
            return f"the remote peer also has the ID {peer!r}; give every peer a unique ID"
        removed = f"{peer!r} was removed from this cluster; to add it again, run: quorate member add {peer}"
        if certificate is not None and self._is_revoked(certificate):
            advice = "issue a new certificate with `quorate certs rotate`"
            if peer not in self._known and self._was_removed(peer):
                return f"{removed}, and {advice}"
            return f"the certificate of {peer!r} with serial number {certificate.serial} is revoked; {advice}"
        if peer in self._known or self._may_be_guest(hello):
            return None
        if self._was_removed(peer):
            return removed
        if is_temporary(peer):
            return f"the worker {peer!r} is not a member of this cluster"
        if not self._is_member:
            return f"{peer!r} is not listed in this peer's cluster file"
        return f"{peer!r} is not a member of this cluster; to add it, run: quorate member add {peer}"

    def _may_be_guest(self, hello: Hello) -> bool:
        if not hello.bootstrap_id or is_temporary(hello.peer) or (self._is_member and not self._is_ahead(hello.config)):
            return False
        if hello.peer in self._guests:
            return True
        if self._was_removed(hello.peer) and not self._has_missed_config():
            return False
        return hello.peer not in self._leaving and self._is_leaderless() and len(self._guests) < MAX_MEMBERS

    def admit(self, hello: Hello, certificate: Certificate | None) -> None:
        """Record a handshake that has passed all checks."""
        peer = hello.peer
        self._claimed_configs[peer] = hello.config
        if certificate is not None:
            self._certificates.setdefault(peer, set()).add(certificate)
        if peer not in self._to_disconnect:
            self._revoked.discard(peer)
        if peer not in self._known:
            self._guests.add(peer)
        self._recompute()

    def accepts(self, sender: PeerId, message: Message) -> bool:
        """Return whether to handle a message from a peer that is not in `trusted`."""
        state = self._state
        if sender in self._revoked:
            return False
        if sender in self._guests:
            return sender == state.leader or (isinstance(message, _GUEST_MESSAGES) and self._is_leaderless())
        if sender not in self._leaving:
            return False
        if isinstance(message, AppendEntriesReply | SnapshotReply):
            return state.leading and message.term == state.term
        if isinstance(message, AppendEntries | SnapshotChunk | TimeoutNow):
            return sender == state.leader and message.term == state.term
        return sender == state.leader and isinstance(message, ConfChangeReply | ReadIndexReply)

    @property
    def _is_member(self) -> bool:
        return self._roster.me in self._roster.config.members

    def _is_leaderless(self) -> bool:
        silent_s = self._now() - max(self._opened_at, self._leader_contact())
        return not self._state.leading and silent_s >= GUEST_AFTER_ELECTIONS * self._election_s

    def _is_ahead(self, config_index: int) -> bool:
        """Return whether a configuration is newer than everything that this peer knows to be committed."""
        return config_index > max(self._state.commit_index, self.committed.index)

    def _has_missed_config(self) -> bool:
        """Return whether a trusted peer has reported a configuration that is ahead of this peer's."""
        return any(self._is_ahead(self._claimed_configs.get(peer, 0)) for peer in self.trusted)

    def _is_revoked(self, certificate: Certificate) -> bool:
        return is_certificate_revoked(self.committed.revocations, certificate)

    def _was_removed(self, peer: PeerId) -> bool:
        return revocation_id("peer", peer) in self.committed.revocations
