"""Slow and narrow ways between network namespaces, by the kernel's traffic control.

Laws
- A way has a class of its own (htb) at its sender's end. It is filled only when it is ready, and nothing else is
  touched: other ways and the other direction go on.
- What this machine cannot do is skipped and said, never counted as done: `netem`, which delays, is a part of the kernel
  that many leave out.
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
"""netem drops what is more."""
QUANTUM_BYTES = "1514"
"""Bytes that a class sends in its turn: a full packet."""


class TrafficControl:
    """namespaces, hosts: of each peer."""

    def __init__(self, namespaces: Mapping[str, str], hosts: Mapping[str, str]) -> None:
        self._namespaces = namespaces
        self._hosts = hosts
        self._has_root_qdisc: set[str] = set()
        """Peers at whose end there is something to hang classes on."""
        self._numbers = {peer: str(number) for number, peer in enumerate(hosts, 1)}

    async def add_rule(self, pair: Pair, rule: AddLatency | LimitBandwidth) -> None:
        """On what the first of the pair sends the second. Raises plan.Skipped."""
        await asyncio.to_thread(self._add_rule, pair, rule)

    async def remove_rule(self, pair: Pair) -> None:
        """Also what is open already: whoever is stopped in the middle of it does it again."""
        await asyncio.to_thread(self._remove_rule, pair)

    def _add_rule(self, pair: Pair, rule: AddLatency | LimitBandwidth) -> None:
        number, host = self._numbers[pair[1]], self._hosts[pair[1]]
        rate = f"{rule.bytes_per_s:.0f}bps" if isinstance(rule, LimitBandwidth) else UNLIMITED  # bytes, as `tc` has it
        if pair[0] not in self._has_root_qdisc:
            self._tc(pair, "qdisc", "add", "root", "handle", "1:", "htb")
            self._has_root_qdisc.add(pair[0])
        shaped = ("parent", "1:", "classid", f"1:{number}", "htb", "rate", rate, "quantum", QUANTUM_BYTES)
        self._tc(pair, "class", "replace", *shaped)
        if isinstance(rule, AddLatency):
            late = f"{rule.seconds * 1000:.0f}ms"
            self._tc(
                pair, "qdisc", "replace", "parent", f"1:{number}", "netem", "delay", late, "limit", NETEM_LIMIT_PACKETS
            )
        to_host = ("u32", "match", "ip", "dst", f"{host}/32", "flowid", f"1:{number}")
        self._tc(pair, "filter", "replace", "parent", "1:", "protocol", "ip", "prio", number, *to_host)

    def _remove_rule(self, pair: Pair) -> None:
        number = self._numbers[pair[1]]
        self._try_tc(pair, "filter", "del", "parent", "1:", "protocol", "ip", "prio", number)
        self._try_tc(pair, "class", "del", "classid", f"1:{number}")

    def _tc(self, pair: Pair, kind: str, verb: str, *words: str) -> None:
        if said := self._try_tc(pair, kind, verb, *words):
            raise FaultSkipped(f"`tc {kind} {verb} {' '.join(words)}` said: {said}")

    def _try_tc(self, pair: Pair, kind: str, verb: str, *words: str) -> str:
        return try_command("tc", "-n", self._namespaces[pair[0]], kind, verb, "dev", "eth0", *words)


def try_command(*words: str) -> str:
    """What the command said when it failed; "": it did as told."""
    try:
        ran = subprocess.run(
            words, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False, stdin=subprocess.DEVNULL
        )
    except FileNotFoundError:
        return "there is no such command"
    return "" if ran.returncode == 0 else ran.stderr.strip() or f"exit code {ran.returncode}"
