"""Upgrades three peers under load to a compatible wheel, and to wheels with each kind of undeclared change."""

import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import quorate
from tests.live.processes import LiveCluster
from tests.polling import eventually
from tests.upgrades import bank, changes
from tests.upgrades.audit import WAKE_KEY, audit
from tests.upgrades.cluster import TIMEOUT_S, BankCluster
from tests.upgrades.wheels import Patch, Release, build_checkout, build_previous_release, next_version

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

Change = Callable[[], list[Patch]]


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Release:
    return build_previous_release(tmp_path_factory.mktemp("old"))


@pytest.fixture
def cluster(old: Release, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BankCluster]:
    cluster = BankCluster(tmp_path_factory.mktemp("bank"))
    try:
        cluster.open_bank(old)
        yield cluster
    finally:
        cluster.stop()


def connect(cluster: LiveCluster) -> quorate.Client:
    return quorate.Client([cluster.url(peer) for peer in cluster.ids], timeout=TIMEOUT_S)


def wait_for_versions(cluster: BankCluster, release: Release) -> None:
    eventually(lambda: {peer["version"] for peer in cluster.view("a")["peers"]} == {release.version}, TIMEOUT_S)


def assert_refused(cluster: BankCluster, peer: str, release: Release, reason: str) -> None:
    """Start a stopped peer, and assert that it exits with an explanation and without changing a file."""
    before = cluster.hash_files(peer)
    cluster.launch(peer, release)
    code = cluster.wait_for_exit(peer, cluster.start_timeout_s)
    log = " ".join(cluster.latest_log(peer).split())
    assert code > 0, log
    assert re.search(reason, log), log
    assert "Traceback" not in log
    assert cluster.hash_files(peer) == before


def wait_for_quarantine(cluster: BankCluster, peer: str, old: Release) -> None:
    reason = rf"at log index \d+, the state of this peer .* older Quorate {re.escape(old.version)}"
    eventually(lambda: re.search(reason, str(cluster.request(peer, "GET", "/readyz?verbose"))), TIMEOUT_S, reason)
    eventually(lambda: re.search(reason, cluster.latest_log(peer)), TIMEOUT_S, "the peer logs the reason")
    assert not cluster.is_ready(peer)


def test_compatible_release_rolls_forward_and_back_until_the_level_rises(
    cluster: BankCluster, old: Release, tmp_path: Path
) -> None:
    new = build_checkout(tmp_path, next_version(), changes.declare_feature_level())
    level = cluster.view("a")["level"]
    check = cluster.run_cli(new, "task", "replay", "bank")
    assert check.returncode == 0, check
    cluster.add_customer("new-client", new)

    cluster.roll("ab", new)
    raise_level = ("cluster", "level", "raise", str(changes.NEXT_LEVEL))
    eventually(lambda: "upgrade them first" in cluster.run_cli(new, *raise_level).stderr, TIMEOUT_S)
    cluster.roll("c", new)
    wait_for_versions(cluster, new)
    with connect(cluster) as client:
        assert client.kv.get("rounds").principal != changes.ORIGIN
    cluster.take_snapshots("a")  # The old wheel starts from a snapshot of the new one on a, and from its log elsewhere.
    assert cluster.view("a")["level"] == level

    cluster.roll("cba", old)
    wait_for_versions(cluster, old)

    cluster.take_snapshots("abc")  # The first upgrade has covered a replay of the whole log.
    cluster.roll("abc", new)
    with connect(cluster) as client:
        eventually(lambda: cluster.run_cli(new, *raise_level).returncode == 0, TIMEOUT_S, "the level rises")
        eventually(lambda: client.kv.get("rounds").principal == changes.ORIGIN, TIMEOUT_S, "the new field is stored")
    eventually(lambda: cluster.view("b")["level"] == changes.NEXT_LEVEL, TIMEOUT_S)
    cluster.shut_down("b")
    assert_refused(cluster, "b", old, rf"too old.* level {changes.NEXT_LEVEL}.* {re.escape(new.version)}")
    cluster.roll("b", new)
    audit(cluster)


def test_undeclared_change_stops_the_first_peer_before_it_changes_a_file(
    cluster: BankCluster, old: Release, tmp_path: Path
) -> None:
    """One cluster meets all the wheels in turn, because its start and its audit take most of the time."""
    cases: list[tuple[Change, str, Callable[[str], None], str]] = [
        (changes.add_command_field, next_version(), cluster.shut_down, "different formats for commands"),
        (changes.add_record_field, old.version, cluster.shut_down, "different formats for table values"),
        (changes.change_used_rule, old.version, cluster.kill, r"different state at log index \d+"),
        (changes.omit_history_rows, next_version(), cluster.kill, "different replies, events or task history"),
        (changes.change_argument_encoding, next_version(), cluster.shut_down, "does not keep the stored formats"),
    ]
    for change, version, stop, reason in cases:
        faulty = build_checkout(tmp_path / change.__name__, version, change())
        stop("a")
        assert_refused(cluster, "a", faulty, rf"{reason}.* {re.escape(old.version)}\+")
        cluster.wait_for_progress()
        cluster.roll("a", old)
    audit(cluster)


@pytest.mark.parametrize(("upgraded", "version"), [("a", "next"), ("ab", "same")])
def test_rule_that_takes_effect_later_quarantines_only_the_upgraded_peers(
    cluster: BankCluster, old: Release, tmp_path: Path, upgraded: str, version: str
) -> None:
    faulty = build_checkout(
        tmp_path, old.version if version == "same" else next_version(), changes.change_unused_rule()
    )
    cluster.roll(upgraded, faulty)
    eventually(lambda: cluster.run_cli(old, "cluster", "leader", "transfer", "a").returncode == 0, TIMEOUT_S, "a leads")
    with connect(cluster) as client:
        client.signal(cluster.find_workflow("saver"), bank.saving, 600)
    for peer in upgraded:
        wait_for_quarantine(cluster, peer, old)
    cluster.wait_until_ready("c")
    cluster.wait_for_progress()

    cluster.kill("a")
    cluster.launch("a", faulty)
    wait_for_quarantine(cluster, "a", old)

    cluster.roll(upgraded, old)
    audit(cluster, [*bank.SAVINGS, 600])


def test_change_of_a_rare_encoding_fails_task_replay_and_holds_workflows_until_the_rollback(
    cluster: BankCluster, old: Release, tmp_path: Path
) -> None:
    faulty = build_checkout(tmp_path, next_version(), changes.change_rare_argument_encoding())
    saver = cluster.find_workflow("saver")
    check = cluster.run_cli(faulty, "task", "replay", "bank")
    assert check.returncode == 7, check
    assert saver in check.stdout + check.stderr

    with connect(cluster) as client:
        cluster.restart("a", faulty)
        for peer in "bc":
            client.pause("peer", peer)
        client.signal(saver, bank.wake, len(bank.SAVINGS), key=WAKE_KEY)
        eventually(lambda: client.task(saver).info().reason == "diverged", TIMEOUT_S, "the workflow diverges on a")
        for peer in "bc":
            client.resume("peer", peer)
    cluster.roll("a", old)
    audit(cluster)
