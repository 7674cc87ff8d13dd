"""What lies between the peers: where each finds the others, and what can be done to the ways.

Law: made for one run; nothing of it is left when the run is over.
"""

from collections.abc import Iterable
from typing import Protocol

from quorate.netsim.live.network.links import AppliedRule, Pair, ProxyMesh
from quorate.netsim.live.network.ports import free_ports
from quorate.netsim.live.network.proxy import LinkRule
from quorate.netsim.live.plan import FAMILIES


class LinkController(Protocol):
    """The rules on the ways between peers; `links.Links` says what each does."""

    async def add_rule(self, pairs: Iterable[Pair], rule: LinkRule) -> list[AppliedRule]: ...
    async def hold_one_way(self, pairs: Iterable[Pair]) -> list[AppliedRule]: ...
    async def remove_rules(self, laid: Iterable[AppliedRule]) -> None: ...
    def drop(self, pairs: Iterable[Pair]) -> None: ...


class ChaosNetwork(Protocol):
    mechanisms: str
    """In words, for the verdict."""
    families: tuple[str, ...]
    """Of `plan.FAMILIES`: what can be done here."""
    can_reset: bool
    """A cut may refuse connections at once; else it is always silent."""
    is_loopback: bool
    bind: str
    """The host on which peers listen; "": the one at which they say they are found."""

    @property
    def links(self) -> LinkController: ...
    async def open(self) -> None: ...
    async def close(self) -> None: ...
    def raft(self, me: str, peer: str) -> str:
        """host:port at which `me` finds `peer`, or says that it is found itself."""
        ...

    def http(self, peer: str) -> str: ...
    def command_prefix(self, peer: str) -> list[str]:
        """What stands before the peer's own command."""
        ...


HOST, UNREACHABLE_HOST = "127.0.0.1", "127.0.0.2"
"""Peers try what the others say of themselves when the way through their file fails. What they say here has the right
port and a host on which nobody listens, or the first connection that fails would lead round the proxies for good."""


class LoopbackNetwork:
    """All on 127.0.0.1, with a TCP proxy for each ordered pair of peers."""

    mechanisms = "signals; TCP proxies between the peers; RLIMIT_FSIZE and the peers' own files"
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

    def command_prefix(self, peer: str) -> list[str]:  # noqa: ARG002  # all alike
        return []
