"""Helpers that create test certificates with Quorate's own CA code."""

from collections.abc import Callable
from datetime import datetime
from pathlib import Path

import pytest

from quorate.node.config import Address, ClusterConfig, PeerConfig, TlsConfig
from quorate.node.security import certs

UNUSED_ADDRESS = Address("127.0.0.1", 1)


def cluster(directory: Path, name: str = "shop", ids: tuple[str, ...] = ("a", "b", "c")) -> ClusterConfig:
    """Build a loopback cluster configuration that expects its certificates in `directory`."""
    peers = tuple(
        PeerConfig(id=peer_id, raft=UNUSED_ADDRESS, http=UNUSED_ADDRESS, data=directory / "data" / peer_id)
        for peer_id in ids
    )
    return ClusterConfig(cluster=name, peers=peers, tls=TlsConfig.in_directory(directory))


def with_certificates(directory: Path, name: str = "shop", ids: tuple[str, ...] = ("a", "b", "c")) -> ClusterConfig:
    config = cluster(directory, name, ids)
    certs.create(config, directory)
    return config


def rotate_at(config: ClusterConfig, directory: Path, issued_at: datetime, patch: pytest.MonkeyPatch) -> None:
    """Issue certificates for one year, as if the current time were `issued_at`."""
    with patch.context() as patched:
        patched.setattr(certs, "now_utc", lambda: issued_at)
        certs.rotate(config, directory, days=365)


def files_of(config: ClusterConfig, name: str) -> TlsConfig:
    assert config.tls is not None
    return config.tls.for_peer(name)


Clock = Callable[[], float]


class ManualClock:
    """A clock that the test advances manually."""

    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now
