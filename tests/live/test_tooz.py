"""The driver for tooz against three peers: OpenStack's own tests of drivers, as tooz ships them, and tests of ours.

`make test` runs the tests in QUICK, `make soak` and `pytest -m soak tests/live/test_tooz.py` the others.
"""

import os
import unittest
import uuid
from collections.abc import Iterator

import pytest
from tooz import ToozError
from tooz.coordination import GroupNotCreated, GroupNotEmpty, get_coordinator
from tooz.tests import test_coordination, test_partitioner

from quorate.client.coordination.holders import PartyInfo
from quorate.contrib.tooz import QuorateDriver
from quorate.contrib.tooz.groups import ToozGroups
from tests.live.processes import LiveCluster
from tests.polling import eventually

SKIPPED = {
    "test_watch_join_group_disappear": "only for three other drivers, which it knows by name: it removes a group under "
    "its members, and here a group with members cannot be removed",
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

# OpenStack's tests leave coordinators behind that were never stopped.
pytestmark = pytest.mark.filterwarnings("default")


@pytest.fixture
def url(lasting_cluster: LiveCluster) -> str:
    return "quorate://" + ",".join(f"127.0.0.1:{port}" for port in lasting_cluster.http_port.values())


@pytest.mark.parametrize(
    ("suite", "name"),
    [pytest.param(*test, id=test[1], marks=() if test[1] in QUICK else pytest.mark.soak) for test in TESTS],
)
def test_openstacks_tests_of_a_driver_pass(
    suite: type[unittest.TestCase], name: str, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """None is skipped but for a reason that stands above."""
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
    """Must be heard of every second, and is not."""
    coordinator = get_coordinator(url + "?timeout=1", b"m2")
    assert isinstance(coordinator, QuorateDriver)
    coordinator.start()
    yield coordinator
    coordinator.stop()


def test_who_joins_while_a_group_is_deleted_keeps_it(
    member: QuorateDriver, other: QuorateDriver, group: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also if nobody was there when the other looked for members."""
    member.create_group(group).get()
    look = ToozGroups._holders
    joined: list[str] = []

    def look_and_let_join(groups: ToozGroups, name: str) -> tuple[PartyInfo, ...]:
        found = look(groups, name)
        if not joined:
            joined.append(name)
            other.join_group(group).get()
        return found

    monkeypatch.setattr(ToozGroups, "_holders", look_and_let_join)
    with pytest.raises(GroupNotEmpty):
        member.delete_group(group).get()
    assert joined
    assert other.get_members(group).get() == {b"m2"}


def test_who_joins_a_group_that_was_just_deleted_is_told_and_is_no_member(
    member: QuorateDriver, other: QuorateDriver, group: bytes
) -> None:
    member.create_group(group).get()
    member.delete_group(group).get()
    with pytest.raises(GroupNotCreated):
        other.join_group(group).get()
    member.create_group(group).get()
    assert member.get_members(group).get() == set()


def test_a_member_that_is_silent_for_too_long_loses_all_and_is_told(
    member: QuorateDriver, silent: QuorateDriver, group: bytes
) -> None:
    """With its process alive: what counts are heartbeats."""
    lock, same = silent.get_lock(group), member.get_lock(group)
    member.create_group(group).get()
    silent.join_group(group).get()
    assert lock.acquire()
    first = lock.fence
    assert same.acquire(timeout=30), "nobody beats for the other"
    assert same.fence > first
    assert not lock.is_still_owner()
    assert not lock.release()
    eventually(lambda: not member.get_members(group).get(), within_s=10)
    with pytest.raises(ToozError, match="not heard for 1 s"):
        silent.heartbeat()
    silent.join_group(group).get()  # it was told, and begins anew


def test_a_forked_process_is_told_to_start_a_coordinator_of_its_own(
    member: QuorateDriver, group: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It would wait for ever for threads that it has not inherited."""
    with monkeypatch.context() as forked:
        forked.setattr(os, "getpid", lambda: 1)
        for ask in (member.get_groups, member.heartbeat, member.get_lock(group).acquire):
            with pytest.raises(ToozError, match="needs its own"):
                ask()
