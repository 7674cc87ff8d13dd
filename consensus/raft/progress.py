"""The leader's replication state for each follower."""

from collections import deque
from math import inf

from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.pysyncobj_adapter import Engine


class FollowerProgress:
    """The replication progress of one follower. PySyncObj stores `match` and `next`.

    Attributes:
        epoch: Increases when `next` is corrected or the connection is replaced. Rejections from older epochs are
            ignored (see defect L1 in `consensus/DESIGN.md`).
        floor: The first epoch of this connection and term. All older replies are dropped.
        confirmed: Whether the follower has accepted an append in this epoch, which enables pipelining.
        is_waiting: Whether the follower needs every update at once.
        rank: Sorts the followers by their acknowledged index, and then by who acknowledged it first.
        flush_ms: The disk latency that the follower last reported in this term and connection, or infinity.
    """

    __slots__ = (
        "_engine",
        "applied",
        "commit_sent",
        "confirmed",
        "connected",
        "epoch",
        "floor",
        "flush_ms",
        "identity",
        "inflight",
        "inflight_bytes",
        "is_waiting",
        "peer",
        "probe_echoed",
        "probe_sent",
        "rank",
        "transfer",
        "voter",
    )

    def __init__(self, peer: PeerId, engine: Engine) -> None:
        self.peer = peer
        self._engine = engine
        self.epoch = self.floor = 0
        self.confirmed = False
        self.connected = False
        self.voter = False
        self.is_waiting = True
        self.rank = (0, 0)
        self.flush_ms = inf
        self.inflight: deque[tuple[int, int]] = deque()
        """The last index and the size of each unacknowledged append."""
        self.inflight_bytes = 0
        self.commit_sent = -1
        self.probe_sent = 0
        self.probe_echoed = 0
        self.applied = 0
        self.identity: tuple[str, int] | None = None
        """The follower's disk ID and restart counter, which reveal whether it has restarted or lost its data."""
        self.transfer: SnapshotTransfer | None = None

    @property
    def match(self) -> int:
        """The highest index that the follower has verified and flushed."""
        return self._engine.match_index[self.peer]

    @property
    def is_known(self) -> bool:
        """Whether the follower has acknowledged an entry or a part of a snapshot, so that `match` describes its log."""
        return self.match > 0 or (self.transfer is not None and self.transfer.acknowledged > 0)

    @property
    def next(self) -> int:
        """The next index to send."""
        return self._engine.next_index[self.peer]

    def new_epoch(self) -> None:
        self.epoch += 1
        self.confirmed = False
        self.inflight.clear()
        self.inflight_bytes = 0
        self.commit_sent = -1
        self.probe_sent = 0

    def restart(self, last_index: int) -> None:
        """Discard everything in flight after a new connection or term."""
        self.transfer = None
        self.flush_ms, self.rank = inf, (0, 0)
        self._engine.next_index[self.peer] = last_index + 1
        self.new_epoch()
        self.floor = self.epoch

    def sent(self, last_index: int, size: int) -> None:
        self.inflight.append((last_index, size))
        self.inflight_bytes += size

    def acknowledged(self, match: int) -> None:
        """Release the appends up to `match` from the window."""
        while self.inflight and self.inflight[0][0] <= match:
            self.inflight_bytes -= self.inflight.popleft()[1]


class SnapshotTransfer:
    """The progress of sending a snapshot to a follower."""

    __slots__ = ("acknowledged", "index", "moved_at", "name", "progressed_at", "sent", "size", "term")

    def __init__(self, name: str, index: int, term: int, size: int, now: float) -> None:
        self.name = name
        self.index = index
        self.term = term
        self.size = size
        self.sent = 0
        self.acknowledged = 0
        self.moved_at = self.progressed_at = now
