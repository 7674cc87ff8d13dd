"""The links of a loopback cluster, with one proxy for each ordered pair of peers."""

import itertools
from collections.abc import Collection, Mapping

from quorate.netsim.live.network.ports import free_ports
from quorate.netsim.live.network.proxy import FORWARD, OPEN, REVERSE, LinkProxy, LinkRule


class ProxyMesh:
    """The proxies between all peers. `raft` maps peer IDs to their Raft ports."""

    def __init__(self, raft: Mapping[str, int]) -> None:
        self._links = {(source, target): LinkProxy(raft[target]) for source, target in itertools.permutations(raft, 2)}

    async def open(self) -> None:
        for link in self._links.values():
            await link.open()

    async def close(self) -> None:
        for link in self._links.values():
            await link.close()

    def port(self, source: str, to: str) -> int:
        """Return the proxy port through which `source` reaches `to`."""
        return self._links[source, to].port

    async def apply(self, side: Collection[str], other_side: Collection[str], rule: LinkRule = OPEN) -> None:
        """Replace the rule of every link between the two sides, whichever peer opens its connections."""
        for (source, target), link in self._links.items():
            if (source in side and target in other_side) or (target in side and source in other_side):
                await link.apply(rule)

    async def hold_one_way(self, sources: Collection[str], targets: Collection[str]) -> None:
        """Block the traffic from the sources to the targets, on connections opened by either peer."""
        for source, target in itertools.product(sources, targets):
            await self._links[source, target].apply(LinkRule(holds=(FORWARD,)))
            await self._links[target, source].apply(LinkRule(holds=(REVERSE,)))


HOST, UNREACHABLE_HOST = "127.0.0.1", "127.0.0.2"
"""The address that peers really use, and the deliberately unreachable address that they advertise.

Peers connect to each other through fault-injecting proxies. When such a connection fails, a peer tries the other peer's
advertised address. If that address were reachable, the peer would bypass the proxy.
"""


class LoopbackNetwork(ProxyMesh):
    """A network on 127.0.0.1, with a TCP proxy for each ordered pair of peers."""

    bind = HOST

    def __init__(self, peers: tuple[str, ...]) -> None:
        ports = free_ports(2 * len(peers))
        self._raft = dict(zip(peers, ports[: len(peers)], strict=True))
        self._http = dict(zip(peers, ports[len(peers) :], strict=True))
        super().__init__(self._raft)

    def raft(self, me: str, peer: str) -> str:
        """Return the `host:port` that the peer `me` uses as the Raft address of `peer`."""
        return f"{UNREACHABLE_HOST}:{self._raft[peer]}" if me == peer else f"{HOST}:{self.port(me, peer)}"

    def http(self, peer: str) -> str:
        return f"{HOST}:{self._http[peer]}"
