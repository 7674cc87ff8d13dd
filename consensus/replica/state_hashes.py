"""Exchange recent state hashes with the other members.

Invariants:

- A report has all hashes that the sender has recorded since its previous report on the same connection.
- A peer of another build also gets the hashes from before it connected, and gets each report without delay.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable

import msgspec

from quorate.consensus.protocol.messages import MAX_REPORTED_HASHES, Message, StateHashReport
from quorate.consensus.protocol.ports import PeerId

KEPT_HASHES = 128
KEPT_HASHES_IN_UPGRADE = 50_000
"""Enough for the entries that commit while a peer restarts with another build."""


class HashLog:
    """The most recent state hashes of one peer, by log index."""

    def __init__(self) -> None:
        self._indexes: list[int] = []
        self._hashes: dict[int, bytes] = {}
        self.get = self._hashes.get
        self.last_index = 0

    def add(self, index: int, state_hash: bytes, *, is_upgrading: bool) -> None:
        if index <= self.last_index:
            return
        self.last_index = index
        self._hashes[index] = state_hash
        self._indexes.append(index)
        kept = KEPT_HASHES_IN_UPGRADE if is_upgrading else KEPT_HASHES
        if len(self._indexes) > kept + KEPT_HASHES:
            for old in self._indexes[:-kept]:
                del self._hashes[old]
            del self._indexes[:-kept]

    def read_after(self, index: int) -> list[tuple[int, bytes]]:
        """Return the hashes that follow `index`, up to the size of one report."""
        start = bisect_right(self._indexes, index)
        return [(each, self._hashes[each]) for each in self._indexes[start : start + MAX_REPORTED_HASHES]]


class RemoteHashes(msgspec.Struct):
    """What another peer has reported on its latest connection."""

    build: str
    hashes: HashLog = msgspec.field(default_factory=HashLog)
    applied: int = 0
    is_quarantined: bool = False


class HashExchange:
    def __init__(self, build: str, send: Callable[[PeerId, Message], bool]) -> None:
        self._build = build
        self._send = send
        self.own = HashLog()
        self.remote: dict[PeerId, RemoteHashes] = {}
        self._sent: dict[PeerId, tuple[int, int, bool]] = {}
        """The last hashed index, the applied index and the quarantine flag that each peer was sent."""

    def forget(self, peer: PeerId) -> None:
        self.remote.pop(peer, None)
        self._sent.pop(peer, None)

    def receive(self, sender: PeerId, report: StateHashReport) -> None:
        remote = self.remote.get(sender)
        if remote is None:
            remote = self.remote[sender] = RemoteHashes(report.build)
            first = max(0, self.own.last_index - KEPT_HASHES) if report.build == self._build else 0
            self._sent[sender] = (first, -1, False)
        remote.applied = report.applied
        remote.is_quarantined = report.is_quarantined
        for index, state_hash in report.hashes:
            remote.hashes.add(index, state_hash, is_upgrading=remote.build != self._build)

    def announce(self, peer: PeerId, *, is_quarantined: bool) -> None:
        """Tell a peer this peer's build. Hashes follow once the recipient has done the same."""
        self._send(peer, StateHashReport(self._build, 0, [], is_quarantined))

    def report(self, peers: Iterable[PeerId], applied: int, *, is_quarantined: bool) -> None:
        """Send each peer what it has not been sent yet."""
        latest = (self.own.last_index, applied, is_quarantined)
        for peer in peers:
            if peer not in self.remote:
                self.announce(peer, is_quarantined=is_quarantined)
                continue
            while self._sent[peer] != latest:
                hashes = self.own.read_after(self._sent[peer][0])
                last = hashes[-1][0] if hashes else self.own.last_index
                covered = applied if last == self.own.last_index else last
                if not self._send(peer, StateHashReport(self._build, covered, hashes, is_quarantined)):
                    break
                self._sent[peer] = (last, covered, is_quarantined)
