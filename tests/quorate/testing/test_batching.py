"""Tests for shared requests and pipelines, against real peers in the simulator."""

import asyncio
import contextlib
import contextvars
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import pytest

import quorate
from quorate.client import pipelining
from quorate.client.core import ClientCore
from quorate.client.protocol.messages import ClientRequest
from quorate.client.sender import HOLD_S, Submission
from quorate.testing import Cluster
from quorate.testing.backend import TransportBackend

pytestmark = pytest.mark.exhaustive


@quorate.task("batching.nap")
async def nap(seconds: float) -> float:
    await asyncio.sleep(seconds)
    return seconds


@pytest.fixture(autouse=True)
def sent(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> list[ClientRequest]:
    """The requests about tasks that clients have sent."""
    cluster.register(nap)
    cluster.latency = (0.0005, 0.001)
    cluster.run(1)
    requests, send = list[ClientRequest](), TransportBackend.open

    def record(backend: TransportBackend, endpoint: str, request: ClientRequest) -> Any:
        if request.path.startswith("/v1/tasks"):
            requests.append(request)
        return send(backend, endpoint, request)

    monkeypatch.setattr(TransportBackend, "open", record)
    return requests


def echo(n: int, **options: Any) -> dict[str, Any]:
    return {"handler": "builtin.echo", "args": [n], **options}


def run_concurrently(client: quorate.Client, requests: Sequence[Mapping[str, Any]]) -> list[tuple[Any, float]]:
    """Start all tasks at once as `run` does. Return each submission or error, and the seconds until it arrived."""

    async def call(core: ClientCore, request: Mapping[str, Any]) -> tuple[Submission | Exception, float]:
        started = core.backend.now()
        try:
            with core.prepare([request]) as prepared:
                return await core.submit_and_poll(prepared), core.backend.now() - started
        except quorate.QuorateError as error:
            return error, core.backend.now() - started

    return client._runner.run(lambda core: core.backend.gather([partial(call, core, request) for request in requests]))


def test_concurrent_calls_share_requests(cluster: Cluster, sent: list[ClientRequest]) -> None:
    outcomes = run_concurrently(cluster, [echo(n) for n in range(30)])
    assert [submission.ended.result for submission, _ in outcomes] == [[n] for n in range(30)]
    assert [request.body.count(b"handler") for request in sent] == [1, 1, 28]


def test_slow_tasks_delay_no_other_result(cluster: Cluster) -> None:
    *_, (quick, quick_s), (slow, slow_s) = run_concurrently(cluster, [*[nap.request(3)] * 3, echo(1), nap.request(3)])
    assert (quick.ended.result, slow.ended.result) == ([1], 3)
    assert quick_s < 5 * HOLD_S < 3 <= slow_s


def test_each_call_of_a_shared_request_has_its_own_outcome(cluster: Cluster) -> None:
    requests = [
        *(echo(0), echo(1), echo(2, key="same"), echo(2, key="same"), echo(3, key="same")),
        *(echo(4, priority=999), {"handler": "missing"}, echo(5, ref="a"), echo(6, after=["a"]), echo(7)),
    ]
    _, _, first, repeated, reused, invalid, unknown, named, stranger, last = (
        outcome for outcome, _ in run_concurrently(cluster, requests)
    )
    assert first.id == repeated.id
    assert [(error.status, error.field) for error in (invalid, unknown)] == [(400, "priority"), (400, "handler")]
    assert (reused.status, type(stranger)) == (422, quorate.RequestRejectedError)
    assert [cluster.task(task.id).result() for task in (first, named, last)] == [[2], [5], [7]]


def test_shared_request_without_quorum_is_never_acknowledged(cluster: Cluster) -> None:
    peer, *others = cluster.peers
    client = cluster.connect(peer, timeout=8)
    cluster.kill(*others)
    cluster.run(5)
    outcomes = run_concurrently(client, [echo(n) for n in range(6)])
    assert {type(error) for error, _ in outcomes} == {quorate.NoQuorumError}
    assert max(seconds for _, seconds in outcomes) < 8 + 5


def test_pipeline_batches_a_loop_and_its_results(cluster: Cluster, sent: list[ClientRequest]) -> None:
    started = cluster.now
    with quorate.pipeline():
        handles = [nap.submit(0) for _ in range(20)] + [cluster.submit(echo(n)) for n in range(20)]
        assert cluster.now == started
    assert len({cluster.info(handle.id).id for handle in handles}) == 40
    assert [handle.result() for handle in handles] == [0] * 20 + [[n] for n in range(20)]
    assert len(sent) == 3


def test_pipelined_handle_can_be_an_argument_and_can_be_awaited_in_the_block(cluster: Cluster) -> None:
    with quorate.pipeline():
        assert nap.submit(nap.submit(0.5).output).result() == 0.5


def test_async_pipeline_covers_asubmit(sent: list[ClientRequest]) -> None:
    async def main() -> list[float]:
        async with quorate.pipeline():
            handles = [await nap.asubmit(0) for _ in range(20)]
            with pytest.raises(RuntimeError, match="no ID yet"):
                _ = handles[-1].id
        assert len(sent) == 2
        return [await handle.result() for handle in handles]

    assert asyncio.run(main()) == [0] * 20


def test_pipeline_reports_rejections_even_if_the_block_handled_them_or_raised(cluster: Cluster) -> None:
    handles: list[quorate.Handle[Any]] = []

    def submit() -> None:
        with quorate.pipeline():
            handles.extend(cluster.submit(echo(n, priority=999 if n in (2, 3) else 0)) for n in range(5))
            with pytest.raises(quorate.RequestRejectedError, match="priority"):
                handles[2].result()
            handles.append(cluster.submit(echo(5)))
            raise KeyError

    with pytest.raises(quorate.PipelineError, match="2 of the pipelined") as caught:
        submit()
    assert isinstance(caught.value.__cause__, KeyError)
    assert [request["args"] for request, _ in caught.value.failures] == [[2], [3]]
    assert [handles[n].result() for n in (0, 1, 4, 5)] == [[0], [1], [4], [5]]


@pytest.mark.parametrize("ending", [SystemExit, GeneratorExit])
def test_pipeline_that_ends_quietly_stores_its_tasks_and_reports_rejections(
    cluster: Cluster, ending: type[BaseException]
) -> None:
    def submit(priority: int) -> None:
        with quorate.pipeline():
            for n in range(3):
                cluster.submit(echo(n, priority=priority))
            raise ending

    with pytest.raises(ending) as caught:
        submit(0)
    assert not hasattr(caught.value, "__notes__")
    assert len(list(cluster.tasks())) == 3
    with pytest.raises(quorate.PipelineError, match="priority"):
        submit(999)


@pytest.mark.parametrize("fault", ["kill", "freeze", "partition"])
def test_pipeline_creates_each_task_once_and_in_order_across_failover(cluster: Cluster, fault: str) -> None:
    client = cluster.connect(*sorted(cluster.peers, key=cluster.leader.__ne__))
    with quorate.pipeline():
        handles = [client.submit(echo(n, held=True)) for n in range(30)]
        handles[0].info()
        getattr(cluster, fault)(cluster.leader)
        handles += [client.submit(echo(n, held=True)) for n in range(30, 60)]
    tasks = {task.id: task for task in client.tasks()}
    assert [tasks.pop(handle.id).args for handle in handles] == [[n] for n in range(60)]
    assert not tasks
    cluster.heal()


@pytest.mark.parametrize("quota", [{"rate": 20, "burst": 5}, {"live": 5}])
@pytest.mark.parametrize("is_pipelined", [True, False])
def test_batch_outlasts_the_timeout_while_a_quota_admits_its_tasks(
    cluster: Cluster, quota: dict[str, Any], is_pipelined: bool
) -> None:
    cluster.namespaces.set("default", **quota)
    client = cluster.connect(timeout=3)
    with quorate.pipeline():
        tasks = [client.submit(echo(n)) for n in range(100)] if is_pipelined else client.map("builtin.echo", range(100))
    assert len(list(tasks)) == len(list(client.tasks())) == 100


def test_shared_request_keeps_its_timeout_while_a_quota_admits_its_tasks(cluster: Cluster) -> None:
    cluster.namespaces.set("default", rate=2, burst=1)
    outcomes = run_concurrently(cluster.connect(timeout=3), [echo(n) for n in range(30)])
    assert max(seconds for _, seconds in outcomes) < 4


def test_pipeline_stops_at_a_full_quota_but_confirms_a_repeated_task(cluster: Cluster) -> None:
    cluster.namespaces.set("default", live=4)
    client = cluster.connect(timeout=3)
    requests = [echo(n, held=True, key=f"k{n}") for n in range(10)]
    client.submit(requests[8])
    with pytest.raises(quorate.PipelineError, match="quota of 4") as caught, quorate.pipeline():
        list(map(client.submit, requests))
    assert [request["args"] for request, _ in caught.value.failures] == [[3], [4], [5], [6], [7], [9]]


@pytest.mark.parametrize(("limit", "value"), [("MAX_PENDING_TASKS", 5), ("MAX_PENDING_BYTES", 300)])
def test_pipeline_is_bounded_and_stops_an_endless_loop_in_an_outage(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(pipelining, limit, value)
    client = cluster.connect(timeout=3)
    cluster.kill(*cluster.peers)

    def submit() -> None:
        with quorate.pipeline():
            for n in range(1_000):
                client.submit(echo(n))

    with pytest.raises(quorate.PipelineError) as caught:
        submit()
    assert 4 <= len(caught.value.failures) <= 6
    assert {type(error) for _, error in caught.value.failures} == {quorate.ConnectError}


def test_middleware_of_a_pipelined_task_sees_its_outcome_in_a_context_of_its_own(cluster: Cluster) -> None:
    current = contextvars.ContextVar[Any]("current", default=None)
    seen = []

    @quorate.submit_middleware
    def observe(request: dict[str, Any]) -> Iterator[None]:
        assert current.get() is None
        token = current.set(request["args"])
        try:
            yield
            seen.append((current.get(), "accepted"))
        except quorate.RequestRejectedError:
            seen.append((current.get(), "rejected"))
        current.reset(token)

    client = cluster.connect(middleware=[observe])
    with contextlib.suppress(quorate.PipelineError), quorate.pipeline():
        for n in range(3):
            client.submit(echo(n, priority=999 if n == 1 else 0))
    assert seen == [([0], "accepted"), ([1], "rejected"), ([2], "accepted")]


def test_pipeline_stops_once_its_rejected_tasks_are_too_large_to_keep(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pipelining, "MAX_PENDING_TASKS", 1)
    monkeypatch.setattr(pipelining, "MAX_FAILED_BYTES", 25_000)
    client = cluster.connect()

    def submit() -> None:
        with quorate.pipeline():
            for _ in range(10):
                client.submit("batching.unknown", "x" * 10_000)

    with pytest.raises(quorate.PipelineError) as caught:
        submit()
    assert len(caught.value.failures) == 3
