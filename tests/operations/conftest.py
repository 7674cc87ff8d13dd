"""Fixtures for the runbook tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from quorate.node.config import load
from quorate.node.security import certs, tokens
from tests.live.test_tls import TLS, TlsCluster
from tests.operations.supervised_cluster import SupervisedCluster


class SecuredCluster(SupervisedCluster, TlsCluster):
    """A supervised cluster with TLS and a token named `ci`."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, more=TLS + "tokens: {file: tokens.yaml}\n")
        certs.create(load(self.file), directory / "certs")
        tokens.create(directory / "tokens.yaml", "ci")


@pytest.fixture
def cluster(tmp_path: Path, page: str) -> Iterator[SupervisedCluster]:
    """Start three supervised peers and wait until they are ready."""
    cluster = SecuredCluster(tmp_path) if page == "revocation" else SupervisedCluster(tmp_path)
    try:
        cluster.boot()
        yield cluster
    finally:
        cluster.shut_down()
