"""The decisions by which the pool assigns attempts to workers."""

from typing import Any

import pytest

from quorate.node.workers.pool.assignment import (
    Candidates,
    Capacity,
    StartMode,
    choose_for_prefetch,
    choose_isolated,
    choose_shared,
    choose_start_mode,
    choose_with_free_core,
    order_queue,
    select_for_mixed_namespaces,
    select_for_namespace,
    select_for_suspect,
    use_capacity,
)
from quorate.node.workers.pool.worker import Worker, WorkerJob
from quorate.node.workers.protocol.messages import NAMESPACE_WORKERS, ToWorker
from quorate.node.workers.protocol.shared_state import SharedState
from tests.node.workers.harness import make_attempt


class DisconnectedWorker(Worker):
    """The peer's handle on a worker, without a process behind it."""

    is_process = True

    def __init__(self, *jobs: WorkerJob) -> None:
        super().__init__(SharedState(), isolated=False)
        for job in jobs:
            self.assign(job)

    def _transmit(self, messages: list[ToWorker]) -> None:
        raise AssertionError("a decision must send nothing")

    def _kill(self) -> None:
        raise AssertionError("a decision must kill no worker")


def make_job(
    *, is_async: bool = False, isolated: bool = False, may_need_core: bool = False, **fields: Any
) -> WorkerJob:
    return WorkerJob(make_attempt("t.add", **fields), is_async, isolated, may_need_core)


def make_reserved_worker(namespace: str) -> Worker:
    """Return an idle worker that has run an async handler."""
    job = make_job(is_async=True, namespace=namespace)
    worker = DisconnectedWorker(job)
    worker.release_slot(job.slot)
    return worker


def test_positive_priorities_go_first_and_the_others_keep_their_order() -> None:
    jobs = [make_job(priority=priority) for priority in (-5, 1, 0, 9, -1)]
    assert [job.attempt.priority for job in order_queue(jobs)] == [9, 1, -5, 0, -1]


@pytest.mark.parametrize(
    ("job", "capacity", "mode"),
    [
        (make_job(is_async=True), Capacity(0, 1), StartMode.ASYNC),
        (make_job(is_async=True), Capacity(1, 0), StartMode.WAIT),
        (make_job(is_async=True, isolated=True), Capacity(1, 1), StartMode.THREAD),
        (make_job(), Capacity(1, 0, may_prefetch=False), StartMode.THREAD),
        (make_job(), Capacity(0, 1), StartMode.PREFETCH),
        (make_job(), Capacity(0, 1, may_prefetch=False), StartMode.WAIT),
    ],
)
def test_start_mode_depends_on_what_the_attempt_needs_and_what_is_left(
    job: WorkerJob, capacity: Capacity, mode: StartMode
) -> None:
    assert choose_start_mode(job, capacity) is mode


def test_assigned_attempt_uses_a_thread_or_an_async_slot() -> None:
    assert use_capacity(Capacity(2, 2), make_job(), StartMode.THREAD, has_worker=True) == Capacity(1, 2)
    assert use_capacity(Capacity(2, 2), make_job(is_async=True), StartMode.ASYNC, has_worker=True) == Capacity(2, 1)


def test_only_an_isolated_attempt_keeps_its_thread_while_it_waits_for_a_worker() -> None:
    assert use_capacity(Capacity(1, 0), make_job(), StartMode.THREAD, has_worker=False) == Capacity(1, 0)
    left = use_capacity(Capacity(1, 0), make_job(isolated=True), StartMode.THREAD, has_worker=False)
    assert left == Capacity(0, 0, waiting_for_isolated=1)


@pytest.mark.parametrize(
    ("has_worker", "waiting_for_isolated", "may_prefetch"), [(True, 0, True), (False, 0, False), (True, 1, False)]
)
def test_prefetching_ends_behind_an_attempt_that_waits(
    has_worker: bool, waiting_for_isolated: int, may_prefetch: bool
) -> None:
    capacity = Capacity(0, 0, waiting_for_isolated=waiting_for_isolated)
    assert use_capacity(capacity, make_job(), StartMode.PREFETCH, has_worker=has_worker).may_prefetch is may_prefetch


def test_async_handlers_are_kept_apart_from_other_namespaces() -> None:
    unused = DisconnectedWorker()
    synchronous = DisconnectedWorker(make_job(namespace="bank"))
    workers = [unused, synchronous, make_reserved_worker("bank")]
    assert select_for_namespace(make_job(namespace="bank", is_async=True), workers) == workers
    assert select_for_namespace(make_job(namespace="shop"), workers) == [unused, synchronous]
    assert select_for_namespace(make_job(namespace="shop", is_async=True), workers) == [unused]


def test_namespaces_mix_in_a_reserved_worker_only_if_there_is_no_other() -> None:
    reserved = [make_reserved_worker("bank"), make_reserved_worker("shop")]
    unreserved = DisconnectedWorker(make_job())
    assert select_for_mixed_namespaces([unreserved, *reserved]) == [unreserved]
    assert select_for_mixed_namespaces(reserved) == [reserved[-1]]


def test_suspect_respects_its_own_group_size_and_those_of_its_neighbours() -> None:
    full = DisconnectedWorker(make_job(group_size=2), make_job(group_size=8))
    roomy = DisconnectedWorker(make_job(group_size=8), make_job(group_size=8))
    assert select_for_suspect(make_job(group_size=4), [full, roomy]) == [roomy]
    assert select_for_suspect(make_job(group_size=2), [full, roomy]) == []


def test_oldest_worker_is_chosen_until_it_is_saturated_or_retired() -> None:
    oldest = DisconnectedWorker(make_job(), make_job())
    newest = DisconnectedWorker()
    assert choose_shared([oldest, newest]) is oldest
    oldest.cpu.is_saturated = True
    assert choose_shared([oldest, newest]) is newest
    newest.retired = True
    assert choose_shared([oldest, newest]) is oldest
    assert choose_shared([newest]) is None


def test_cpu_bound_attempts_do_not_share_a_worker_while_another_could_start() -> None:
    computing = DisconnectedWorker(make_job(may_need_core=True))
    waiting = DisconnectedWorker(make_job())
    assert choose_with_free_core([computing, waiting]) is waiting
    assert choose_with_free_core([computing]) is None
    assert choose_shared([computing, waiting]) is waiting


def test_attempt_is_prefetched_by_a_worker_with_a_thread_unless_it_is_pinned() -> None:
    idle = DisconnectedWorker()
    busy = DisconnectedWorker(make_job())
    busy.thread_limit = 1
    assert choose_for_prefetch(make_job(), Candidates([idle, busy])) is busy
    assert choose_for_prefetch(make_job(), Candidates([idle])) is None
    assert choose_for_prefetch(make_job(), Candidates([idle], is_pinned=True)) is idle


@pytest.mark.parametrize("job", [make_job(isolated=True), make_job(may_need_core=True)])
def test_isolated_or_cpu_bound_attempt_is_not_prefetched(job: WorkerJob) -> None:
    assert choose_for_prefetch(job, Candidates([DisconnectedWorker()], is_pinned=True)) is None


def test_isolated_attempt_needs_a_worker_without_running_or_stopping_attempts() -> None:
    running = DisconnectedWorker(make_job())
    stopping = DisconnectedWorker()
    stopping.stopping[0] = make_job()
    idle = make_reserved_worker("bank")
    job = make_job(isolated=True)
    assert choose_isolated(job, [running, stopping], can_start_worker=False) is None
    assert choose_isolated(job, [running, stopping, idle], can_start_worker=True) is idle


def test_isolated_async_attempt_uses_a_worker_of_another_namespace_only_if_no_other_should_start() -> None:
    idle = [make_reserved_worker("bank") for _ in range(NAMESPACE_WORKERS)]
    job = make_job(isolated=True, is_async=True, namespace="shop")
    assert choose_isolated(job, idle[:1], can_start_worker=True) is None
    assert choose_isolated(job, idle[:1], can_start_worker=False) is idle[0]
    assert choose_isolated(job, idle, can_start_worker=True) is idle[-1]
