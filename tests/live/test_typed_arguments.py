"""Tests that annotations convert arguments and results on every path into a real peer."""

import http.client
import json
from collections.abc import Iterator
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

import pytest

import quorate
from quorate.cli.app import main
from tests.live.processes import LiveCluster
from tests.live.typed_handlers import (
    Order,
    archive,
    due,
    link,
    load,
    mean,
    pair,
    pause,
    reject,
    stage,
    store,
    total,
    weekday,
)
from tests.quorate.conversion.models import UNTYPED

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("typed-arguments")]

PRICE = Decimal("19.90")
MONDAY = date(2030, 1, 7)


@pytest.fixture(scope="module")
def live(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    cluster = LiveCluster(tmp_path_factory.mktemp("typed"), "a", "modules: [tests.live.typed_handlers]\n")
    try:
        cluster.start()
        cluster.wait_until_ready()
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def client(live: LiveCluster) -> Iterator[quorate.Client]:
    with quorate.Client(live.url("a")) as opened:
        yield opened


def post(live: LiveCluster, path: str, body: str) -> tuple[int, Any]:
    """Send JSON text unchanged, so that its numbers keep their digits."""
    connection = http.client.HTTPConnection("127.0.0.1", live.http_port["a"], timeout=30)
    try:
        connection.request("POST", path, body, {"Content-Type": "application/json", "Prefer": "wait=20"})
        response = connection.getresponse()
        return response.status, json.load(response)
    finally:
        connection.close()


def test_call_gives_the_same_answer_as_it_does_locally(client: quorate.Client) -> None:
    assert client.submit(total, Decimal("19.99"), 3).result(20) == Decimal("59.97")
    assert client.submit(load, "o-1").result(20) == Order("o-1", Decimal("9.90"))
    assert client.submit(mean, [1.0, 2.0]).result(20) == 1.5


def test_datetime_keeps_its_zone_across_a_clock_change(client: quorate.Client) -> None:
    sent = datetime(2030, 3, 20, 9, tzinfo=ZoneInfo("Europe/Berlin"))
    assert client.run(due, sent).isoformat() == "2030-04-03T09:00:00+02:00"


def test_no_argument_name_is_reserved(client: quorate.Client) -> None:
    links = {name: name for name in ("self", "handler", "fn", "args", "kwargs", "cls", "options", "context")}
    assert client.submit(link, **links).result(20) == links
    assert client.run(link.options(priority=1), **links) == links
    assert client.run(link.name, **links) == link(**links)


def test_every_blocking_call_returns_the_annotated_type(client: quorate.Client) -> None:
    handles = client.submit_many([total.request(PRICE) | {"labels": {"a": "b"}}, load.request("o-1")])
    assert quorate.gather(handles) == [PRICE * 2, load("o-1")]
    assert [handle.result() for handle in quorate.as_completed(handles[:1])] == [PRICE * 2]
    assert list(client.map(total, [PRICE])) == [PRICE * 2]
    assert client.task(handles[0].id).result() == "39.80"
    assert client.task(handles[0].id, total).result() == PRICE * 2
    with quorate.Executor(client) as executor:
        assert list(executor.map(total, [PRICE], [3])) == [PRICE * 3]


async def test_every_async_call_returns_the_annotated_type(live: LiveCluster) -> None:
    async with quorate.AsyncClient(live.url("a")) as client:
        assert await (await client.submit(total, PRICE)).result(20) == PRICE * 2
        assert await client.run(load, "o-1") == load("o-1")
        assert [result async for result in client.map(total, [PRICE])] == [PRICE * 2]


def test_result_reference_is_converted(client: quorate.Client) -> None:
    order = client.submit(load, "o-1")
    price: Any = {"$result": order.id, "path": "price"}
    assert client.options(after=[order]).run(total, price) == Decimal("19.80")
    with pytest.raises(quorate.TaskFailedError, match="argument day: expected a date"):
        client.options(after=[order]).run(weekday, price)


def test_failure_handler_receives_converted_arguments(client: quorate.Client) -> None:
    failed = client.submit(reject.options(on_failure=weekday.request(MONDAY)))
    assert failed.exception(20) is not None
    assert failed.info().failure_result == "Monday"


def test_schedule_outbox_and_staged_task_receive_converted_arguments(client: quorate.Client) -> None:
    client.schedules.set("typed", "@yearly", weekday.request(MONDAY), jitter=timedelta(0))
    triggered = client.schedules.trigger("typed")
    assert triggered is not None
    assert triggered.result(20) == "Monday"
    assert client.task(client.outbox.put(weekday.request(MONDAY)).ids[0]).result(20) == "Monday"
    assert client.task(client.run(stage, PRICE), total).result(20) == PRICE * 3


def test_value_without_annotation_keeps_its_type(client: quorate.Client) -> None:
    assert repr(client.run(link, values=UNTYPED)) == repr({"values": UNTYPED})
    assert client.run(total.name, price=PRICE) == str(PRICE * 2)
    assert client.run(pair) == (1, 2)


def test_value_that_needs_an_annotation_is_rejected_with_advice(client: quorate.Client) -> None:
    with pytest.raises(quorate.ConversionError, match=r"argument price: .*annotate it"):
        client.submit(link, price=1j)
    with pytest.raises(quorate.ConversionError, match=r"args\.price: .*submit the decorated function"):
        client.submit(total.name, price=1j)
    with pytest.raises(quorate.ConversionError, match="Decimal is not plain JSON"):
        client.kv.put("price", PRICE)


@pytest.mark.parametrize("kind", ["put", "event"])
def test_context_rejects_a_value_that_would_change(client: quorate.Client, kind: str) -> None:
    with pytest.raises(quorate.TaskFailedError, match="price: a value of type Decimal is not plain JSON"):
        client.run(store, kind)


@pytest.mark.parametrize(
    ("price", "result"),
    [('"19.90"', "39.80"), ("19.90", "39.80"), ("3", "6"), ("0.10000000000000000001", "0.20000000000000000002")],
)
def test_http_keeps_the_digits_of_a_decimal(live: LiveCluster, price: str, result: str) -> None:
    body = f'{{"handler": "{total.name}", "args": {{"price": {price}}}, "key": "digits-{len(price)}"}}'
    assert post(live, "/v1/tasks", body)[1]["result"] == result


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ('"args": {"price": "cheap"}', "args.price"),
        ('"args": ["1", true]', "args.count"),
        ('"args": {"price": 1e999}', "args[...]"),
        (f'"args": [1], "on_failure": {{"handler": "{weekday.name}", "args": [1]}}', "on_failure.args.day"),
        (
            f'"args": [1], "partition": {{"island": "run", "compensate": {{"handler": "{weekday.name}"}}}}',
            "partition.compensate.args.day",
        ),
    ],
)
def test_http_rejects_a_mismatch_at_submission(live: LiveCluster, fields: str, field: str) -> None:
    status, problem = post(live, "/v1/tasks", f'{{"handler": "{total.name}", {fields}}}')
    assert (status, problem["field"]) == (400, field)


def test_cli_converts_and_checks_arguments(
    live: LiveCluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", live.url("a"))
    assert main(["submit", total.name, "price=19.90", "--wait", "-o", "json"]) == 0
    assert '"39.80"' in capsys.readouterr().out
    assert main(["submit", load.name, "number=1.10", "--wait", "-o", "json"]) == 0
    assert '"1.10"' in capsys.readouterr().out
    assert main(["schedule", "set", "cli", "@yearly", load.name, "number=12"]) == 0
    assert main(["submit", total.name, "price=cheap"]) == 1
    assert "argument price: expected a decimal number" in capsys.readouterr().err


def test_client_and_context_accept_timedelta(live: LiveCluster) -> None:
    span = timedelta(seconds=30)
    with quorate.Client(live.url("a"), timeout=span, connect_timeout=span) as client:
        handle = client.options(timeout=span, total_timeout=span).submit(pause, timedelta(milliseconds=1))
        assert quorate.gather([handle], span) == [handle.result(span)] == [True]
        assert handle.info().timeout == 30
        with client.lock("typed", ttl=span, wait=span, delay=span):
            client.kv.put("typed", 1, ttl=span)
        client.barrier("typed", 1, timeout=span, ttl=span).wait(span)
        client.configs.set("typed", timeout=2 * span)
        assert client.options(config="typed").submit(load, "o-1").info().timeout == 60


def test_cli_passes_a_number_as_text_to_a_path_or_a_string_choice(
    live: LiveCluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", live.url("a"))
    assert main(["submit", archive.name, "directory=2030", "quarter=2", "--wait", "-o", "json"]) == 0
    assert '"2030/2"' in capsys.readouterr().out


def test_typed_result_keeps_its_type_in_an_unannotated_parameter(client: quorate.Client) -> None:
    first = client.submit(total, PRICE)
    second = client.options(after=[first]).submit(link, price={"$result": first.id})
    assert second.result(20) == {"price": PRICE * 2}
