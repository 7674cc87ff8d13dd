"""The interface through which a chaos test controls the network, and its implementation with local TCP proxies.

Each test creates its own network and releases all of the network's resources when it ends.
"""

from collections.abc import Iterable
from typing import Protocol

from quorate.netsim.live.network.links import AppliedRule, Pair, ProxyMesh
from quorate.netsim.live.network.ports import free_ports
from quorate.netsim.live.network.proxy import LinkRule
from quorate.netsim.live.plan import FAMILIES


class LinkController(Protocol):
    """Adds and removes fault rules on the links between peers. `ProxyMesh` documents the methods."""

    async def add_rule(self, pairs: Iterable[Pair], rule: LinkRule) -> list[AppliedRule]: ...
    async def hold_one_way(self, pairs: Iterable[Pair]) -> list[AppliedRule]: ...
    async def remove_rules(self, applied: Iterable[AppliedRule]) -> None: ...
    def drop(self, pairs: Iterable[Pair]) -> None: ...


class ChaosNetwork(Protocol):
    """Provides the peers' addresses and control over the links between them."""

    mechanisms: str
    """A description of the fault mechanisms, for the report."""
    families: tuple[str, ...]
    """The types of fault that this network can inject, as keys of `plan.FAMILIES`."""
    can_reset: bool
    """Whether a network partition can reset connections instead of dropping traffic silently."""
    is_loopback: bool
    bind: str
    """The host that peers listen on. If empty, they listen on their advertised host."""

    @property
    def links(self) -> LinkController: ...
    async def open(self) -> None: ...
    async def close(self) -> None: ...
    def raft(self, me: str, peer: str) -> str:
        """Return the `host:port` that the peer `me` uses as the Raft address of `peer`."""
        ...

    def http(self, peer: str) -> str: ...
    def command_prefix(self, peer: str) -> list[str]:
        """Return the arguments to put before the peer's command line."""
        ...


HOST, UNREACHABLE_HOST = "127.0.0.1", "127.0.0.2"
"""The address that peers really use, and the deliberately unreachable address that they advertise.

Peers connect to each other through fault-injecting proxies. When such a connection fails, a peer tries the other peer's
advertised address. If that address were reachable, the peer would bypass the proxy.
"""


class LoopbackNetwork:
    """A `ChaosNetwork` on 127.0.0.1, with a TCP proxy for each ordered pair of peers."""

    mechanisms = "signals, TCP proxies between the peers, RLIMIT_FSIZE and changes to data files"
    families = tuple(FAMILIES)
    can_reset = True
    is_loopback = True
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
        return f"{UNREACHABLE_HOST}:{self._raft[peer]}" if me == peer else f"{HOST}:{self.links.port(me, peer)}"

    def http(self, peer: str) -> str:
        return f"{HOST}:{self._http[peer]}"

    def command_prefix(self, peer: str) -> list[str]:  # noqa: ARG002
        return []
