"""Run the guide's examples of checkpoints, permissions and writes that commit together with a task's result."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import quorate
from examples.guide import checkpoints, principals, staged
from quorate.node.security import tokens
from quorate.scheduling.model.handler import HandlerDefinition
from tests.live.processes import LiveCluster

HANDLERS: list[HandlerDefinition] = [*staged.HANDLERS, *checkpoints.HANDLERS]


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    cluster = LiveCluster(tmp_path_factory.mktemp("staged"), "a")
    with quorate.Peer(cluster.file, "a", HANDLERS) as peer, quorate.Client([peer.url]) as client:
        yield client


def test_concurrent_deposits_commit_and_failed_deposit_has_no_effect(client: quorate.Client) -> None:
    assert staged.run(client) == {
        "balance": 10,
        "written by one of them": True,
        "event": {"cents": 1},
        "events of the failed one": [],
    }


def test_data_import_example_resumes_from_latest_or_chosen_checkpoint(client: quorate.Client) -> None:
    assert checkpoints.run(client) == {
        "resumed": {"started_at": 6, "sum": 45},
        "saved": [6, 5, 4],
        "restored": {"started_at": 4, "sum": 45},
    }


def test_permissions_example_denies_requests_that_the_caller_may_not_make(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, "a")
    shop, reader = (tokens.create(tmp_path / "tokens.yaml", name) for name in ("shop", "reader"))
    permissions = (
        "tokens:\n  file: tokens.yaml\n"
        "principals:\n  shop:\n    namespaces: [shop]\n  reader:\n    permissions: [read]\n"
    )
    cluster.file.write_text(cluster.file.read_text() + permissions)
    with (
        quorate.Peer(cluster.file, "a", principals.HANDLERS) as peer,
        quorate.Client([peer.url], token=shop) as first,
        quorate.Client([peer.url], token=reader) as second,
    ):
        results = principals.run(first, second)
    assert results == [
        "stored",
        "namespace: permission denied: principal 'shop' may not submit in namespace 'default' (allowed: shop)",
        "403 namespace: permission denied: principal 'shop' may not submit in namespace 'default' (allowed: shop)",
        "403 principal: permission denied: principal 'reader' needs 'submit' (granted: read)",
        "403 principal: permission denied: principal 'reader' needs 'submit' (granted: read)",
        "hello",
    ]
