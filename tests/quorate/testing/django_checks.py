"""`f.submit` inside Django transactions. `test_default_client.py` runs them in a separate process."""

import django
import pytest
from django.conf import settings
from django.db import transaction
from django.test import TestCase

import quorate
from quorate.testing import Cluster

DATABASE = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(DATABASES={"default": DATABASE, "other": dict(DATABASE)})
django.setup()


@quorate.task("transactions.total")
def total(numbers: list[int]) -> int:
    return sum(numbers)


@pytest.fixture(autouse=True)
def _register(cluster: Cluster) -> None:
    cluster.register(total)


def list_states(cluster: Cluster) -> list[str]:
    cluster.run(5)
    return [task.state for task in cluster.tasks()]


def test_task_is_submitted_after_every_commit(cluster: Cluster) -> None:
    numbers = [1, 2]
    with transaction.atomic():
        with transaction.atomic("other"):
            handle = total.submit(numbers)
        numbers.clear()
        assert "not been submitted" in repr(handle)
        assert list_states(cluster) == []
    assert list_states(cluster) == ["succeeded"]
    assert handle.result() == 3


def test_rollback_submits_nothing(cluster: Cluster) -> None:
    with transaction.atomic():
        handle = total.submit([1])
        transaction.set_rollback(True)
    with pytest.raises(RuntimeError, match="has no ID"):
        handle.result()
    assert list_states(cluster) == []


def test_task_whose_id_was_read_is_held_until_the_commit(cluster: Cluster) -> None:
    with transaction.atomic():
        first = total.submit([1, 2])
        second = total.submit([first.output, 10]).id
        assert list_states(cluster) == ["held", "held"]
    assert total.handle(second).result(60) == 13


def test_rollback_of_a_savepoint_cancels_only_its_held_task(cluster: Cluster) -> None:
    with transaction.atomic():
        kept = total.submit([1]).id
        with transaction.atomic():
            discarded = total.submit([2]).id
            transaction.set_rollback(True)
    assert total.handle(kept).result(60) == 1
    with pytest.raises(quorate.TaskCancelledError, match="rolled back"):
        total.handle(discarded).result(60)


def test_commit_respects_a_hold_and_a_cancellation(cluster: Cluster) -> None:
    with transaction.atomic():
        assert total.options(held=True).submit([1]).id
        assert total.submit([2]).cancel()
    assert sorted(list_states(cluster)) == ["cancelled", "held"]


def test_waiting_starts_the_task_and_its_dependencies(cluster: Cluster) -> None:
    with transaction.atomic():
        first, second = total.submit([1]), total.submit([2])
        assert total.options(after=[second]).submit([first.output, 10]).result(60) == 11
        assert quorate.gather([total.submit([3])], 60) == [3]
    assert list_states(cluster) == ["succeeded"] * 4


def test_repeated_transaction_with_a_key_runs_the_task(cluster: Cluster) -> None:
    for rolls_back in (True, False):
        with transaction.atomic():
            handle = total.options(key="order-1").submit([1])
            with pytest.raises(RuntimeError, match="until the transaction commits"):
                _ = handle.id
            transaction.set_rollback(rolls_back)
    assert list_states(cluster) == ["succeeded"]


class TestDjangoTestCase(TestCase):  # type: ignore[misc]
    @pytest.fixture(autouse=True)
    def _keep_cluster(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def test_task_runs_although_the_test_never_commits(self) -> None:
        with transaction.atomic():
            total.submit([1])
        assert list_states(self.cluster) == ["succeeded"]
