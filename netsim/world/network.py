"""A simulated network with TCP semantics.

Invariants:
- A connection delivers each frame once and in order. Frames are lost only when the connection drops, which loses all
  frames after some point.
- A blocked link buffers frames until it heals or the connection times out. A stalled link buffers them without a
  timeout.
- Each link has its own random number generator, so its traffic does not affect other links. Faults on a link
  accumulate.
"""

from collections.abc import Callable, Container, Iterator, Mapping
from typing import Any, Protocol

import msgspec

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.ports import MAX_FRAME_BYTES, PeerId
from quorate.netsim.scenario.trace import Trace
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.timeline import PendingCall, periodic

QUEUE_BYTES = 64 * 1024 * 1024
DROP_AFTER_S = 2.0
"""A connection is dropped after its link has been blocked for this long, like TCP_USER_TIMEOUT."""
RECONNECT_S = 0.05
LOSS_RATE, DUPLICATION_RATE = 0.02, 0.02
"""The fractions of frames that are lost and duplicated in datagram mode."""


class SimConnection:
    """A one-directional connection. Only the peer that dialed sends on it.

    Attributes:
        half_open: The receiver no longer knows about the connection.
        delivers: Frames in flight still arrive. After a drop, this is true only for the `stale_frames` fault.
    """

    def __init__(self) -> None:
        self.delivers = True
        self.arrives_at = 0.0
        self.held: list[bytes] = []
        self.held_bytes = 0
        self.half_open = False

    def make_half_open(self) -> None:
        self.half_open, self.delivers = True, False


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


class NetworkEnvironment(Protocol):
    """The part of `SimCluster` that the network uses."""

    now: float
    ids: tuple[PeerId, ...]
    trace: Trace

    def after(self, delay_s: float, call: Any, *args: Any) -> None: ...
    def at(self, time: float, call: Any, *args: Any) -> None: ...
    def pending_calls(self, *, is_periodic: bool) -> Iterator[PendingCall]: ...
    def stream(self, name: str) -> SeededEntropy: ...
    def running(self, peer: PeerId) -> Peer | None: ...
    def is_frozen(self, peer: PeerId) -> bool: ...
    def wake(self, peer_id: PeerId) -> None: ...
    def deliver(self, source: PeerId, target: PeerId, frame: bytes) -> bool: ...
    def trace_message(self, source: PeerId, target: PeerId, frame: bytes) -> None: ...


class SimNetwork:
    """The links between all peers."""

    def __init__(self, world: NetworkEnvironment) -> None:
        self._world = world
        self.delay_s = (0.0001, 0.001)
        self.datagrams = False
        self.links = {
            (a, b): SimLink(a, b, world.stream(f"link {a} {b}")) for a in world.ids for b in world.ids if a != b
        }
        self.dropped_connections = 0
        self.send_watchers: list[Callable[[PeerId, PeerId, bytes], None]] = []
        """Called with the source, the target and the frame whenever a peer sends on a connection."""

    # --- Sending

    def send(self, source: PeerId, target: PeerId, frame: bytes) -> bool:
        if len(frame) > MAX_FRAME_BYTES:
            raise ValueError(f"cannot send a network frame of {len(frame)} bytes; the limit is {MAX_FRAME_BYTES} bytes")
        link = self.links.get((source, target))
        if link is None or (connection := link.connection) is None:
            return False
        if self._world.trace.messages:
            self._world.trace_message(source, target, frame)
        for watcher in self.send_watchers:
            watcher(source, target, frame)
        if connection.half_open:
            return True  # The frame is silently lost, and the sender gets no reset.
        if link.blocked or link.stalled:
            if connection.held_bytes > QUEUE_BYTES:
                return False
            self._hold(link, connection, frame)
            return True
        self._deliver_later(link, connection, frame)
        return True

    def _hold(self, link: SimLink, connection: SimConnection, frame: bytes) -> None:
        connection.held.append(frame)
        connection.held_bytes += len(frame)
        if link.blocked:
            self._start_block_timer(link)

    def _deliver_later(self, link: SimLink, connection: SimConnection, frame: bytes) -> None:
        world = self._world
        low, high = self.delay_s
        at = world.now + low + (high - low) * link.entropy.random() + link.distance_s
        if link.added_s:
            at += sum(link.added_s)
        if self.datagrams:
            self._send_datagram(link, connection, frame, at)
            return
        at = connection.arrives_at = max(at, connection.arrives_at)
        world.at(at, self._deliver, link, connection, frame)

    def _send_datagram(self, link: SimLink, connection: SimConnection, frame: bytes, at: float) -> None:
        """Send a frame that may be lost, duplicated or reordered."""
        if link.entropy.with_probability(LOSS_RATE):
            return
        self._world.at(at, self._deliver, link, connection, frame)
        if link.entropy.with_probability(DUPLICATION_RATE):
            self._world.at(at + link.entropy.random() * 0.1, self._deliver, link, connection, frame)

    @periodic
    def _deliver(self, link: SimLink, connection: SimConnection, frame: bytes) -> None:
        if not connection.delivers:
            return
        if link.blocked or link.stalled or not self._world.deliver(link.source, link.target, frame):
            self._hold(link, connection, frame)  # The kernel buffers the frame.

    def frames_in_flight(self) -> list[bytes]:
        calls = self._world.pending_calls(is_periodic=True)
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
            self.dial_soon(source, target)
            self.dial_soon(target, source)

    def stall(self, source: PeerId, target: PeerId) -> None:
        self.links[source, target].stalled += 1

    def unstall(self, source: PeerId, target: PeerId) -> None:
        link = self.links[source, target]
        link.stalled = max(0, link.stalled - 1)
        self.release(link)

    def on_thaw(self, peer: PeerId) -> None:
        """Deliver the frames that were buffered while a peer was frozen."""
        for source in self._world.ids:
            if source != peer:
                self.release(self.links[source, peer])
        self.dial_all(peer)

    def release(self, link: SimLink) -> None:
        """Deliver buffered frames, unless the link is still blocked or stalled."""
        connection = link.connection
        if connection is None or link.blocked or link.stalled:
            return
        held, connection.held, connection.held_bytes = connection.held, [], 0
        for frame in held:
            self._deliver_later(link, connection, frame)

    def _start_block_timer(self, link: SimLink) -> None:
        if link.blocked_since is None:
            link.blocked_since = self._world.now
            self._world.after(DROP_AFTER_S, self._time_out, link, link.connection, link.blocked_since)

    def _time_out(self, link: SimLink, connection: SimConnection | None, since: float) -> None:
        if link.blocked and link.blocked_since == since:
            link.blocked_since = None
            if link.connection is connection:
                self.drop(link.source, link.target)

    # --- Connections

    def dial_all(self, peer: PeerId) -> None:
        """Schedule connection attempts between a peer and all other peers."""
        for other in self._world.ids:
            if other != peer:
                self.dial_soon(peer, other)
                self.dial_soon(other, peer)

    def dial_soon(self, source: PeerId, target: PeerId) -> None:
        link = self.links[source, target]
        if link.connection is None and not link.dialling:
            link.dialling = True
            self._world.after(RECONNECT_S, self._dial_again, link)

    def _dial_again(self, link: SimLink) -> None:
        link.dialling = False
        if self._may_dial(link):
            self.dial(link.source, link.target)
            self.dial_soon(link.source, link.target)

    def _may_dial(self, link: SimLink) -> bool:
        """Return whether the two peers can connect now.

        If a fault prevents it, the caller need not retry: the network tries to connect again when the fault ends.
        """
        world, back = self._world, self.links[link.target, link.source]
        if link.blocked or back.blocked or world.is_frozen(link.source) or world.is_frozen(link.target):
            return False
        return world.running(link.source) is not None and world.running(link.target) is not None

    def dial(self, source: PeerId, target: PeerId) -> None:
        """Try to connect immediately."""
        link = self.links[source, target]
        if link.connection is not None:
            return
        dialler, acceptor = self._world.running(source), self._world.running(target)
        if dialler is None or acceptor is None or not (dialler.raft.can_send_hello and acceptor.raft.can_send_hello):
            return
        if acceptor.on_hello(hello := dialler.hello()) is not None:
            if (lineage := acceptor.hello().lineage) != hello.lineage:
                dialler.on_lineage(target, lineage)
                self._world.wake(source)
                self._world.wake(target)
            return
        if dialler.on_hello(acceptor.hello()) is not None:
            return
        link.connection = SimConnection()
        link.blocked_since = None
        self._world.wake(source)
        self._world.wake(target)
        dialler.on_connected(target)

    def drop(self, source: PeerId, target: PeerId, *, deliver_after_s: float = 0.0) -> None:
        """Drop a connection.

        If `deliver_after_s` is positive, its buffered frames still arrive after that delay, as if the receiver were
        reading the old socket alongside a new one.
        """
        link = self.links[source, target]
        connection, link.connection = link.connection, None
        if connection is None:
            return
        connection.delivers = deliver_after_s > 0.0 and not connection.half_open
        self.dropped_connections += 1
        if deliver_after_s:
            link.stale_connections.append(connection)
            for frame in connection.held:
                self._world.after(deliver_after_s, self._deliver, link, connection, frame)
            connection.held = []
        self.dial_soon(source, target)
        dialler = self._world.running(source)
        if dialler is not None:
            self._world.wake(source)
            dialler.on_disconnected(target)

    def disconnect_others(self, me: PeerId, peers: Container[PeerId]) -> None:
        """Drop the connections between the peer `me` and every peer that is not in `peers`.

        If one of the disconnected peers tries to reconnect, its handshake is rejected.
        """
        for other in self._world.ids:
            if other != me and other not in peers:
                self.drop(me, other)
                self.drop(other, me)

    def drop_all(self, peer: PeerId) -> None:
        """Drop all connections of a peer whose process has stopped."""
        for other in self._world.ids:
            if other != peer:
                for source, target in ((peer, other), (other, peer)):
                    self.drop(source, target)
                    link = self.links[source, target]
                    stale, link.stale_connections = link.stale_connections, []
                    for connection in stale:
                        connection.delivers = False


class NetworkPort:
    """Implements the network interface for one peer."""

    def __init__(self, network: SimNetwork, me: PeerId) -> None:
        self._network = network
        self._me = me

    def send(self, to: PeerId, frame: bytes) -> bool:
        return self._network.send(self._me, to, frame)

    def set_peers(self, peers: Mapping[PeerId, str]) -> None:
        self._network.disconnect_others(self._me, peers)
