"""The settings, resource limits and callbacks that the node passes to the HTTP server.

Invariants:
- Every limit has a finite default, and exceeding it produces a specific problem response.
- The server calls the `Wake` callback whenever it may have given the peer work. All such calls in one event loop
  iteration result in a single call to `Peer.step()`.
"""

import ssl
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple

import msgspec

from quorate.api.shards import ShardPeerInfo
from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.consensus.protocol.config import KIB, MIB, LimitsConfig
from quorate.consensus.protocol.revocations import Certificate
from quorate.node.admin.join_bundle import JoinBundleIssuer
from quorate.node.history.failures import FailureQuery, FailureSummary
from quorate.node.history.reader import CountQuery, EndedCount
from quorate.node.security.authorization import Permissions
from quorate.node.system.open_files import FileBudget
from quorate.scheduling.model.declaration import ClusterDefaults, Declaration
from quorate.scheduling.model.history import RetentionFloor
from quorate.scheduling.model.shards import ShardMap
from quorate.scheduling.model.task import Task
from quorate.scheduling.placement.strategies import PlacementPolicy


class HttpLimits(LimitsConfig, frozen=True, kw_only=True):
    """The `limits` of the cluster file and the internal limits of the HTTP server."""

    bodies_bytes: int = 64 * MIB
    """Maximum total size of the large bodies of all requests in progress."""
    ndjson_lines: int = 1_000_000
    ndjson_streams: int = 32
    waiters: int = 100_000
    """Maximum total number of tasks, locks and other primitives that open HTTP requests can be waiting for."""
    event_streams: int = 128
    event_buffer_bytes: int = 4 * MIB
    """An event stream is disconnected when its unsent events exceed this size."""
    event_buffers_total_bytes: int = 48 * MIB
    """Above this total of unsent events, the stalled streams that hold more than an equal share are disconnected."""
    requests: int = 2_048
    """Maximum number of requests in progress."""
    files: FileBudget = FileBudget()
    """The file descriptors that connections must leave free."""
    head_s: float = 5.0
    """Time allowed from the first byte of a request's headers to the last."""
    body_stall_s: float = 5.0
    body_s: float = 30.0
    idle_s: float = 75.0
    header_line_bytes: int = 8 * KIB
    headers: int = 128
    write_stall_s: float = 30.0
    """A client is disconnected when its 64 KiB write buffer stays full for this long."""
    page_bytes: int = 4 * MIB
    """A page of a listing ends early, with a cursor, when it would exceed this size."""


class ShardSettings(msgspec.Struct, frozen=True, kw_only=True):
    """What the cluster file says about the shards. The default value describes a file without shards."""

    local: str = ""
    """This peer's shard."""
    map: ShardMap | None = None
    peers: Mapping[str, tuple[ShardPeerInfo, ...]] = {}
    """The listed peers of each shard."""
    tls: Callable[[], ssl.SSLContext] | None = None
    """Returns the context for HTTPS connections to other peers, or is None without TLS."""
    bootstrap: bool = False
    """Whether a new default shard may start without the shards that it cannot reach."""


UNSHARDED: Final = ShardSettings()


class HttpSettings(msgspec.Struct, frozen=True, kw_only=True):
    request_timeout_s: float = 10.0
    """Timeout of requests without a `Quorate-Timeout` header."""
    task_defaults: ClusterDefaults = ClusterDefaults()
    handlers: Mapping[str, Declaration] = {}
    """The options and signatures of this peer's handlers, so that it can validate tasks right after startup."""
    host_names: frozenset[str] = frozenset()
    """Accepted `Host` names, lowercase and without port. IP addresses and `localhost` are always accepted."""
    requires_auth: bool = False
    """Whether requests to the TCP port need a client certificate or a bearer token."""
    tokens: Mapping[str, str] = {}
    """Principal names, keyed by the lowercase hex SHA-256 of their bearer token."""
    principals: Mapping[str, Permissions] = {}
    """Permissions by principal. If there are no entries, every authenticated caller has full access."""
    region: str = ""
    """Region of this peer."""
    peer_regions: Mapping[str, str] = {}
    """The region of each peer in the cluster file. An offline peer does not advertise its own."""
    peer_urls: Mapping[str, str] = {}
    """The HTTP address of each peer in the cluster file."""
    placement: PlacementPolicy = PlacementPolicy()
    """Policy for ranking peers for a task."""
    listed_peers: tuple[str, ...] = ()
    """The peers that the cluster file lists for this Raft group."""
    is_lone: bool = False
    """Whether the cluster is deliberately this one peer, which has no Raft port."""
    join_issuer: JoinBundleIssuer | None = None
    """Issues configuration to joining peers. If None, this peer rejects join requests."""
    shards: ShardSettings = UNSHARDED
    limits: HttpLimits = HttpLimits()


Wake = Callable[[], None]

HistoryList = Callable[[TaskFilter, SeqRange, int, RetentionFloor], Awaitable[Sequence[Task]]]
"""A function that lists finished tasks, given a filter, a sequence number range, a limit and the expiry cutoff."""


CountEnded = Callable[[CountQuery], Awaitable[EndedCount]]
"""A function that counts finished tasks, for a query that does not need their records."""

SummarizeFailures = Callable[[FailureQuery], Awaitable[FailureSummary]]
"""A function that groups the recently failed tasks in the history."""


Reload = Callable[[float], Awaitable[str]]
"""A function that reloads the application within a timeout in seconds. It returns the problem, or "" if it succeeds."""


class HostStatus(NamedTuple):
    """What the process knows about its workers, certificates and files."""

    worker_restarts: int = 0
    """The number of workers that this peer has lost since it started."""
    certificate_expires_at: datetime | None = None
    """The first expiry among its certificates."""
    damaged_files: tuple[str, ...] = ()
    """The names of the files that repairs have kept."""
    isolation_problem: str = ""
    """Why no isolated worker can start."""


IdentifyCertificate = Callable[[Mapping[str, object]], Certificate | None]
"""Parses a verified client certificate. Returns None if it names no peer or client of this cluster."""
