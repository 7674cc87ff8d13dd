"""Test `quorate.contrib.otel` with real peers, the real OTLP exporter and a receiver that decodes its requests."""

import asyncio
import json
import signal
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.proto.trace.v1.trace_pb2 import Span
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor

import quorate
from quorate.contrib import otel
from tests.live import traced_handlers as handlers
from tests.live.otlp import Receiver, decode_attributes
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("tracing")]

MODULES = f"modules: [quorate.contrib.otel, {handlers.__name__}]\n"
TRACE_ID = "4bf92f3577b34da6a3ce929d0e0e4736"
TRACEPARENT = f"00-{TRACE_ID}-00f067aa0ba902b7-01"


class TracedCluster(LiveCluster):
    """Three peers and an instrumented application, which all export to one receiver."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, more=MODULES)
        self.receiver = Receiver()
        self.env = {"OTEL_EXPORTER_OTLP_ENDPOINT": self.receiver.url, "OTEL_BSP_SCHEDULE_DELAY": "50"}
        self.provider = TracerProvider()
        self.provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(f"{self.receiver.url}/v1/traces")))
        self.client = quorate.Client([self.url(peer) for peer in self.ids])

    @contextmanager
    def request_span(self) -> Iterator[str]:
        """Run a block in a new trace of the application, and yield the trace ID."""
        otel.instrument(self.provider)
        try:
            with self.provider.get_tracer("shop").start_as_current_span("request") as span:
                yield f"{span.get_span_context().trace_id:032x}"
        finally:
            otel.uninstrument()
            self.provider.force_flush()


@pytest.fixture(scope="module")
def traced(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TracedCluster]:
    cluster = TracedCluster(tmp_path_factory.mktemp("traced"))
    cluster.start(env=cluster.env)
    try:
        cluster.wait_until_ready()
        yield cluster
    finally:
        cluster.client.close()
        cluster.stop()
        cluster.provider.shutdown()
        cluster.receiver.close()


def attempts(parent: str, handler: str, count: int = 1) -> list[str]:
    return [f"{parent} > {operation} {handler}" for operation in ("queue", "process")] * count


def submission(handler: str, count: int = 1, parent: str = "request", operation: str = "send") -> list[str]:
    path = f"{parent} > {operation} {handler}"
    return [path, *attempts(path, handler, count)]


def test_trace_covers_retry_children_and_log_records(traced: TracedCluster) -> None:
    with traced.request_span() as trace_id:
        handle = traced.client.submit(handlers.order)
    attempt = "request > send traced.order > process traced.order"
    traced.receiver.wait_for(
        trace_id,
        [
            "request",
            *submission("traced.order", 2),
            f"{attempt} > charge card",
            *submission("traced.leaf", parent=attempt, operation="create"),
            *submission("builtin.noop", parent=attempt, operation="create"),
            *attempts(attempt, "builtin.echo"),
        ],
    )
    handle.result(30)
    task = traced.client.task(handle.id).info()
    assert task.trace_id == trace_id
    assert trace_id.encode() in traced.request("a", "GET", f"/ui/task?id={handle.id}")[1]
    (send,) = traced.receiver.find(trace_id, "send traced.order")
    failed, succeeded = traced.receiver.find(trace_id, "process traced.order")
    assert (send.proto.kind, succeeded.proto.kind) == (Span.SPAN_KIND_PRODUCER, Span.SPAN_KIND_CONSUMER)
    assert (failed.failed, succeeded.failed, succeeded.service) == (True, False, "quorate")
    assert succeeded.attributes == {
        "messaging.system": "quorate",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": "default",
        "messaging.message.id": handle.id,
        "quorate.handler": "traced.order",
        "quorate.namespace": "default",
        "quorate.attempt": 2,
        "quorate.phase": "main",
        "quorate.peer": task.peer,
        "quorate.outcome": "succeeded",
    }
    (exception,) = [decode_attributes(event.attributes) for event in failed.proto.events]
    assert (failed.attributes["error.type"], exception["exception.message"]) == ("ValueError", r"card declined \udc80")
    assert "in order" in exception["exception.stacktrace"]
    (child,) = traced.receiver.find(trace_id, "create traced.leaf")
    assert child.proto.parent_span_id == succeeded.proto.span_id
    queued = traced.receiver.find(trace_id, "queue traced.order")[1].proto
    assert failed.proto.end_time_unix_nano < queued.start_time_unix_nano < queued.end_time_unix_nano
    assert queued.end_time_unix_nano <= succeeded.proto.start_time_unix_nano
    lines = "".join(map(traced.log, traced.ids)).splitlines()
    for text, span in (("standard record", succeeded), ("structured record", succeeded), ("Attempt 1 of", failed)):
        (line,) = [line for line in lines if text in line and handle.id in line]
        assert f"trace_id={trace_id}" in line
        assert f"span_id={span.proto.span_id.hex()}" in line


def test_every_kind_of_submission_continues_the_trace(traced: TracedCluster) -> None:
    client, leaf = traced.client, handlers.leaf

    async def submit_async() -> None:
        async with quorate.AsyncClient([traced.url("a")]) as other:
            await other.submit(leaf)
            await other.submit_many([leaf.request(1)])

    with traced.request_span() as trace_id:
        client.submit_many([leaf.request(1), leaf.request(2)])
        client.submit_many([leaf.request(1), leaf.request(2)])
        client.map(leaf, [1])
        client.run(leaf)
        client.outbox.put(leaf.request(1))
        asyncio.run(submit_async())
    traced.receiver.wait_for(trace_id, ["request", *submission("traced.leaf") * 9])


def test_repeated_submission_in_another_trace_is_not_a_key_conflict(traced: TracedCluster) -> None:
    ids = []
    for _ in range(2):
        with traced.request_span():
            task = traced.client.submit({"handler": "builtin.noop", "key": "repeated"})
        ids.append(task.id)
    assert ids[0] == ids[1]


def test_trace_covers_failure_handler(traced: TracedCluster) -> None:
    with traced.request_span() as trace_id:
        traced.client.submit(handlers.reject.options(on_failure=handlers.leaf.request(1)))
    traced.receiver.wait_for(
        trace_id,
        [
            "request",
            *submission("traced.reject"),
            *attempts("request > send traced.reject", "traced.leaf"),
        ],
    )
    phases = [span.attributes["quorate.phase"] for span in traced.receiver.find(trace_id, "process traced.leaf")]
    assert phases == ["failure"]


def test_rejection_and_timeout_are_errors_but_snooze_is_not(traced: TracedCluster) -> None:
    with traced.request_span() as trace_id:
        traced.client.submit(handlers.snooze)
        traced.client.submit(handlers.hang.options(timeout=0.5))
        with pytest.raises(quorate.RequestRejectedError):
            traced.client.submit({"handler": "builtin.noop", "priority": 999})
    paths = ["request", *submission("traced.snooze", 2), *submission("traced.hang"), "request > send builtin.noop"]
    traced.receiver.wait_for(trace_id, paths)
    snoozed = traced.receiver.find(trace_id, "process traced.snooze")[0]
    assert (snoozed.failed, snoozed.attributes["quorate.outcome"]) == (False, "snoozed")
    assert traced.receiver.find(trace_id, "process traced.hang")[0].attributes["error.type"] == "TimeoutError"
    assert traced.receiver.find(trace_id, "send builtin.noop")[0].failed


def test_unsampled_trace_exports_nothing_and_untraced_task_starts_a_trace(traced: TracedCluster) -> None:
    where = {"peer": "a"}
    unsampled = traced.submit("a", "builtin.noop", traceparent=f"{TRACEPARENT[:-2]}00", where=where)
    assert traced.wait_for_task("a", unsampled)["trace_id"] == TRACE_ID
    untraced = traced.submit("a", "builtin.noop", where=where)
    spans = traced.receiver.spans
    found = eventually(lambda: [each for each in spans if each.attributes.get("messaging.message.id") == untraced], 30)
    traced.receiver.wait_for(
        found[0].proto.trace_id.hex(), ["queue builtin.noop", "queue builtin.noop > process builtin.noop"]
    )
    assert traced.receiver.find(TRACE_ID) == []


def test_schedule_does_not_keep_the_trace_of_the_request_that_created_it(traced: TracedCluster) -> None:
    body, url = {"rule": "0 0 1 1 *", "task": {"handler": "builtin.noop"}}, f"{traced.url('a')}/v1/schedules/yearly"
    headers = {"Content-Type": "application/json", "traceparent": TRACEPARENT}
    urllib.request.urlopen(urllib.request.Request(url, json.dumps(body).encode(), headers, method="PUT")).close()
    handle = traced.client.schedules.trigger("yearly")
    assert handle is not None
    assert traced.client.task(handle.id).info().trace_id is None


def test_trace_shows_attempt_lost_with_its_worker(traced: TracedCluster) -> None:
    with traced.request_span() as trace_id:
        traced.client.submit(handlers.crash)
    (lost,) = eventually(lambda: traced.receiver.find(trace_id, "lost traced.crash"), 30)
    assert (lost.attributes["error.type"], lost.attributes["quorate.attempt"]) == ("ProcessDied", 1)


def test_trace_survives_killed_peer_and_lost_quorum(traced: TracedCluster) -> None:
    with traced.request_span() as trace_id:
        handle = traced.client.submit(handlers.hang)
    (queued,) = eventually(lambda: traced.receiver.find(trace_id, "queue traced.hang"), 30)
    victim = queued.attributes["quorate.peer"]
    traced.kill(victim)
    handle.result(60)
    send = "request > send traced.hang"
    paths = ["request", *submission("traced.hang"), f"{send} > queue traced.hang", f"{send} > lost traced.hang"]
    traced.receiver.wait_for(trace_id, paths)
    (lost,) = traced.receiver.find(trace_id, "lost traced.hang")
    (second,) = traced.receiver.find(trace_id, "process traced.hang")
    assert (lost.failed, lost.attributes["error.type"], lost.attributes["quorate.peer"]) == (True, "PeerLost", victim)
    assert second.attributes["quorate.attempt"] == 2
    assert second.attributes["quorate.peer"] != victim

    survivor, other = [peer for peer in traced.ids if peer != victim]
    traced.kill(other)
    with quorate.Client([traced.url(survivor)], timeout=60) as site:
        eventually(lambda: site.outbox.list() == [] and site.island == (survivor,), 30, "the quorum is lost")
        with traced.request_span() as trace_id:
            # An attempt could otherwise be lost with the old session of a peer that has just restarted.
            stored = site.outbox.put(handlers.leaf.options(where={"peer": survivor}).request(1))
            site.outbox.put({"handler": "builtin.echo", "partition": {"island": "run"}})
            site.outbox.put({"handler": "builtin.noop", "after": ["01JD2X5Q8ZK4M7N9P3R6T1V0WB"]})
        eventually(lambda: traced.receiver.find(trace_id, "process builtin.echo"), 30, "the task ran offline")
        traced.start(victim, other, env=traced.env)
        traced.wait_until_ready()
        traced.receiver.wait_for(
            trace_id,
            [
                "request",
                *submission("traced.leaf"),
                "request > send builtin.echo",
                "request > send builtin.echo > process builtin.echo",
                "request > send builtin.noop",
                *[f"request > send {name} > outbox {name}" for name in ("traced.leaf", "builtin.echo", "builtin.noop")],
            ],
        )
        entry = site.outbox.get(stored.number)
    (delivery,) = traced.receiver.find(trace_id, "outbox traced.leaf")
    assert (delivery.failed, delivery.attributes["quorate.peer"]) == (False, survivor)
    assert entry.settled_at is not None
    assert (delivery.proto.start_time_unix_nano, delivery.proto.end_time_unix_nano) == tuple(
        round(at.timestamp() * 1000) * 1_000_000 for at in (entry.accepted_at, entry.settled_at)
    )
    assert traced.receiver.find(trace_id, "outbox builtin.noop")[0].attributes["error.type"] == "unknown_dependency"


OWN_PROVIDER = """
from opentelemetry import trace
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor

import quorate

@quorate.on_worker_start
def set_provider():
    provider = TracerProvider(resource=Resource({"service.name": "own"}))
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    trace.set_tracer_provider(provider)
"""


def run_one_task_and_stop(directory: Path, endpoint: str) -> str:
    """Run a task on a peer whose application sets a provider that exports only when flushed. Return the peer's log."""
    (directory / "own_provider.py").write_text(OWN_PROVIDER)
    cluster = LiveCluster(directory, "a", "modules: [quorate.contrib.otel, own_provider]\n")
    with cluster.running({"OTEL_EXPORTER_OTLP_ENDPOINT": endpoint, "OTEL_BSP_SCHEDULE_DELAY": "600000"}):
        task = cluster.submit("a", "builtin.noop", traceparent=TRACEPARENT)
        assert cluster.wait_for_task("a", task)["state"] == "succeeded"
        cluster.signal("a", signal.SIGTERM)
        assert cluster.wait_for_exit("a") == 0
        assert "fork_unsafe" not in cluster.log("a")  # Neither the integration nor a start hook prevents forks.
        return cluster.log("a")


def test_stopping_worker_flushes_the_provider_of_the_application(tmp_path: Path) -> None:
    with closing(Receiver()) as receiver:
        run_one_task_and_stop(tmp_path, receiver.url)
    assert receiver.paths(TRACE_ID) == sorted(attempts("?", "builtin.noop"))
    assert {span.service for span in receiver.spans} == {"own"}


def test_peer_stops_without_waiting_for_a_collector_that_never_responds(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        log = run_one_task_and_stop(tmp_path, f"http://127.0.0.1:{silent.getsockname()[1]}")
    assert "Some spans may be lost" in log
    assert "killed" not in log


EMBEDDED = """
import sys

import django
from django.conf import settings
from opentelemetry import trace

import quorate
from quorate.contrib import otel
from tests.polling import eventually

backend = {"BACKEND": "quorate.contrib.django.QuorateBackend", "OPTIONS": {"ENDPOINTS": sys.argv[2]}}
settings.configure(TASKS={"default": backend})
django.setup()
otel.instrument()

import shop_tasks

@quorate.task("shop_tasks.mail")
def mail(**arguments):
    with quorate.Client([sys.argv[2]]) as client:
        handle = client.submit("builtin.noop")
        while not handle.done():
            quorate.current().sleep(0.01)

with quorate.Peer(sys.argv[1], "a", handlers=[mail, *otel.discover()]):
    with trace.get_tracer("shop").start_as_current_span("request") as span:
        task = shop_tasks.mail.enqueue().id
    with quorate.Client([sys.argv[2]]) as client:
        eventually(lambda: client.task(task).info().has_ended, 30)
print(f"{span.get_span_context().trace_id:032x}")
"""
DJANGO_TASKS = """
try:
    from django.tasks import task
except ImportError:
    from django_tasks import task

@task
def mail():
    pass
"""


def test_one_call_traces_django_backend_embedded_peer_and_client_in_handler(tmp_path: Path) -> None:
    (tmp_path / "shop_tasks.py").write_text(DJANGO_TASKS)
    cluster = LiveCluster(tmp_path, "a")
    with closing(Receiver()) as receiver:
        env = cluster.environment({"OTEL_EXPORTER_OTLP_ENDPOINT": receiver.url, "OTEL_SERVICE_NAME": "web"})
        command = [sys.executable, "-c", EMBEDDED, str(cluster.file), cluster.url("a")]
        done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    attempt = "request > send shop_tasks.mail > process shop_tasks.mail"
    expected = ["request", *submission("shop_tasks.mail"), *submission("builtin.noop", parent=attempt)]
    assert receiver.paths(done.stdout.strip()) == sorted(expected)
    assert {span.service for span in receiver.spans} == {"web"}


@pytest.mark.parametrize("traceparent", [None, TRACEPARENT.replace("4bf9", "5bf9")])
def test_workflow_is_one_trace_without_repeated_spans(traced: TracedCluster, traceparent: str | None) -> None:
    handle = traced.client.task(traced.submit("a", "traced.flow", traceparent=traceparent))
    eventually(lambda: handle.state == "blocked", 30, "the workflow is suspended")
    handle.signal(handlers.resume, True)
    handle.result(30)
    (child,) = traced.client.tasks(parent=handle.id)
    assert child.trace_id
    assert traceparent is None or child.trace_id in traceparent
    attempt = "? > process traced.flow"
    steps = [f"{attempt} > step traced.step", f"{attempt} > step traced.step > query"]
    traced.receiver.wait_for(
        child.trace_id,
        [*attempts("?", "traced.flow", 2), *steps, *submission("traced.leaf", parent=attempt, operation="create")],
    )
    spans = traced.receiver.find(child.trace_id, "process traced.flow")
    assert [span.attributes["quorate.outcome"] for span in spans] == ["suspended", "succeeded"]
    (creation,) = traced.receiver.find(child.trace_id, "create traced.leaf")
    assert creation.proto.parent_span_id == spans[-1].proto.span_id  # The function was cached meanwhile.
