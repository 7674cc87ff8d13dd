"""Adapt an unmodified `SyncObj` to the simulator's peer interface.

PySyncObj's own code makes all decisions. Only the clock, randomness, transport and files are simulated.
"""

import logging
import struct
from collections.abc import Callable
from types import ModuleType, SimpleNamespace
from typing import Any

import msgspec
from pysyncobj.config import SyncObjConf
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from quorate.consensus.protocol.members import RaftConfig
from quorate.consensus.raft.core.pysyncobj_adapter import ROLES, audited_code
from quorate.netsim.world.failpoints import Killed
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from tests.netsim.stock import files

logging.getLogger("pysyncobj.syncobj").setLevel(logging.CRITICAL + 1)

TICK_S = 0.02
BATCHES = (500, 2_000, 65_536)
"""Message size limits, chosen by the seed. As PySyncObj requires, each exceeds the largest command."""
BASE = SyncObjConf(
    autoTick=False,
    journalFile=files.JOURNAL,
    fullDumpFile=files.DUMP,
    appendEntriesUseBatch=True,
    raftMinTimeout=0.6,
    raftMaxTimeout=1.2,
    leaderFallbackTimeout=1.2,
    logCompactionMinTime=10**9,
)
"""PySyncObj's default settings, except for the timeouts.

The election timeouts match Quorate's. A leader without a quorum steps down after the shortest time that PySyncObj
documents.
"""

Put = Callable[[int, Callable[[Any, int], None]], None]


class _Wire(Transport):  # type: ignore[misc]  # PySyncObj is untyped.
    ready = True

    def __init__(self, peer: "StockPeer") -> None:
        super().__init__(None, None, None)
        self._peer = peer

    def send(self, node: Any, message: dict[str, Any]) -> bool:
        return self._peer.send(node.id, message)

    def addNode(self, node: Any) -> None:  # noqa: N802 - named by PySyncObj
        """Do nothing, because the simulator opens the connections."""

    def dropNode(self, node: Any) -> None:  # noqa: N802 - named by PySyncObj
        """Do nothing, because membership is fixed."""


class _Voter(Node):  # type: ignore[misc]  # PySyncObj is untyped.
    """A node with a deterministic hash, so that set order does not depend on string hashing."""

    def __hash__(self) -> int:
        return ord(self.id[0])


class StockPeer:
    """A simulated PySyncObj peer that calls `applied(peer, index, item)` for every applied command."""

    can_send_hello = True

    def __init__(self, world: World, host: SimHost, applied: Callable[[str, int, int], None], compact: int) -> None:
        self.id = host.id
        self._world = world
        self._host = host
        self._incarnation = host.boot_id
        self._entropy = world.stream(f"stock {host.id} {host.boot_id}")
        self._calls = 0
        self._kill_in = 0
        self.errors: list[str] = []
        self.raft: Any = self
        self.machine = SimpleNamespace(index=0, state_hash=b"")
        module: Any = ModuleType("pysyncobj.syncobj")
        module.__package__ = "pysyncobj"
        exec(audited_code(), vars(module))  # noqa: S102 - the audited source, as in the product
        self.journal: Any = None
        self._wire = _Wire(self)
        vars(module).update(
            monotonicTime=self._monotonic,
            random=self._entropy,
            createJournal=self._open_journal,
            createPoller=lambda _kind: SimpleNamespace(poll=lambda _timeout: None),
            Serializer=lambda _file, batch, *_rest: files.SimSerializer(
                host.disk, self._failpoint, world.after, batch, lambda: host.boot_id == self._incarnation
            ),
            os=files.fake_os(host.disk),
        )
        me = self

        class Items(module.SyncObj):  # type: ignore[misc]
            items: list[int]

            @module.replicated  # type: ignore[untyped-decorator]
            def put(self, item: int, _filler: bytes) -> None:
                applied(me.id, self.raftLastApplied + 1, item)
                if "items" not in vars(self):
                    self.items = []
                self.items.append(item)

        nodes = {peer: _Voter(peer) for peer in world.ids}
        self._nodes = nodes
        shape = world.stream("stock configuration")
        batch = BATCHES[int(shape.random() * len(BATCHES))]
        small = {"logCompactionMinEntries": compact, "appendEntriesBatchSizeBytes": batch}
        conf = SyncObjConf(**{**vars(BASE), **small, "logCompactionBatchSize": batch})
        others = [nodes[peer] for peer in world.ids if peer != self.id]
        self.sync: Any = Items(nodes[self.id], others, conf, transport=self._wire)

    # --- injected dependencies

    def _monotonic(self) -> float:
        """Return the simulated time, advanced a little per call so that PySyncObj's time-limited loops terminate."""
        self._calls += 1
        return self._host.clock.monotonic() + 2e-5 * self._calls

    def _open_journal(self, _name: str) -> Any:
        self.journal = files.open_journal(self._host.disk, self._failpoint)
        return self.journal

    def _failpoint(self) -> None:
        """Mark a file or network operation as a point at which the peer can crash.

        Once the simulator has requested a crash, the peer is killed at one of the next 12 such points, chosen randomly.
        """
        host = self._host
        if host.armed is None or host.boot_id != self._incarnation:
            return
        self._kill_in = self._kill_in or 1 + int(self._entropy.random() * 12)
        self._kill_in -= 1
        if not self._kill_in:
            host.armed = None
            raise Killed(self.id, "an operation of stock PySyncObj")

    def send(self, to: str, message: dict[str, Any]) -> bool:
        self._failpoint()
        return self._world.network.send(self.id, to, msgspec.msgpack.encode(message))

    # --- simulator callbacks

    def hello(self) -> Any:
        return self.id

    def on_hello(self, hello: Any) -> str | None:
        return None if hello in self._nodes else "unknown peer"

    def on_connected(self, peer: str) -> None:
        self._guarded(self._wire._onNodeConnected, self._nodes[peer])

    def on_disconnected(self, peer: str) -> None:
        self._guarded(self._wire._onNodeDisconnected, self._nodes[peer])

    def on_frame(self, peer: str, frame: bytes) -> None:
        message = msgspec.msgpack.decode(frame)
        if message.get("entries") is not None:
            message["entries"] = [tuple(entry) for entry in message["entries"]]
        self._guarded(self._wire._onMessageReceived, self._nodes[peer], message)

    def step(self) -> None:
        self._guarded(self.sync.doTick, 0.0)
        self.machine.index = self.applied_index

    def _guarded(self, call: Callable[..., object], *args: object) -> None:
        """Record an exception and continue, as PySyncObj's tick thread does."""
        self._calls = 0
        try:
            call(*args)
        except (LookupError, TypeError, ValueError, AttributeError, struct.error, AssertionError) as error:
            self.errors.append(f"{type(error).__name__}: {error}")

    def wake_at(self) -> float:
        return self._host.clock.monotonic() + TICK_S

    def put(self, item: int, filler: bytes, answered: Callable[[Any, int], None]) -> None:
        self._guarded(lambda: self.sync.put(item, filler, callback=answered))

    # --- queries

    def private(self, name: str) -> Any:
        return getattr(self.sync, f"_SyncObj__{name}")

    @property
    def role(self) -> str:
        return ROLES[self.private("raftState")]

    @property
    def term(self) -> int:
        return int(self.sync.raftCurrentTerm)

    @property
    def commit_index(self) -> int:
        return int(self.sync.raftCommitIndex)

    @property
    def applied_index(self) -> int:
        return int(self.sync.raftLastApplied)

    @property
    def items(self) -> list[int]:
        return list(vars(self.sync).get("items", ()))

    @property
    def config(self) -> RaftConfig:
        """An empty Raft membership configuration, because members never change in these simulations."""
        return RaftConfig(0, {})

    def is_voter(self, _peer: str) -> bool:
        return True
