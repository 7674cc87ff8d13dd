"""Run each peer in its own network namespace on a bridge, so that faults drop real packets.

This requires root and the `ip` command.

Invariants:
- Every device and namespace is named after the run and is removed with it, even after Ctrl-C.
- A link is blocked in one direction by a wrong neighbour (ARP) entry. Overlapping blocks are reference-counted.
- Blocked packets are dropped silently. Connections are never refused or reset.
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
"""A locally administered MAC address that no interface has."""
RAFT_PORT, HTTP_PORT = 7101, 8101


class NamespacesUnavailableError(Exception):
    """Network namespaces cannot be created on this host or by this user."""


class NamespaceNetwork:
    """A `ChaosNetwork` built from Linux network namespaces."""

    mechanisms = "signals, a network namespace for each peer with `tc` shaping, RLIMIT_FSIZE and changes to data files"
    families: tuple[str, ...] = ("kill", "freeze", "partition", "slow", "disk")
    can_reset = False
    is_loopback = False
    bind = ""

    def __init__(self, peers: tuple[str, ...]) -> None:
        """Choose names and addresses. Raises `NamespacesUnavailableError` without root or `ip`."""
        if os.geteuid() != 0:
            raise NamespacesUnavailableError(
                "network namespaces need root privileges; run the test as root or choose another --network"
            )
        if shutil.which("ip") is None:
            raise NamespacesUnavailableError(
                "network namespaces need the command `ip`, which was not found; install iproute2"
            )
        self._name = f"qrt{secrets.token_hex(3)}"
        self._subnet = f"10.213.{secrets.randbelow(256)}"
        self._host = {peer: f"{self._subnet}.{number}" for number, peer in enumerate(peers, 1)}
        self.links = NamespaceLinks({peer: self._namespace(peer) for peer in peers}, self._host)

    async def open(self) -> None:
        """Create the bridge and the namespaces. Raises `NamespacesUnavailableError` on failure."""
        await asyncio.to_thread(self._create)

    async def close(self) -> None:
        await asyncio.to_thread(self.remove)

    def remove(self) -> None:
        """Remove all devices and namespaces of this run that exist."""
        for number, peer in enumerate(self._host, 1):
            # Delete the link explicitly, because a namespace persists until its last process exits.
            _ip("link", "del", self._veth_name(number), may_fail=True)
            _ip("netns", "del", self._namespace(peer), may_fail=True)
        _ip("link", "del", self._name, may_fail=True)

    def raft(self, me: str, peer: str) -> str:  # noqa: ARG002
        return f"{self._host[peer]}:{RAFT_PORT}"

    def http(self, peer: str) -> str:
        return f"{self._host[peer]}:{HTTP_PORT}"

    def command_prefix(self, peer: str) -> list[str]:
        return ["ip", "netns", "exec", self._namespace(peer)]

    def _namespace(self, peer: str) -> str:
        return f"{self._name}-{peer}"

    def _veth_name(self, number: int) -> str:
        """Return the name of the host side of a namespace's veth pair."""
        return f"{self._name}.{number}"

    def _create(self) -> None:
        _ip("link", "add", self._name, "type", "bridge")
        _ip("addr", "add", f"{self._subnet}.254/24", "dev", self._name)
        _ip("link", "set", self._name, "up")
        for number, (peer, host) in enumerate(self._host.items(), 1):
            namespace, veth = self._namespace(peer), self._veth_name(number)
            _ip("netns", "add", namespace)
            _ip("link", "add", veth, "type", "veth", "peer", "name", "eth0", "netns", namespace)
            _ip("link", "set", veth, "master", self._name, "up")
            _ip("-n", namespace, "link", "set", "lo", "up")
            _ip("-n", namespace, "addr", "add", f"{host}/24", "dev", "eth0")
            _ip("-n", namespace, "link", "set", "eth0", "up")


class NamespaceLinks:
    """A `LinkController` that uses neighbour tables and traffic control."""

    def __init__(self, namespaces: dict[str, str], hosts: dict[str, str]) -> None:
        self._namespaces = namespaces
        self._hosts = hosts
        self._block_counts: Counter[Pair] = Counter()
        self._traffic_control = TrafficControl(namespaces, hosts)

    async def add_rule(self, pairs: Iterable[Pair], rule: LinkRule) -> list[AppliedRule]:
        """Add the rule to each directed link in `pairs`.

        Raises:
            ValueError: The rule is `ResetConnections`, which namespaces do not support.
            FaultSkipped: The kernel does not support the rule. No link was changed.
        """
        if isinstance(rule, HoldTraffic):
            return await self.hold_one_way(pairs)
        if not isinstance(rule, AddLatency | LimitBandwidth):
            raise ValueError(f"the fault rule {rule} cannot be applied when the peers run in network namespaces")
        applied: list[AppliedRule] = []
        try:
            for pair in pairs:
                await self._traffic_control.add_rule(pair, rule)
                applied.append(AppliedRule(pair, rule))
        except FaultSkipped:
            await self.remove_rules(applied)
            raise
        return applied

    async def hold_one_way(self, pairs: Iterable[Pair]) -> list[AppliedRule]:
        applied = [AppliedRule(pair, HoldTraffic()) for pair in pairs]
        for item in applied:
            self._block_counts[item.pair] += 1
            await self._neighbour(item.pair, "replace", "lladdr", BLACKHOLE_MAC, "nud", "permanent")
        return applied

    async def remove_rules(self, applied: Iterable[AppliedRule]) -> None:
        for item in applied:
            if not isinstance(item.rule, HoldTraffic):
                await self._traffic_control.remove_rule(item.pair)
                continue
            self._block_counts[item.pair] -= 1
            if not self._block_counts[item.pair]:
                await self._neighbour(item.pair, "del")

    def drop(self, pairs: Iterable[Pair]) -> None:
        raise ValueError(f"cannot reset the connections of {list(pairs)}: network namespaces do not support resets")

    async def _neighbour(self, pair: Pair, verb: str, *more: str) -> None:
        source, target = pair
        args = ("-n", self._namespaces[source], "neigh", verb, self._hosts[target])
        await asyncio.to_thread(_ip, *args, *more[:2], "dev", "eth0", *more[2:])


def _ip(*args: str, may_fail: bool = False) -> None:
    error_text = try_command("ip", *args)
    if error_text and not may_fail:
        raise NamespacesUnavailableError(f"`ip {' '.join(args)}` failed: {error_text}")
