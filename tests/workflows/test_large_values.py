"""Tests that handlers and workflows produce and receive large values."""

import hashlib
import random
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

import quorate
from quorate.consensus.protocol.commands import SetNamespace
from quorate.conversion.blobs import size_of
from quorate.testing import Cluster


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster() as simulated:
        simulated.register(produce, describe, produce_report, flip, digest, process, count_down)
        simulated.register(resume, fan_out, forge, measure, read_later)
        yield simulated


def make_data(size: int, seed: int = 0) -> bytes:
    return random.Random(seed).randbytes(size)


def hash_of(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def stored_sizes(cluster: Cluster) -> list[int]:
    return sorted(map(size_of, cluster._replicas()[0].machine.blobs.records))


def corrupt_all(cluster: Cluster) -> None:
    cluster.run(2)
    for host in cluster._world.hosts.values():
        host.blobs.flushed.update(dict.fromkeys(host.blobs.flushed, b"damaged"))


@quorate.task
def produce(size: int, seed: int = 0) -> bytes:
    return make_data(size, seed)


@quorate.task
def digest(data: bytes) -> str:
    return hash_of(data)


@quorate.task
def produce_report() -> Any:
    return {"scan": make_data(100_000), "rows": list(range(100_000)), "odd": {"$quorate": "blob", "id": "x"}}


@quorate.task
def describe(scan: Any, last: int, odd: Any) -> Any:
    return [hash_of(scan), last, odd]


@quorate.task
def measure(parts: list[bytes]) -> int:
    return sum(map(len, parts))


@quorate.step
def split(document: bytes) -> list[bytes]:
    return [document[start : start + 100_000] for start in range(0, len(document), 100_000)]


@quorate.task
def flip(page: bytes) -> bytes:
    return page[::-1]


@quorate.workflow
def process() -> str:
    pages = split(produce(5_000_000))
    flipped = quorate.gather([flip.submit(page) for page in pages])
    return digest(b"".join(flipped))


@quorate.workflow
def count_down(left: int, data: bytes) -> int:
    if left:
        quorate.restart(left - 1, data + bytes(70_000))
    return len(data)


@quorate.workflow
def read_later() -> str:
    handle = produce.submit(100_000)
    quorate.sleep(60)
    try:
        return hash_of(handle.result())
    except Exception:  # noqa: BLE001
        return "handled"


@quorate.task(retry=quorate.Retry(1))
def resume() -> str:
    context = quorate.current()
    if context.attempt == 1:
        context.checkpoint({"model": make_data(1_000_000)})
        raise RuntimeError("interrupted")
    return hash_of(context.restore()["model"])


@quorate.task
def fan_out() -> str:
    return str(digest.submit(make_data(6_000_000)).id)


@quorate.task
def forge(text: str) -> Any:
    return msgspec.Raw(text.encode())


def test_result_is_passed_on_without_another_copy(cluster: Cluster) -> None:
    source = cluster.submit(produce, 1_000_000)
    assert cluster.run(digest, source.output) == hash_of(make_data(1_000_000))
    assert stored_sizes(cluster) == [1_000_000]


def test_paths_select_parts_of_a_large_result(cluster: Cluster) -> None:
    source = cluster.submit(produce_report).id
    args = [{"$result": source, "path": path} for path in ("scan", "rows.99999", "odd")]
    described = cluster.run({"handler": describe.name, "args": args, "after": [source]})
    assert described == [hash_of(make_data(100_000)), 99_999, {"$quorate": "blob", "id": "x"}]


@pytest.mark.slow
def test_finished_dependencies_may_have_more_results_than_fit_in_a_command(cluster: Cluster) -> None:
    sources = [cluster.submit(produce, 45_000, seed) for seed in range(120)]
    quorate.gather(sources)
    cluster.run(400)
    assert cluster.run(measure, [source.output for source in sources]) == 120 * 45_000


def test_workflow_splits_a_document_and_merges_its_pages(cluster: Cluster) -> None:
    document = make_data(5_000_000)
    pages = [document[start : start + 100_000][::-1] for start in range(0, len(document), 100_000)]
    assert cluster.run(process) == hash_of(b"".join(pages))
    assert stored_sizes(cluster) == [100_000] * 100 + [5_000_000] * 2


def test_step_fails_if_its_result_exceeds_the_quota(cluster: Cluster) -> None:
    peer = cluster._world.hosts[cluster.leader].live_peer
    peer.propose(SetNamespace("default", blob_bytes=6_000_000), peer.now() + 10.0, lambda _outcome, _index: None)
    with pytest.raises(quorate.TaskFailedError, match="exceed its quota"):
        cluster.run(process)
    with pytest.raises(quorate.TaskFailedError, match=r"ValueNotStored.*exceed its quota"):
        cluster.run(produce, 2_000_000)


def test_restart_releases_the_earlier_arguments(cluster: Cluster) -> None:
    assert cluster.run(count_down, 3, b"") == 210_000
    assert sum(stored_sizes(cluster)) < 300_000


def test_attempt_resumes_from_a_large_checkpoint(cluster: Cluster) -> None:
    assert cluster.run(resume) == hash_of(make_data(1_000_000))


def test_staged_task_receives_a_large_argument(cluster: Cluster) -> None:
    child = cluster.run(fan_out)
    cluster.run_until(lambda: cluster.info(child).state == "succeeded")
    assert cluster.info(child).result == hash_of(make_data(6_000_000))


def test_lost_value_fails_only_the_tasks_that_need_it(cluster: Cluster) -> None:
    source = cluster.submit(produce, 100_000)
    small = cluster.submit(produce, 10)
    reader = cluster.submit(digest.options(delay=30), source.output)
    follower = cluster.submit(digest.options(delay=30, after=[source]), small.output)
    workflow = cluster.submit(read_later)
    corrupt_all(cluster)
    with pytest.raises(quorate.TaskFailedError, match="no peer has an intact copy"):
        reader.result()
    cluster.run_until(lambda: cluster.info(workflow.id).reason == "value_lost")
    assert follower.result() == hash_of(make_data(10))


def test_handler_cannot_return_a_reference_that_it_did_not_write(cluster: Cluster) -> None:
    with pytest.raises(quorate.TaskFailedError, match="contains a reference"):
        cluster.run(forge, f'{{"$quorate":"blob","id":"{"0" * 48}-100-other"}}')
