"""One peer's Raft: PySyncObj as the engine, everything around it ours. Raft: Ongaro and Ousterhout, 2014; Ongaro's
thesis, 2014.

Laws:
- Stepped from outside: inputs are plain calls, outputs the given callables and the disk port; nothing blocks.
- Nothing is sent that depends on an unflushed promise.
"""

from collections.abc import Callable, Mapping, Sequence

from quorate.consensus.frames import Heard, Hello, RaftMessage, RequestVote
from quorate.consensus.members import Change, Objection
from quorate.consensus.points import UNWATCHED, Points
from quorate.consensus.ports import MAX_FRAME_BYTES, Clock, Disk, DiskOp, Entropy, PeerId
from quorate.consensus.raft.compaction import Walk
from quorate.consensus.raft.core import Core
from quorate.consensus.raft.installing import Installer
from quorate.consensus.raft.parts import Parts, Takers, assemble, takers
from quorate.consensus.raft.reading import IndexReply
from quorate.consensus.raft.recovery import Recovery
from quorate.consensus.raft.settings import RaftSettings
from quorate.consensus.raft.view import View

PROTOCOL = 1
MAX_ENTRY_BYTES = MAX_FRAME_BYTES - 64 * 1024
"""Room is left for the frame around it."""
NEVER = float("inf")


class Raft(View):
    """`open()` once, then inputs and `step()`; `wake_at()` says when the next step is due though nothing happens.

    `apply(index, term, entry)`: each committed entry once, in order. `can_apply()`: False stops applying for now.
    `begin_walk()`: a cut of the state as applied. `install_begin/feed/finish`: a snapshot takes the state's place.
    `state_hash()`: (index, hash) last taken. `listed`: the peers of the cluster file, who found the cluster together.
    `address`: where others reach this one, `host:port`.
    """

    def __init__(  # noqa: PLR0913 - the ports of a state machine, each by its name
        self,
        *,
        me: PeerId,
        listed: tuple[PeerId, ...],
        cluster: str,
        settings: RaftSettings,
        clock: Clock,
        entropy: Entropy,
        disk: Disk,
        send: Callable[[PeerId, RaftMessage], object],
        apply: Callable[[int, int, bytes], None],
        can_apply: Callable[[], bool],
        begin_walk: Callable[[], Walk],
        install_begin: Callable[[], None],
        install_feed: Callable[[bytes], None],
        install_finish: Callable[[int, int], None],
        state_hash: Callable[[], tuple[int, bytes]],
        on_hashes: Callable[[int, Mapping[PeerId, bytes]], None],
        found: bool,
        points: Points = UNWATCHED,
        address: str = "",
    ) -> None:
        super().__init__()
        if len(set(listed)) != len(listed):
            raise ValueError(f"listed must name each peer once; got {', '.join(listed)}")
        self.me = me
        self.listed = listed
        self.address = address
        self.cluster = cluster
        self.settings = settings
        self.clock = clock
        self.entropy = entropy
        self.disk = disk
        self.send = send
        self.begin_walk = begin_walk
        self.installer = Installer(install_begin, install_feed, install_finish)
        self.state_hash = state_hash
        self.on_hashes = on_hashes
        self.found = found
        self.points = points
        self.apply = apply
        self.can_apply = can_apply
        self._awake = False
        self._founded = False
        self._leads = False
        self._commit_seen = 0
        self._takers: Takers = {}

    # --- opening ------------------------------------------------------------------------------------------------------

    def open(self) -> Recovery:
        """Read the folder. Raises ForeignFolder, ForeignJournal, DamagedJournal, MissingSnapshot, UnauditedEngine,
        OSError.
        """
        parts, recovery = assemble(given=self, host=self, state=self)
        self._p, self._core = parts, parts.core
        self._core.standing.addresses[self.me] = self.address
        self._takers = takers(parts)
        roster = parts.core.roster
        if not roster.others and (roster.votes or self.listed == (self.me,)):
            parts.core.engine.call_election()
        parts.core.gate.when_durable(self._wake)
        parts.core.gate.flush()
        return recovery

    def _wake(self) -> None:
        self._awake = True

    @property
    def can_greet(self) -> bool:
        """This life's incarnation is durable: nothing, not even a hello, may be sent before."""
        return self._awake

    def skip_to(self, incarnation: int, durable: Callable[[], object]) -> None:
        """Later lives of this folder are numbered from there on."""
        self._core.standing.update(incarnation=incarnation)
        self._core.gate.when_durable(durable)

    # --- greetings and connections ------------------------------------------------------------------------------------

    def hello(self) -> Hello:
        identity = self._p.core.standing.identity
        return Hello(
            version=PROTOCOL,
            cluster=self.cluster,
            founding=identity.founding,
            peer=self.me,
            disk=identity.disk,
            incarnation=self._core.standing.began_as,
            map=self._p.founding.map(),
            wall_ms=self.clock.wall_ms(),
            config=self.config.index,
            member=self.me in self.config.members,
            address=self.address,
        )

    def on_hello(self, hello: Hello) -> str | None:
        """None: talk to it. Otherwise the reason why not."""
        if hello.version != PROTOCOL:
            return f"{hello.peer} speaks protocol {hello.version}, this peer {PROTOCOL}"
        if hello.cluster != self.cluster:
            return f"{hello.peer} belongs to cluster {hello.cluster!r}, this peer to {self.cluster!r}"
        core = self._core
        refusal = (
            core.contacts.refuses(hello, self.commit_index)
            or core.standing.greeted(hello)
            or self._p.founding.on_hello(hello)
        )
        if refusal is None and core.standing.moved(hello):
            core.contacts.edition += 1
        return refusal

    def connected(self, peer: PeerId) -> None:
        """The outgoing connection to `peer` is usable; its hello has been accepted."""
        self._p.core.wire.connected.add(peer)
        self._p.replication.connected(peer)
        self._p.founding.connected(peer)

    def disconnected(self, peer: PeerId) -> None:
        self._p.core.wire.connected.discard(peer)
        self._p.replication.disconnected(peer)
        self._p.reading.disconnected(peer)
        self._p.founding.disconnected(peer)

    def when_members_change(self, tell: Callable[[], object]) -> None:
        """Or anybody else with whom this peer wants to be connected."""
        self._core.roster.when_changed(tell)
        self._core.contacts.when_changed(tell)

    def reaches(self, peer: PeerId) -> bool:
        """It is this one, or the connection to it is up."""
        return peer == self.me or peer in self._core.wire.connected

    def connected_peers(self) -> list[PeerId]:
        return sorted(self._p.core.wire.connected)

    # --- inputs -------------------------------------------------------------------------------------------------------

    def receive(self, frm: PeerId, message: RaftMessage) -> None:
        """A message of a peer whose hello was accepted."""
        if frm not in self._core.contacts.peers:
            self._core.counters.strangers += 1
        elif self._founded or (self._awake and (self._p.founding.done or type(message) is Heard)):
            self._takers[type(message)](frm, message)

    def flushed(self, ticket: int) -> None:
        """The batch of that ticket is durable."""
        if self._p.core.gate.flushed(ticket):
            self._p.core.counters.flushes += 1
            if self._p.following.owed:
                self._p.following.settle(self.clock.monotonic())

    def propose(self, entry: bytes) -> bool:
        """Put an entry into the log; its index is then `last_index`. False: not leader, or handing over. Raises
        ValueError if too large.
        """
        if len(entry) > MAX_ENTRY_BYTES:
            raise ValueError(f"an entry has {len(entry)} bytes, at most {MAX_ENTRY_BYTES} are allowed")
        parts = self._p
        if not self.accepting:
            return False
        parts.core.engine.propose(entry)
        parts.core.counters.proposed += 1
        return True

    @property
    def accepting(self) -> bool:
        """It leads, and is not handing over: `propose` takes entries."""
        return self.leading and not self._p.handover.under_way and not self._p.elections.withdrawn

    def read_index(self, reply: IndexReply) -> None:
        """`reply(index)`: a state that has applied `index` answers linearizably. `reply(None)`: not confirmed, ask
        again.
        """
        self._p.reading.read_index(reply)

    def extra_disk(self, ops: Sequence[DiskOp], done: Callable[[], None]) -> None:
        """Writes of others, in the same order of flushes."""
        self._p.core.gate.write(ops)
        self._p.core.gate.when_durable(done)

    def change(self, change: Change) -> int | Objection | None:
        """At the leader: index of the entry with which it is so, once that is committed; None: not now, ask again."""
        if not self.accepting:
            return None
        return self._p.changing.ask(change, self.commit_index, self.clock.monotonic())

    def transfer(self, to: PeerId | None) -> bool:
        """Hand leadership on, to the follower that holds most if `to` is None. False: not leader, or nobody can take
        over.
        """
        return self._p.handover.begin(to, self.clock.monotonic())

    def stand_down(self) -> None:
        """Lead no more in this life, and do not campaign."""
        self._p.elections.withdrawn = True
        if self.leading:
            self._p.core.engine.step_down()

    def snapshot_now(self) -> None:
        self._p.compaction.now()

    def hold_snapshot(self, index: int) -> Callable[[], None]:
        """The file stays until what this returns is called."""
        return self._p.compaction.hold(index)

    # --- the step -----------------------------------------------------------------------------------------------------

    def step(self) -> None:
        """Everything that follows from the inputs since the last step, and from the time."""
        parts = self._p
        if parts.applying.running is not None:
            raise RuntimeError(f"entry {parts.applying.running} could not be applied; this peer has stopped")
        if self._founded:
            self._turn(parts, self.clock.monotonic())
        elif self._awake:
            self._join(parts, self.clock.monotonic())
        self._core.gate.flush()

    def _join(self, parts: Parts, now: float) -> None:
        """Until there is a cluster."""
        if parts.founding.done:
            self._founded = True
            self._turn(parts, now)
        else:
            parts.founding.step(now)

    def _turn(self, parts: Parts, now: float) -> None:
        """Who has nothing to do says so in an attribute, and is not called: mostly that is nearly everybody."""
        if self.leading:
            decides = self._leader_decides(parts, now)
        else:
            decides = now > self.election_at and parts.elections.won(now)
        if decides:
            self._core.engine.tick()  # which applies and replicates as well
        else:
            if self.applied_index < self.commit_index:
                parts.applying.go_on()
            if self.leading:
                parts.replication.send(now, self.commit_index)
        if self.commit_index != self._commit_seen:
            self._notice_commit(self._core, now)
        if self.busy:
            self._core.contacts.step(now)
            parts.handover.step(now)
        if self.leading:
            self._lead(parts, now)
        elif parts.reading.busy:
            parts.reading.step(now)
        if self.busy:
            parts.installing.step()
            self.busy = parts.are_busy
        parts.compaction.step()
        if parts.following.owed:
            parts.following.settle(now)

    def _leader_decides(self, parts: Parts, now: float) -> bool:
        """Check-quorum or the commit rule has something to decide."""
        engine = self._core.engine
        deposed = now >= engine.heard_until and engine.hears_too_few(now)
        if not deposed and not (self.committed < self.flushed_index and parts.replication.has_more_to_commit()):
            return False
        parts.replication.show_matches()
        return True

    def _notice_commit(self, core: Core, now: float) -> None:
        self.points.reach("commit.advance")
        self._commit_seen = self.commit_index
        core.standing.notice_commit(self.commit_index)
        core.contacts.committed(self.commit_index, now)

    def _lead(self, parts: Parts, now: float) -> None:
        replication, commit_index = parts.replication, self.commit_index
        last_index, probe = self.last_index, replication.probe
        parts.changing.step(now, commit_index)
        if parts.reading.busy:
            parts.reading.step(now)
        if self.last_index != last_index or replication.probe != probe:
            replication.send(now, commit_index)  # what came since; all else has left with the tick

    def wake_at(self) -> float:
        """By when the next step is due though nothing more happens."""
        if not self._awake:
            return NEVER
        parts = self._p
        if self._core.gate.waits or (self.applied_index < self.commit_index and self.can_apply()):
            return self.clock.monotonic()
        wake = parts.replication.beat_at if self.leading else parts.elections.wake_at()
        if parts.reading.busy:
            wake = min(wake, parts.reading.wake_at())
        return min(wake, parts.wake_at()) if self.busy else wake

    # --- what the engine calls (raft/audited.py: Host) ----------------------------------------------------------------

    def replicate(self) -> None:
        self._p.replication.send(self.clock.monotonic(), self.commit_index)

    def apply_committed(self) -> None:
        if self.applied_index < self.commit_index:
            self._p.applying.go_on()

    def may_campaign(self) -> bool:
        return self._p.elections.may_campaign()

    def ask_votes(self, to: PeerId, message: RequestVote) -> None:
        self.points.reach("vote.ask")
        disk = self._core.roster.config.voters[to]
        self._core.gate.send(to, RequestVote(message.term, message.last_index, message.last_term, disk))

    def role_changed(self, role: str) -> None:
        self._p.handover.cancel()
        if self._leads:
            self.points.reach("lead.end")
            self._led_until = self._p.replication.majority_heard_at(self.clock.monotonic())
        self._leads = role == "leader"
        if role == "candidate":
            self._asked_votes_at = self.clock.monotonic()
        if self._leads:
            self.points.reach("lead.begin")
            self._p.core.counters.elections += 1
            self._p.replication.begin_term()
            self._p.changing.begin_term(self.clock.monotonic())
            self._p.hashes.forget()
