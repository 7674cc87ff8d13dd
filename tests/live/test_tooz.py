"""Test the driver for tooz, OpenStack's coordination library, against a real cluster.

This includes tooz's own driver test suite. Those of its tests that are not listed in `QUICK` run only with `make soak`
or `pytest -m soak tests/live/test_tooz.py`.
"""

import os
import unittest
import uuid
from collections.abc import Iterator

import pytest
from tooz import ToozError
from tooz.coordination import GroupNotCreated, GroupNotEmpty, get_coordinator
from tooz.tests import test_coordination, test_partitioner

from quorate.api.locks import HolderInfo
from quorate.contrib.tooz import QuorateDriver
from quorate.contrib.tooz.groups import ToozGroups
from tests.live.processes import LiveCluster
from tests.polling import eventually

SKIPPED = {
    "test_watch_join_group_disappear": "deletes a non-empty group, which only three other drivers allow",
}
QUICK = {
    "test_delete_group_non_empty",
    "test_get_lock_concurrency_locking_same_lock",
    "test_get_lock_locking_shared_and_exclusive",
    "test_get_lock_release_broken",
    "test_heartbeat",
    "test_join_group_with_member_id_already_exists",
    "test_run_for_election_multiple_clients_stand_down",
    "test_update_capabilities",
    "test_watch_join_group_booted_out",
    "test_watch_leave_group",
}
SUITES = (test_coordination.TestAPI, test_partitioner.TestPartitioner)
TESTS = [(suite, name) for suite in SUITES for name in unittest.TestLoader().getTestCaseNames(suite)]

# The upstream tests do not stop all of their coordinators.
pytestmark = [pytest.mark.filterwarnings("default"), pytest.mark.slow]


@pytest.fixture
def url(module_cluster: LiveCluster) -> str:
    return "quorate://" + ",".join(f"127.0.0.1:{port}" for port in module_cluster.http_port.values())


@pytest.mark.parametrize(
    ("suite", "name"),
    [pytest.param(*test, id=test[1], marks=() if test[1] in QUICK else pytest.mark.soak) for test in TESTS],
)
def test_driver_passes_upstream_tooz_test_suite(
    suite: type[unittest.TestCase], name: str, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An upstream test may be skipped only if it is listed in SKIPPED."""
    monkeypatch.setenv("TOOZ_TEST_URL", url)
    result = unittest.TestResult()
    suite(name).run(result)
    assert result.testsRun == 1
    for _, traceback in (*result.errors, *result.failures):
        pytest.fail(traceback, pytrace=False)
    for _, reason in result.skipped:
        assert name in SKIPPED, reason
        pytest.skip(SKIPPED[name])


@pytest.fixture
def group() -> bytes:
    return uuid.uuid4().hex.encode()


@pytest.fixture
def member(url: str) -> Iterator[QuorateDriver]:
    coordinator = get_coordinator(url, b"m1")
    assert isinstance(coordinator, QuorateDriver)
    coordinator.start()
    yield coordinator
    if coordinator.is_started:
        coordinator.stop()


@pytest.fixture
def other(url: str) -> Iterator[QuorateDriver]:
    coordinator = get_coordinator(url, b"m2")
    assert isinstance(coordinator, QuorateDriver)
    coordinator.start()
    yield coordinator
    coordinator.stop()


@pytest.fixture
def silent(url: str) -> Iterator[QuorateDriver]:
    """Provide a coordinator with a 1 s timeout that sends no heartbeats."""
    coordinator = get_coordinator(url + "?timeout=1", b"m2")
    assert isinstance(coordinator, QuorateDriver)
    coordinator.start()
    yield coordinator
    coordinator.stop()


def test_concurrent_join_prevents_group_deletion(
    member: QuorateDriver, other: QuorateDriver, group: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    member.create_group(group).get()
    list_holders = ToozGroups._holders
    joined: list[str] = []

    def list_then_join(groups: ToozGroups, name: str) -> tuple[HolderInfo, ...]:
        holders = list_holders(groups, name)
        if not joined:
            joined.append(name)
            other.join_group(group).get()
        return holders

    monkeypatch.setattr(ToozGroups, "_holders", list_then_join)
    with pytest.raises(GroupNotEmpty):
        member.delete_group(group).get()
    assert joined
    assert other.get_members(group).get() == {b"m2"}


def test_group_name_can_be_long_and_non_ascii(member: QuorateDriver, group: bytes) -> None:
    name = group + "調整 ".encode() * 20
    member.create_group(name).get()
    assert name in member.get_groups().get()
    member.join_group(name).get()
    assert len(member.get_members(name).get()) == 1
    member.leave_group(name).get()
    member.delete_group(name).get()
    assert name not in member.get_groups().get()
    with pytest.raises(ToozError, match="256"):
        member.create_group(b"a" * 257).get()


def test_joining_deleted_group_fails(member: QuorateDriver, other: QuorateDriver, group: bytes) -> None:
    member.create_group(group).get()
    member.delete_group(group).get()
    with pytest.raises(GroupNotCreated):
        other.join_group(group).get()
    member.create_group(group).get()
    assert member.get_members(group).get() == set()


def test_missed_heartbeats_release_locks_and_memberships(
    member: QuorateDriver, silent: QuorateDriver, group: bytes
) -> None:
    lock, same = silent.get_lock(group), member.get_lock(group)
    member.create_group(group).get()
    silent.join_group(group).get()
    assert lock.acquire()
    first = lock.fence
    assert same.acquire(timeout=30), "the lock must expire without heartbeats"
    assert same.fence > first
    assert not lock.is_still_owner()
    assert not lock.release()
    eventually(lambda: not member.get_members(group).get(), within_s=10)
    with pytest.raises(ToozError, match="no heartbeat for 1 s"):
        silent.heartbeat()
    silent.join_group(group).get()  # After reporting the expiry, the coordinator works again.


def test_coordinator_rejects_use_after_fork(
    member: QuorateDriver, group: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without this check, a forked child would wait forever for background threads that exist only in its parent."""
    with monkeypatch.context() as forked:
        forked.setattr(os, "getpid", lambda: 1)
        for operation in (member.get_groups, member.heartbeat, member.get_lock(group).acquire):
            with pytest.raises(ToozError, match="before this process was forked"):
                operation()
