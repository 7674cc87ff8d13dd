"""Limit the number of connections that have not completed the handshake.

Invariants:
- There is one limit per address and one for all unknown addresses together. At a limit, the oldest pending connection
  is evicted, so a peer that sends its handshake promptly always gets through.
- Addresses of configured peers have reserved slots that other addresses cannot use.
- A low open-file limit reduces the number of slots of both kinds.
"""

from collections import OrderedDict
from collections.abc import Callable

from quorate.node.system.open_files import MAX_HANDSHAKES, handshake_capacity, open_file_limit

MAX_PER_ADDRESS = 16
MAX_PER_PEER_ADDRESS = 64
MAX_UNKNOWN = 128


class HandshakeLimiter:
    """Tracks pending connections by source address."""

    def __init__(self, is_peer_address: Callable[[str], bool]) -> None:
        self._is_peer_address = is_peer_address
        self._pending: OrderedDict[int, tuple[str, Callable[[], None]]] = OrderedDict()
        """The source address of each pending connection and the callback that closes it, oldest first."""
        self._by_address: dict[str, OrderedDict[int, None]] = {}
        self._next = 0

    def __len__(self) -> int:
        return len(self._pending)

    def acquire(self, address: str, on_evict: Callable[[], None]) -> int:
        """Allocate a slot, evicting an older connection if necessary. `on_evict` runs if this one is evicted later."""
        is_peer = self._is_peer_address(address)
        same_address = self._by_address.get(address)
        if same_address is not None and len(same_address) >= (MAX_PER_PEER_ADDRESS if is_peer else MAX_PER_ADDRESS):
            self._evict(next(iter(same_address)))
        else:
            self._evict_if_full(is_peer)
        slot = self._next
        self._next += 1
        self._pending[slot] = (address, on_evict)
        self._by_address.setdefault(address, OrderedDict())[slot] = None
        return slot

    def release(self, slot: int) -> None:
        """Free a slot after its connection completes the handshake or closes."""
        entry = self._pending.pop(slot, None)
        if entry is None:
            return
        same = self._by_address[entry[0]]
        del same[slot]
        if not same:
            del self._by_address[entry[0]]

    def _evict_if_full(self, is_peer: bool) -> None:
        capacity = handshake_capacity(open_file_limit())
        for_unknown = capacity * MAX_UNKNOWN // MAX_HANDSHAKES
        same_kind = [slot for slot, (address, _) in self._pending.items() if self._is_peer_address(address) == is_peer]
        if len(same_kind) >= (capacity - for_unknown if is_peer else for_unknown):
            self._evict(same_kind[0])

    def _evict(self, slot: int) -> None:
        on_evict = self._pending[slot][1]
        self.release(slot)
        on_evict()
