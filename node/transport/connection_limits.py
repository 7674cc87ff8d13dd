"""Room for connections that have not said who they are.

Law: there is a limit per address and one for all strangers together; beyond it the one that has waited longest makes
room, so a newcomer that speaks at once always gets in. The addresses of configured peers have places of their own,
which no stranger can take.
"""

from collections import OrderedDict
from collections.abc import Callable

MAX_PER_ADDRESS = 16
MAX_PER_PEER_ADDRESS = 64
MAX_UNKNOWN = 128


class HandshakeLimiter:
    """`kept_for(address)`: is it the address of a configured peer?"""

    def __init__(self, kept_for: Callable[[str], bool]) -> None:
        self._is_peer_address = kept_for
        self._pending: OrderedDict[int, tuple[str, Callable[[], None]]] = OrderedDict()
        """Oldest first."""
        self._by_address: dict[str, OrderedDict[int, None]] = {}
        self._next = 0

    def __len__(self) -> int:
        return len(self._pending)

    def acquire(self, address: str, turn_out: Callable[[], None]) -> int:
        """A place for a connection from `address`; others may be turned out for it, later maybe itself."""
        kept = self._is_peer_address(address)
        mine = self._by_address.get(address)
        if mine is not None and len(mine) >= (MAX_PER_PEER_ADDRESS if kept else MAX_PER_ADDRESS):
            self._evict(next(iter(mine)))
        elif not kept:
            self._evict_if_full()
        place = self._next
        self._next += 1
        self._pending[place] = (address, turn_out)
        self._by_address.setdefault(address, OrderedDict())[place] = None
        return place

    def release(self, place: int) -> None:
        """It has shown who it is, or is gone."""
        waiting = self._pending.pop(place, None)
        if waiting is None:
            return
        same = self._by_address[waiting[0]]
        del same[place]
        if not same:
            del self._by_address[waiting[0]]

    def _evict_if_full(self) -> None:
        strangers = [place for place, (address, _) in self._pending.items() if not self._is_peer_address(address)]
        if len(strangers) >= MAX_UNKNOWN:
            self._evict(strangers[0])

    def _evict(self, place: int) -> None:
        turn_out = self._pending[place][1]
        self.release(place)
        turn_out()
