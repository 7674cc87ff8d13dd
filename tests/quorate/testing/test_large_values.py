"""Large arguments, results and signals pass through the client and the HTTP API of a simulated cluster."""

import asyncio
import random
from datetime import date
from http import HTTPMethod
from typing import Any

import pydantic
import pytest

import quorate
from quorate.conversion.blobs import identify
from quorate.errors import RequestRejectedError
from quorate.testing import Cluster

SCAN = random.Random(1).randbytes(300_000)
PAGE = quorate.Signal("page", bytes)


@quorate.task("large.reverse")
def reverse(content: bytes) -> bytes:
    return content[::-1]


@quorate.task("large.double")
def double(numbers: list[int]) -> list[int]:
    return [2 * number for number in numbers]


@quorate.task("large.shout")
def shout(text: str) -> str:
    return text.upper()


@quorate.workflow("large.reverse_and_receive")
def reverse_and_receive(content: bytes) -> bytes:
    return reverse(reverse(content)) + PAGE.get()


@pytest.fixture(autouse=True)
def _register(cluster: Cluster) -> None:
    cluster.register(reverse, double, shout, reverse_and_receive)


def test_bytes_reach_the_handler_and_return(cluster: Cluster) -> None:
    assert reverse.submit(SCAN).result() == SCAN[::-1]
    assert cluster.run(reverse, SCAN) == SCAN[::-1]
    assert cluster.run("builtin.echo", scan=SCAN) == {"scan": SCAN}


def test_long_list_and_text_reach_the_handler_and_return() -> None:
    assert double.submit(list(range(30_000))).result() == list(range(0, 60_000, 2))
    assert shout.submit("ä\n" * 100_000).result() == "Ä\n" * 100_000


class Upload(pydantic.BaseModel):
    method: HTTPMethod
    day: date
    pages: tuple[bytes, ...]


@pytest.mark.exhaustive
@pytest.mark.parametrize("page", [b"\xff\x00", SCAN, bytes(300_000)], ids=["small", "large", "valid-text"])
def test_pydantic_model_carries_binary_data(cluster: Cluster, page: bytes) -> None:
    @quorate.task("large.repeat")
    def repeat(upload: Upload) -> Upload:
        return upload.model_copy(update={"pages": upload.pages * 2})

    cluster.register(repeat)
    handle = repeat.submit(Upload(method=HTTPMethod.PUT, day=date(2030, 1, 1), pages=(page,)))
    assert handle.result() == Upload(method=HTTPMethod.PUT, day=date(2030, 1, 1), pages=(page, page))
    assert handle.info().result["pages"][0]["$quorate"] == ("bytes" if len(page) < len(SCAN) else "blob")


def test_batches_pipelines_and_executors_carry_large_values(cluster: Cluster) -> None:
    scans = [SCAN + bytes([number]) for number in range(3)]
    expected = [scan[::-1] for scan in scans]
    assert list(cluster.map(reverse, scans)) == expected
    assert quorate.gather(cluster.submit_many(map(reverse.request, scans))) == expected
    with quorate.pipeline():
        handles = [reverse.submit(scan) for scan in (b"ab", *scans, b"cd")]
    assert quorate.gather(handles) == [b"ba", *expected, b"dc"]
    with quorate.Executor(cluster) as executor:
        assert list(executor.map(reverse, scans)) == expected


def test_async_handle_downloads_its_result() -> None:
    async def run() -> bytes:
        return await (await reverse.asubmit(SCAN)).result()

    assert asyncio.run(run()) == SCAN[::-1]


def test_signal_carries_a_large_value() -> None:
    handle = reverse_and_receive.submit(b"")
    handle.signal(PAGE, SCAN)
    assert handle.result() == SCAN


def test_task_details_and_listings_have_size_and_link_instead_of_content(cluster: Cluster) -> None:
    handle = reverse.submit(SCAN)
    handle.result()
    blob = identify("default", SCAN[::-1])
    link = {"$quorate": "blob", "id": blob, "size": len(SCAN), "url": f"/v1/blobs/{blob}"}
    assert handle.info().result == link
    assert [task.result for task in cluster.tasks()] == [link]


def test_repeated_key_returns_the_first_task_and_rejects_other_content() -> None:
    first = reverse.options(key="k").submit(SCAN)
    assert reverse.options(key="k").submit(SCAN).id == first.id
    with pytest.raises(RequestRejectedError) as raised:
        reverse.options(key="k").submit(SCAN + b"!")
    assert raised.value.status == 422


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("handler", "argument", "field"),
    [
        ("large.double", [*range(60_000), "x"], "args.numbers[60000]"),
        ("large.double", "x" * 100_000, "args.numbers"),
        ("large.shout", SCAN, "args.text"),
    ],
    ids=["last item", "text for a list", "bytes for text"],
)
def test_large_argument_of_another_type_is_rejected(cluster: Cluster, handler: str, argument: Any, field: str) -> None:
    with pytest.raises(RequestRejectedError) as raised:
        cluster.submit(handler, argument)
    assert (raised.value.status, raised.value.field) == (400, field)
    assert list(cluster.tasks()) == []


def test_quota_rejects_a_new_value_but_not_a_repeated_submission(cluster: Cluster) -> None:
    client = cluster.connect(timeout=2)
    client.namespaces.set("default", blob_bytes=len(SCAN) + 1_000)
    first = client.options(key="k", held=True).submit(reverse, SCAN)
    assert client.namespaces.get("default").blob_bytes_now == len(SCAN)
    with pytest.raises(RequestRejectedError, match="bytes of large values") as raised:
        client.submit(reverse, SCAN[1:])
    assert (raised.value.status, raised.value.kind) == (429, "quota")
    assert client.options(key="k", held=True).submit(reverse, SCAN).id == first.id


def test_upload_moves_to_another_peer_if_the_first_is_frozen(cluster: Cluster) -> None:
    follower = next(peer for peer in cluster.peers if peer != cluster.leader)
    client = cluster.connect(follower, cluster.leader)
    cluster.freeze(follower, for_s=60)
    started = cluster.now
    assert client.submit(reverse, SCAN).result() == SCAN[::-1]
    assert cluster.now - started < 30


def test_outbox_keeps_a_large_argument_until_the_quorum_returns(cluster: Cluster) -> None:
    follower = next(peer for peer in cluster.peers if peer != cluster.leader)
    client = cluster.via(follower)
    cluster.partition(follower)
    cluster.run(5)
    entry = client.outbox.put(reverse.request(SCAN))
    assert entry.state == "waiting"
    cluster.run(30)
    cluster.heal()
    cluster.run_until(lambda: client.outbox.get(entry.number).state == "delivered")
    assert client.task(entry.ids[0], reverse).result() == SCAN[::-1]


def test_results_of_medium_size_do_not_fill_a_journal(cluster: Cluster) -> None:
    @quorate.step
    def read_page() -> bytes:
        return SCAN[:45_000]

    @quorate.workflow("large.measure_journal")
    def measure_journal() -> float:
        assert reverse(read_page()) == SCAN[:45_000][::-1]
        return quorate.current().journal_used

    cluster.register(measure_journal)
    assert cluster.run(measure_journal) < 1 / 1_000


def test_value_above_the_whole_quota_is_rejected_at_once(cluster: Cluster) -> None:
    client = cluster.connect()
    first = client.options(key="k", held=True).submit(reverse, SCAN)
    client.namespaces.set("default", blob_bytes=1_000)
    started = cluster.now
    with pytest.raises(RequestRejectedError, match="larger than the whole quota") as raised:
        client.submit(reverse, SCAN[1:])
    assert (raised.value.status, raised.value.kind) == (413, "quota_burst")
    assert client.options(key="k", held=True).submit(reverse, SCAN).id == first.id
    assert cluster.now - started < 5
