"""A network namespace for each peer, joined by a bridge: packets are really lost, and the kernel's TCP has to cope.

Laws
- Needs root and `ip`. What it makes bears the name of the run and is removed with it, also after Ctrl-C.
- A way is cut by a wrong link-layer address: what is sent that way is lost in silence, before and after a connection,
  and the other way goes on. Ways cut twice are open when both cuts are over.
- A cut is always silent: nothing refuses a connection here, and none is broken. Ways are slowed by `shaping`.
"""

import asyncio
import os
import secrets
import shutil
from collections import Counter
from collections.abc import Iterable

from quorate.netsim.live.network.links import AppliedRule, Pair
from quorate.netsim.live.network.proxy import AddLatency, HoldTraffic, LimitBandwidth, LinkRule
from quorate.netsim.live.network.traffic_control import TrafficControl, try_command
from quorate.netsim.live.plan import FaultSkipped

BLACKHOLE_MAC = "02:00:00:00:00:01"
"""A locally administered address that nobody has."""
RAFT_PORT, HTTP_PORT = 7101, 8101


class NamespacesUnavailableError(Exception):
    """This machine or user cannot have them; says why."""


class NamespaceNetwork:
    mechanisms = (
        "signals; a network namespace for each peer, where packets are lost, and held back by `tc`;"
        " RLIMIT_FSIZE and the peers' own files"
    )
    families: tuple[str, ...] = ("kill", "freeze", "partition", "slow", "disk")
    can_reset = False
    is_loopback = False
    bind = ""

    def __init__(self, peers: tuple[str, ...]) -> None:
        """Raises NoNamespaces."""
        if os.geteuid() != 0:
            raise NamespacesUnavailableError("network namespaces need root")
        if shutil.which("ip") is None:
            raise NamespacesUnavailableError("network namespaces need the command `ip`")
        self._name = f"qrt{secrets.token_hex(3)}"
        self._subnet = f"10.213.{secrets.randbelow(256)}"
        self._host = {peer: f"{self._subnet}.{number}" for number, peer in enumerate(peers, 1)}
        self.links = NamespaceLinks({peer: self._namespace(peer) for peer in peers}, self._host)

    async def open(self) -> None:
        """Raises NoNamespaces where the kernel refuses."""
        await asyncio.to_thread(self._create)

    async def close(self) -> None:
        await asyncio.to_thread(self.remove)

    def remove(self) -> None:
        """Everything of this run, as far as it is there."""
        for number, peer in enumerate(self._host, 1):
            _ip(
                "link", "del", self._veth_name(number), may_fail=True
            )  # at once: a namespace lives on with its last process
            _ip("netns", "del", self._namespace(peer), may_fail=True)
        _ip("link", "del", self._name, may_fail=True)

    def raft(self, me: str, peer: str) -> str:  # noqa: ARG002  # one address for all
        return f"{self._host[peer]}:{RAFT_PORT}"

    def http(self, peer: str) -> str:
        return f"{self._host[peer]}:{HTTP_PORT}"

    def command_prefix(self, peer: str) -> list[str]:
        return ["ip", "netns", "exec", self._namespace(peer)]

    def _namespace(self, peer: str) -> str:
        return f"{self._name}-{peer}"

    def _veth_name(self, number: int) -> str:
        """Of the cable to a namespace, on this side."""
        return f"{self._name}.{number}"

    def _create(self) -> None:
        _ip("link", "add", self._name, "type", "bridge")
        _ip("addr", "add", f"{self._subnet}.254/24", "dev", self._name)
        _ip("link", "set", self._name, "up")
        for number, (peer, host) in enumerate(self._host.items(), 1):
            namespace, end = self._namespace(peer), self._veth_name(number)
            _ip("netns", "add", namespace)
            _ip("link", "add", end, "type", "veth", "peer", "name", "eth0", "netns", namespace)
            _ip("link", "set", end, "master", self._name, "up")
            _ip("-n", namespace, "link", "set", "lo", "up")
            _ip("-n", namespace, "addr", "add", f"{host}/24", "dev", "eth0")
            _ip("-n", namespace, "link", "set", "eth0", "up")


class NamespaceLinks:
    """`net.Ways`: cut by what each namespace believes of its neighbours."""

    def __init__(self, namespaces: dict[str, str], hosts: dict[str, str]) -> None:
        self._namespaces = namespaces
        self._hosts = hosts
        self._block_counts: Counter[Pair] = Counter()
        self._traffic_control = TrafficControl(namespaces, hosts)

    async def add_rule(self, pairs: Iterable[Pair], rule: LinkRule) -> list[AppliedRule]:
        """`pairs` has both directions of a way that is to be struck both ways. Raises ValueError for Reset;
        plan.Skipped where this machine has no means, and then nothing is laid.
        """
        if isinstance(rule, HoldTraffic):
            return await self.hold_one_way(pairs)
        if not isinstance(rule, AddLatency | LimitBandwidth):
            raise ValueError(f"got {rule}: namespaces refuse no connection")
        laid: list[AppliedRule] = []
        try:
            for pair in pairs:
                await self._traffic_control.add_rule(pair, rule)
                laid.append(AppliedRule(pair, rule))
        except FaultSkipped:
            await self.remove_rules(laid)
            raise
        return laid

    async def hold_one_way(self, pairs: Iterable[Pair]) -> list[AppliedRule]:
        laid = [AppliedRule(pair, HoldTraffic()) for pair in pairs]
        for one in laid:
            self._block_counts[one.pair] += 1
            await self._neighbour(one.pair, "replace", "lladdr", BLACKHOLE_MAC, "nud", "permanent")
        return laid

    async def remove_rules(self, laid: Iterable[AppliedRule]) -> None:
        for one in laid:
            if not isinstance(one.rule, HoldTraffic):
                await self._traffic_control.remove_rule(one.pair)
                continue
            self._block_counts[one.pair] -= 1
            if not self._block_counts[one.pair]:
                await self._neighbour(one.pair, "del")

    def drop(self, pairs: Iterable[Pair]) -> None:
        raise ValueError(f"got {list(pairs)}: namespaces cannot break a connection")

    async def _neighbour(self, pair: Pair, verb: str, *more: str) -> None:
        source, target = pair
        place = ("-n", self._namespaces[source], "neigh", verb, self._hosts[target])
        await asyncio.to_thread(_ip, *place, *more[:2], "dev", "eth0", *more[2:])


def _ip(*words: str, may_fail: bool = False) -> None:
    said = try_command("ip", *words)
    if said and not may_fail:
        raise NamespacesUnavailableError(f"`ip {' '.join(words)}` said: {said}")
