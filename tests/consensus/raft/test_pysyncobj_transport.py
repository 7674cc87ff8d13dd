"""Unsafe features of PySyncObj 0.3.17 that Quorate does not use: pickle, forking and the lock manager."""

import ast
import os
import socket
import struct
import sys
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from pysyncobj import SyncObj, SyncObjConf, batteries

from quorate.consensus.protocol import codec
from quorate.netsim.live.network.ports import free_ports
from tests.consensus.raft.lab import LabCluster
from tests.consensus.raft.solo import SoloRaft
from tests.consensus.raft.stock import StockPeer
from tests.polling import eventually

ROOT = Path(__file__).resolve().parents[3]

_watched: list[tuple[str, tuple[Any, ...]]] | None = None


def _audit(event: str, args: tuple[Any, ...]) -> None:
    if _watched is not None and event in ("pickle.find_class", "marshal.loads", "os.fork"):
        _watched.append((event, args))


sys.addaudithook(_audit)


@contextmanager
def audit_events() -> Iterator[list[tuple[str, tuple[Any, ...]]]]:
    """Collect the interpreter's audit events for unpickling and forking."""
    global _watched  # noqa: PLW0603 - audit hooks cannot be removed, only disabled
    seen: list[tuple[str, tuple[Any, ...]]] = []
    _watched = seen
    try:
        yield seen
    finally:
        _watched = None


def malicious_pickle(directory: Path) -> bytes:
    """Return a protocol 0 pickle that creates a directory when it is loaded."""
    return b"cos\nmkdir\n(V%s\ntR." % str(directory).encode()


def test_pysyncobj_executes_code_from_unauthenticated_connection(tmp_path: Path) -> None:
    # See defect "j" in consensus/DESIGN.md.
    (port,) = free_ports(1)
    stock = SyncObj(f"127.0.0.1:{port}", [], SyncObjConf(autoTick=False))
    stock.doTick(0.0)
    target = tmp_path / "created by an attacker"
    with socket.create_connection(("127.0.0.1", port)) as attacker:
        body = zlib.compress(malicious_pickle(target))
        attacker.sendall(struct.pack("i", len(body)) + body)

        def ran() -> bool:
            stock.doTick(0.01)
            return target.is_dir()

        eventually(ran, 5.0, "the attacker's code has run")
    stock.destroy()


def test_quorate_never_unpickles(tmp_path: Path) -> None:
    # See defect "j" in consensus/DESIGN.md.
    target = tmp_path / "created by an attacker"
    bad = malicious_pickle(target)
    with audit_events() as seen:
        for frame in (bad, zlib.compress(bad), b"\x80\x02" + bad):
            with pytest.raises(codec.MalformedMessageError):
                codec.decode_message(frame)
        ours = SoloRaft().bootstrapped()
        ours.append("b", 1, (1, 0), [bad, b"\x80\x02" + bad], commit=3)
        ours.settle()
        assert ours.applied == [bad, b"\x80\x02" + bad], "entries are opaque bytes"
        restarted = SoloRaft(disk=ours.disk)
        assert restarted.raft.last_index == 3
        world = LabCluster(3).start()
        world.wait_for_leader()
        for _ in range(200):
            world.propose(bad)
            world.run(0.01)
        world.kill("b")
        world.restart("b")
        world.run(2.0)
    assert seen == []
    assert not target.exists()


def test_pysyncobj_forks_for_snapshot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # See defect "k" in consensus/DESIGN.md.
    forks: list[int] = []

    def fork() -> int:
        forks.append(1)
        return 1

    stock = StockPeer(peers=1, fullDumpFile=str(tmp_path / "dump"))
    stock.tick(5.0)
    for number in range(5):
        stock.sync.put(number)
        stock.tick()
    monkeypatch.setattr(os, "fork", fork)
    stock.sync.forceLogCompaction()
    stock.tick()
    assert forks == [1]


def test_quorate_takes_snapshots_without_forking() -> None:
    # See defect "k" in consensus/DESIGN.md.
    with audit_events() as seen:
        world = LabCluster(3).start()
        world.wait_for_leader()
        for number in range(150):
            world.propose(b"%d" % number)
            world.run(0.01)
        assert all(node.r.counters.snapshots_taken for node in world.up())
    assert seen == []


def test_pysyncobj_grants_held_lock_to_client_with_fast_clock() -> None:
    # See defect "n" in consensus/DESIGN.md.
    locks = batteries._ReplLockManagerImpl(10.0)
    assert locks.acquire("door", "slow", 100.0, _doApply=True)
    assert locks.isAcquired("door", "slow", 100.0)
    assert locks.acquire("door", "fast", 150.0, _doApply=True), "this client's clock is 50 s ahead"
    assert locks.isAcquired("door", "fast", 150.0)


@pytest.mark.slow
def test_quorate_imports_only_three_pysyncobj_classes() -> None:
    # See defect "n" in consensus/DESIGN.md.
    imported = set()
    for directory in ("consensus", "node", "netsim", "scheduling", "quorate"):
        for path in (ROOT / directory).rglob("*.py"):
            for node in ast.walk(ast.parse(path.read_text("utf-8"))):
                if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("pysyncobj"):
                    imported |= {f"{node.module}.{name.name}" for name in node.names}
                elif isinstance(node, ast.Import):
                    imported |= {name.name for name in node.names if name.name.startswith("pysyncobj")}
    assert imported == {"pysyncobj.config.SyncObjConf", "pysyncobj.node.Node", "pysyncobj.transport.Transport"}
