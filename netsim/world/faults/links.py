"""Network faults.

Each fault affects the links between the peers in `Fault.on` and the peers in `Fault.to`. `Fault.amount` is in seconds.
"""

from quorate.consensus.protocol.ports import PeerId
from quorate.netsim.world.faults.base import ActiveFault
from quorate.netsim.world.network import SimConnection, SimLink, SimNetwork

STALL_BEFORE_RESET_S = (0.05, 0.3)


def partition(fault: ActiveFault, max_links: int | None = None) -> None:
    """Block all traffic between the two sides, or only on the first `max_links` links."""
    for link in fault.links()[:max_links]:
        _block(fault, link.source, link.target)
        _block(fault, link.target, link.source)


def one_way_partition(fault: ActiveFault) -> None:
    """Block traffic from the targets to the other side, but not in the opposite direction."""
    for link in fault.links():
        _block(fault, link.source, link.target)


def _block(fault: ActiveFault, source: PeerId, target: PeerId) -> None:
    fault.world.network.block(source, target)
    fault.on_end(fault.world.network.unblock, source, target)


def reset(fault: ActiveFault) -> None:
    """Reset the connections, which loses the frames in flight."""
    for link, _ in _connected(fault):
        fault.world.network.drop(link.source, link.target)
        fault.took_effect = True


def half_open(fault: ActiveFault) -> None:
    """Silently discard the frames that the targets send, and reset the connections when the fault ends."""
    for link, connection in _connected(fault):
        connection.half_open = True
        connection.delivers = False
        fault.on_end(_drop, fault.world.network, link, connection)


def stall(fault: ActiveFault) -> None:
    """Buffer frames until the fault ends, without dropping the connection."""
    for link in fault.links():
        fault.world.network.stall(link.source, link.target)
        fault.on_end(fault.world.network.unstall, link.source, link.target)


def slow_down(fault: ActiveFault) -> None:
    """Add `amount` seconds (default 0.1) of latency each way."""
    for link in fault.links():
        fault.add(link.added_s, fault.amount_or(0.1))
        fault.add(fault.world.network.links[link.target, link.source].added_s, fault.amount_or(0.1))


def deliver_stale_frames(fault: ActiveFault) -> None:
    """Stall and reset a connection, then deliver its buffered frames `amount` seconds later (default 0.3).

    The stale frames interleave with the frames of the new connection.
    """
    network = fault.world.network

    def reconnect(link: SimLink, connection: SimConnection) -> None:
        _drop(network, link, connection, fault.amount_or(0.3))
        network.unstall(link.source, link.target)

    for link, connection in _connected(fault):
        network.stall(link.source, link.target)
        fault.world.after(fault.rng.between(*STALL_BEFORE_RESET_S), reconnect, link, connection)
        fault.took_effect = True


def _connected(fault: ActiveFault) -> list[tuple[SimLink, SimConnection]]:
    return [(link, link.connection) for link in fault.links() if link.connection is not None]


def _drop(network: SimNetwork, link: SimLink, connection: SimConnection, deliver_after_s: float = 0.0) -> None:
    if link.connection is connection:
        network.drop(link.source, link.target, deliver_after_s=deliver_after_s)
