"""The network of a chaos test: the addresses of the peers and the TCP proxies between them."""

from quorate.netsim.live.network.links import ProxyMesh
from quorate.netsim.live.network.ports import free_ports

HOST, UNREACHABLE_HOST = "127.0.0.1", "127.0.0.2"
"""The address that peers really use, and the deliberately unreachable address that they advertise.

Peers connect to each other through fault-injecting proxies. When such a connection fails, a peer tries the other peer's
advertised address. If that address were reachable, the peer would bypass the proxy.
"""


class LoopbackNetwork:
    """A network on 127.0.0.1, with a TCP proxy for each ordered pair of peers."""

    mechanisms = "signals, TCP proxies between the peers, RLIMIT_FSIZE and changes to data files"
    bind = HOST

    def __init__(self, peers: tuple[str, ...]) -> None:
        ports = free_ports(2 * len(peers))
        self._raft = dict(zip(peers, ports[: len(peers)], strict=True))
        self._http = dict(zip(peers, ports[len(peers) :], strict=True))
        self.links = ProxyMesh(self._raft)

    async def open(self) -> None:
        await self.links.open()

    async def close(self) -> None:
        await self.links.close()

    def raft(self, me: str, peer: str) -> str:
        """Return the `host:port` that the peer `me` uses as the Raft address of `peer`."""
        return f"{UNREACHABLE_HOST}:{self._raft[peer]}" if me == peer else f"{HOST}:{self.links.port(me, peer)}"

    def http(self, peer: str) -> str:
        return f"{HOST}:{self._http[peer]}"
