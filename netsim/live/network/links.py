"""The links of a loopback cluster, with one proxy for each ordered pair of peers.

Invariant: each rule is added and removed independently, so faults on the same link can overlap.
"""

import itertools
from collections.abc import Iterable, Mapping

import msgspec

from quorate.netsim.live.network.ports import free_ports
from quorate.netsim.live.network.proxy import HoldTraffic, LinkDirection, LinkProxy, LinkRule

Pair = tuple[str, str]
"""The source and target peer of a link."""


class AppliedRule(msgspec.Struct, frozen=True):
    """A fault rule, such as added latency, on the connections that peer `pair[0]` opens to peer `pair[1]`."""

    pair: Pair
    rule: LinkRule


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

    async def add_rule(self, pairs: Iterable[Pair], rule: LinkRule) -> list[AppliedRule]:
        """Apply a fault rule, such as added latency, to each given link.

        Pass the result to `remove_rules` to undo it.
        """
        applied = [AppliedRule(pair, rule) for pair in pairs]
        for item in applied:
            await self._links[item.pair].add(item.rule)
        return applied

    async def hold_one_way(self, pairs: Iterable[Pair]) -> list[AppliedRule]:
        """Block the traffic from the first peer of each pair to the second, on connections opened by either peer."""
        applied = [
            item
            for source, target in pairs
            for item in (
                AppliedRule((source, target), HoldTraffic(LinkDirection.FORWARD)),
                AppliedRule((target, source), HoldTraffic(LinkDirection.REVERSE)),
            )
        ]
        for item in applied:
            await self._links[item.pair].add(item.rule)
        return applied

    async def remove_rules(self, applied: Iterable[AppliedRule]) -> None:
        for item in applied:
            await self._links[item.pair].remove(item.rule)

    def drop(self, pairs: Iterable[Pair]) -> None:
        for pair in pairs:
            self._links[pair].drop()


def both_directions(side: Iterable[str], other_side: Iterable[str]) -> list[Pair]:
    """Return every link between the two sides, in both directions."""
    forward = [(source, target) for source in side for target in other_side if source != target]
    return sorted({*forward, *((target, source) for source, target in forward)})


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
