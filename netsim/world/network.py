"""A simulated network with TCP semantics.

Invariants:
- A connection delivers each frame once and in order. Frames are lost only when the connection drops, which loses all
  frames after some point.
- A blocked link buffers frames until it heals or the connection times out. A stalled link buffers them without a
  timeout.
- Each link has its own random number generator, so its traffic does not affect other links. Faults on a link
  accumulate.
- A temporary peer dials the permanent ones, and each of its connections carries both directions.
"""

from collections.abc import Callable, Container, Iterable, Mapping
from itertools import permutations
from typing import NamedTuple

import msgspec

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Done, Outcome, Refused
from quorate.consensus.protocol.members import is_temporary
from quorate.consensus.protocol.messages import Hello
from quorate.consensus.protocol.ports import MAX_FRAME_BYTES, PeerId
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.timeline import Timeline, periodic

QUEUE_BYTES = 64 * 1024 * 1024
DROP_AFTER_S = 2.0
"""A connection is dropped after its link has been blocked for this long, like TCP_USER_TIMEOUT."""
RECONNECT_S = 0.05
ADMISSION_TIMEOUT_S = 5.0


class SimConnection(msgspec.Struct, eq=False):
    """A one-directional connection. Only the peer that dialed sends on it.

    Attributes:
        delivers: Frames in flight still arrive. After a drop, this is true only for the `stale_frames` fault.
        half_open: The receiver no longer knows about the connection.
    """

    delivers: bool = True
    half_open: bool = False
    arrives_at: float = 0.0
    held: list[bytes] = []
    held_bytes: int = 0


class SimLink(msgspec.Struct, eq=False):
    """One direction between two peers, with the faults that currently block, stall or delay it."""

    source: PeerId
    target: PeerId
    entropy: SeededEntropy
    connection: SimConnection | None = None
    dialling: bool = False
    blocked: int = 0
    stalled: int = 0
    blocked_since: float | None = None
    added_s: list[float] = []
    distance_s: float = 0.0
    stale_connections: list[SimConnection] = []


class SimNetwork:
    """The links between all hosts. `stream` creates random number generators, and `wake` schedules a peer's step."""

    def __init__(
        self,
        timeline: Timeline,
        hosts: Mapping[PeerId, SimHost],
        stream: Callable[[str], SeededEntropy],
        wake: Callable[[PeerId], None],
    ) -> None:
        self._timeline = timeline
        self._hosts = hosts
        self._stream = stream
        self._wake = wake
        self.delay_s = (0.0001, 0.001)
        self.links = {(a, b): SimLink(a, b, stream(f"link {a} {b}")) for a, b in permutations(hosts, 2)}
        self.dropped_connections = 0
        self._dialled: dict[PeerId, Container[PeerId]] = {}
        """The peers that each temporary peer wants to reach."""
        self.send_watchers: list[Callable[[PeerId, PeerId, bytes], None]] = []
        """Called with the source, the target and the frame whenever a peer sends on a connection."""

    def add_links(self, peer: PeerId, others: Iterable[PeerId]) -> None:
        for other in others:
            for a, b in ((peer, other), (other, peer)):
                self.links[a, b] = SimLink(a, b, self._stream(f"link {a} {b}"))

    # --- Sending

    def send(self, source: PeerId, target: PeerId, frame: bytes) -> bool:
        if len(frame) > MAX_FRAME_BYTES:
            raise ValueError(f"cannot send a network frame of {len(frame)} bytes; the limit is {MAX_FRAME_BYTES} bytes")
        link = self.links.get((source, target))
        if link is None or (connection := link.connection) is None:
            return False
        for watcher in self.send_watchers:
            watcher(source, target, frame)
        if connection.half_open:
            return True  # The frame is silently lost, and the sender gets no reset.
        if not link.blocked and not link.stalled:
            self._deliver_later(link, connection, frame)
        elif connection.held_bytes > QUEUE_BYTES:
            return False
        else:
            self._hold(link, connection, frame)
        return True

    def _hold(self, link: SimLink, connection: SimConnection, frame: bytes) -> None:
        connection.held.append(frame)
        connection.held_bytes += len(frame)
        if link.blocked:
            self._start_block_timer(link)

    def _deliver_later(self, link: SimLink, connection: SimConnection, frame: bytes) -> None:
        low, high = self.delay_s
        at = self._timeline.now + low + (high - low) * link.entropy.random() + link.distance_s + sum(link.added_s)
        connection.arrives_at = max(at, connection.arrives_at)
        self._timeline.at(connection.arrives_at, self._deliver, link, connection, frame)

    @periodic
    def _deliver(self, link: SimLink, connection: SimConnection, frame: bytes) -> None:
        if not connection.delivers:
            return
        host = self._hosts[link.target]
        if link.blocked or link.stalled or host.freezes:
            self._hold(link, connection, frame)  # The kernel buffers the frame.
        elif host.peer is not None:
            self._wake(host.id)
            host.peer.on_frame(link.source, frame)

    def frames_in_flight(self) -> list[bytes]:
        calls = self._timeline.pending_calls(is_periodic=True)
        return [pending.args[-1] for pending in calls if pending.call == self._deliver]

    def skip(self, seconds: float) -> None:
        """Keep new frames behind those in flight, which `Timeline.skip` postpones."""
        for link in self.links.values():
            if link.connection is not None:
                link.connection.arrives_at += seconds

    # --- Link faults

    def block(self, source: PeerId, target: PeerId) -> None:
        link = self.links[source, target]
        link.blocked += 1
        if link.connection is not None:
            self._start_block_timer(link)

    def unblock(self, source: PeerId, target: PeerId) -> None:
        link = self.links[source, target]
        link.blocked = max(0, link.blocked - 1)
        if not link.blocked:
            link.blocked_since = None
            self.release(link)
            self._dial_soon(link)
            self._dial_soon(self.links[target, source])

    def stall(self, source: PeerId, target: PeerId) -> None:
        self.links[source, target].stalled += 1

    def unstall(self, source: PeerId, target: PeerId) -> None:
        link = self.links[source, target]
        link.stalled = max(0, link.stalled - 1)
        self.release(link)

    def on_thaw(self, peer: PeerId) -> None:
        """Deliver the frames that were buffered while a peer was frozen."""
        for link in self._links_of(peer):
            if link.target == peer:
                self.release(link)
        self.dial_all(peer)

    def release(self, link: SimLink) -> None:
        """Deliver buffered frames, unless the link is still blocked or stalled."""
        connection = link.connection
        if connection is None or link.blocked or link.stalled:
            return
        held = connection.held
        connection.held = []
        connection.held_bytes = 0
        for frame in held:
            self._deliver_later(link, connection, frame)

    def _start_block_timer(self, link: SimLink) -> None:
        if link.blocked_since is None:
            link.blocked_since = self._timeline.now
            self._timeline.after(DROP_AFTER_S, self._time_out, link, link.connection, link.blocked_since)

    def _time_out(self, link: SimLink, connection: SimConnection | None, since: float) -> None:
        if link.blocked and link.blocked_since == since:
            link.blocked_since = None
            if link.connection is connection:
                self.drop(link.source, link.target)

    # --- Connections

    def _links_of(self, peer: PeerId) -> list[SimLink]:
        """Return the links between a peer and all other peers, in both directions."""
        pairs = [pair for other in self._hosts for pair in ((peer, other), (other, peer))]
        return [self.links[pair] for pair in pairs if pair in self.links]

    def dial_all(self, peer: PeerId) -> None:
        """Schedule connection attempts between a peer and all other peers."""
        for link in self._links_of(peer):
            self._dial_soon(link)

    def _dial_soon(self, link: SimLink) -> None:
        if is_temporary(link.target):
            link = self.links[link.target, link.source]
        if link.connection is None and not link.dialling:
            link.dialling = True
            self._timeline.after(RECONNECT_S, self._dial, link)

    def _dial(self, link: SimLink) -> None:
        """Try to connect until it succeeds. If a fault prevents it, the end of that fault starts the attempts again."""
        link.dialling = False
        source = self._hosts[link.source]
        target = self._hosts[link.target]
        if self._is_obstructed(link) or source.peer is None or target.peer is None:
            return
        if link.connection is None and source.peer.raft.can_send_hello and target.peer.raft.can_send_hello:
            if not source.is_temporary:
                self._shake_hands(link, source.peer, target.peer)
            elif target.id in self._dialled.get(source.id, ()):
                self._request_admission(link, source.peer.hello(), target.peer)
        self._dial_soon(link)

    def _is_obstructed(self, link: SimLink) -> bool:
        is_frozen = self._hosts[link.source].frozen or self._hosts[link.target].frozen
        return is_frozen or bool(link.blocked or self.links[link.target, link.source].blocked)

    def _request_admission(self, link: SimLink, hello: Hello, acceptor: Peer) -> None:
        """Begin the handshake of a temporary peer. It ends when the acceptor answers or the dialler gives up."""
        link.dialling = True
        is_over = False

        def end(outcome: Outcome | None) -> None:
            nonlocal is_over
            if is_over:
                return
            is_over = True
            link.dialling = False
            worker = self._hosts[link.source]
            if worker.peer and self._hosts[link.target].peer is acceptor and not self._is_obstructed(link):
                if isinstance(outcome, Done):
                    self._connect_admitted(hello, worker.peer, acceptor)
                elif isinstance(outcome, Refused) and outcome.reason == "removed":
                    worker.was_told_removed = True
            self._dial_soon(link)

        self._wake(link.target)
        self._timeline.after(ADMISSION_TIMEOUT_S + 1.0, end, None)
        deadline = acceptor.now() + ADMISSION_TIMEOUT_S
        acceptor.temporary_peers.admit(hello, deadline, lambda outcome, _index: self._timeline.after(0.0, end, outcome))

    def _connect_admitted(self, hello: Hello, worker: Peer, acceptor: Peer) -> None:
        self._wake(acceptor.id)
        if acceptor.on_hello(hello) is not None:
            return
        self._wake(worker.id)
        is_accepted = worker.on_hello(acceptor.hello()) is None
        links = (self.links[acceptor.id, worker.id], self.links[worker.id, acceptor.id])
        for link in links if is_accepted else links[:1]:
            link.connection = SimConnection()
            link.blocked_since = None
        acceptor.on_connected(worker.id)
        if is_accepted:
            worker.on_connected(acceptor.id)
        else:
            self.drop(acceptor.id, worker.id)

    def _shake_hands(self, link: SimLink, dialler: Peer, acceptor: Peer) -> None:
        source = link.source
        target = link.target
        if acceptor.on_hello(hello := dialler.hello()) is not None:
            if (lineage := acceptor.hello().lineage) != hello.lineage:
                dialler.on_lineage(target, lineage)
                self._wake(source)
                self._wake(target)
            return
        if dialler.on_hello(acceptor.hello()) is not None:
            return
        link.connection = SimConnection()
        link.blocked_since = None
        self._wake(source)
        self._wake(target)
        dialler.on_connected(target)

    def drop(self, source: PeerId, target: PeerId, *, deliver_after_s: float = 0.0) -> None:
        """Drop a connection.

        If `deliver_after_s` is positive, its buffered frames still arrive after that delay, as if the receiver were
        reading the old socket alongside a new one.
        """
        link = self.links[source, target]
        connection = link.connection
        link.connection = None
        if connection is None:
            return
        connection.delivers = deliver_after_s > 0.0 and not connection.half_open
        self.dropped_connections += 1
        if deliver_after_s:
            link.stale_connections.append(connection)
            for frame in connection.held:
                self._timeline.after(deliver_after_s, self._deliver, link, connection, frame)
            connection.held = []
        self._dial_soon(link)
        if (dialler := self._hosts[source].peer) is not None:
            self._wake(source)
            dialler.on_disconnected(target)
        if is_temporary(source) or is_temporary(target):
            self.drop(target, source)

    def disconnect_others(self, me: PeerId, peers: Container[PeerId]) -> None:
        """Drop the connections between the peer `me` and every peer that is not in `peers`.

        If one of the disconnected peers tries to reconnect, its handshake is rejected.
        """
        if is_temporary(me):
            self._dialled[me] = peers
        for link in self._links_of(me):
            if (link.target if link.source == me else link.source) not in peers:
                self.drop(link.source, link.target)

    def drop_all(self, peer: PeerId) -> None:
        """Drop all connections of a peer whose process has stopped."""
        for link in self._links_of(peer):
            self.drop(link.source, link.target)
            while link.stale_connections:
                link.stale_connections.pop().delivers = False


class NetworkPort(NamedTuple):
    """Implements the network interface for one peer."""

    network: SimNetwork
    me: PeerId

    def send(self, to: PeerId, frame: bytes) -> bool:
        return self.network.send(self.me, to, frame)

    def set_peers(self, peers: Mapping[PeerId, str]) -> None:
        self.network.disconnect_others(self.me, peers)
