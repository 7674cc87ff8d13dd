"""Add latency and bandwidth limits between network namespaces with Linux traffic control (`tc`).

Invariants:
- Each directed link has its own HTB class at the sender. Traffic is routed to the class only after it is fully
  configured, and other links are not affected.
- An unsupported fault is reported as skipped, never as injected. Many kernels lack `netem`, which latency requires.
"""

import asyncio
import subprocess
from collections.abc import Mapping

from quorate.netsim.live.network.links import Pair
from quorate.netsim.live.network.proxy import AddLatency, LimitBandwidth
from quorate.netsim.live.plan import FaultSkipped

COMMAND_TIMEOUT_S = 10.0
UNLIMITED = "10gbit"
NETEM_LIMIT_PACKETS = "100000"
"""Queue length above which netem drops packets."""
QUANTUM_BYTES = "1514"
"""The HTB quantum: one full Ethernet frame."""


class TrafficControl:
    """Runs `tc` in the peers' namespaces. `namespaces` and `hosts` are keyed by peer ID."""

    def __init__(self, namespaces: Mapping[str, str], hosts: Mapping[str, str]) -> None:
        self._namespaces = namespaces
        self._hosts = hosts
        self._has_root_qdisc: set[str] = set()
        """Peers whose interface already has the root HTB qdisc."""
        self._numbers = {peer: str(number) for number, peer in enumerate(hosts, 1)}

    async def add_rule(self, pair: Pair, rule: AddLatency | LimitBandwidth) -> None:
        """Apply the rule to traffic from `pair[0]` to `pair[1]`. Raises `FaultSkipped` if `tc` fails."""
        await asyncio.to_thread(self._add_rule, pair, rule)

    async def remove_rule(self, pair: Pair) -> None:
        """Remove the link's rule. This is idempotent, so it can be repeated after cancellation."""
        await asyncio.to_thread(self._remove_rule, pair)

    def _add_rule(self, pair: Pair, rule: AddLatency | LimitBandwidth) -> None:
        number, host = self._numbers[pair[1]], self._hosts[pair[1]]
        # In `tc`, "bps" means bytes per second.
        rate = f"{rule.bytes_per_s:.0f}bps" if isinstance(rule, LimitBandwidth) else UNLIMITED
        if pair[0] not in self._has_root_qdisc:
            self._tc(pair, "qdisc", "add", "root", "handle", "1:", "htb")
            self._has_root_qdisc.add(pair[0])
        shaped = ("parent", "1:", "classid", f"1:{number}", "htb", "rate", rate, "quantum", QUANTUM_BYTES)
        self._tc(pair, "class", "replace", *shaped)
        if isinstance(rule, AddLatency):
            delay = f"{rule.seconds * 1000:.0f}ms"
            self._tc(
                pair, "qdisc", "replace", "parent", f"1:{number}", "netem", "delay", delay, "limit", NETEM_LIMIT_PACKETS
            )
        to_host = ("u32", "match", "ip", "dst", f"{host}/32", "flowid", f"1:{number}")
        self._tc(pair, "filter", "replace", "parent", "1:", "protocol", "ip", "prio", number, *to_host)

    def _remove_rule(self, pair: Pair) -> None:
        number = self._numbers[pair[1]]
        self._try_tc(pair, "filter", "del", "parent", "1:", "protocol", "ip", "prio", number)
        self._try_tc(pair, "class", "del", "classid", f"1:{number}")

    def _tc(self, pair: Pair, kind: str, verb: str, *args: str) -> None:
        if error_text := self._try_tc(pair, kind, verb, *args):
            raise FaultSkipped(f"`tc {kind} {verb} {' '.join(args)}` failed: {error_text}")

    def _try_tc(self, pair: Pair, kind: str, verb: str, *args: str) -> str:
        return try_command("tc", "-n", self._namespaces[pair[0]], kind, verb, "dev", "eth0", *args)


def try_command(*args: str) -> str:
    """Run a command and return its error message, or "" if it succeeded."""
    try:
        process = subprocess.run(
            args, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False, stdin=subprocess.DEVNULL
        )
    except FileNotFoundError:
        return "command not found"
    return "" if process.returncode == 0 else process.stderr.strip() or f"exit code {process.returncode}"
