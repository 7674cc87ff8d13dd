"""Tests for retries, failure handlers and circuit breakers on a real peer."""

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

import quorate
from quorate.cli.app import main
from quorate.types import TaskInfo
from tests.live.processes import LiveCluster
from tests.quorate.client import failing_handlers


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    cluster = LiveCluster(tmp_path_factory.mktemp("failing"), "a")
    with quorate.Peer(cluster.file, "a", failing_handlers.HANDLERS) as peer, quorate.Client([peer.url]) as client:
        yield client


def run_to_end(client: quorate.Client, handler: Any, /, *args: Any, **options: Any) -> TaskInfo:
    handle = client.options(**options).submit(handler, *args)
    handle.exception(timeout=30)
    return handle.info()


def timeline_kinds(client: quorate.Client, task: str) -> list[str]:
    return [event.kind for event in client.diagnostics.timeline(task)]


def test_retry_policy_matches_error_class_and_base_classes(client: quorate.Client) -> None:
    derived = run_to_end(client, failing_handlers.raises, "derived")
    assert (derived.attempt, derived.error and derived.error.type) == (3, "Refused")
    assert run_to_end(client, failing_handlers.raises, "other").attempt == 1


def test_os_error_code_is_errno_name(client: quorate.Client) -> None:
    info = run_to_end(
        client, failing_handlers.raises, "errno", retry=quorate.Retry(max=1, schedule=(0.01,), on=("OSError:ENOENT",))
    )
    assert (info.attempt, info.error and info.error.code) == (2, "ENOENT")


@pytest.mark.parametrize("handler", [failing_handlers.in_thread, failing_handlers.in_loop, failing_handlers.in_process])
def test_handler_can_override_whether_and_when_its_task_is_retried(client: quorate.Client, handler: Any) -> None:
    failed = run_to_end(client, handler, "fail")
    assert (failed.state, failed.attempt, failed.error and failed.error.code) == ("failed", 1, "42")
    snoozed = run_to_end(client, handler, "snooze", retry={"max": 0})
    assert (snoozed.state, snoozed.attempt, snoozed.recovery) == ("succeeded", 2, ())
    assert timeline_kinds(client, snoozed.id)[1:3] == ["running", "snoozed"]
    retried = run_to_end(client, handler, "retry")
    assert (retried.state, retried.attempt) == ("succeeded", 2)
    assert retried.recovery[0].delay == 0.01
    without_retries = run_to_end(client, handler, "retry", retry={"max": 0})
    assert (without_retries.state, without_retries.attempt) == ("failed", 1)


def test_failure_handler_runs_as_part_of_the_failed_task_but_stores_a_separate_result(client: quorate.Client) -> None:
    info = run_to_end(
        client, failing_handlers.in_thread, "fail", on_failure={"handler": "f.cleanup", "args": {"fails": 2}}
    )
    assert (info.state, info.phase, info.error and info.error.type) == ("failed", "failure", "Fail")
    assert info.failure_result == {"phase": "failure", "of": "Fail", "fence": info.fence}
    assert (info.attempt, info.failure_error) == (4, None)
    assert timeline_kinds(client, info.id)[1:4] == ["running", "failing", "running"]
    assert [plan.action for plan in info.recovery] == ["failure_handler", "retry", "retry"]
    assert info.recovery[-1].outcome == "succeeded"


def test_failure_handler_error_does_not_replace_task_error(client: quorate.Client) -> None:
    info = run_to_end(client, failing_handlers.in_thread, "fail", on_failure=failing_handlers.stubborn.request())
    assert (info.state, info.attempt) == ("failed", 2)
    assert info.error is not None
    assert info.error.message == "no use"
    assert info.failure_error is not None
    assert info.failure_error.message == "cannot be handled either"


def test_task_submitted_by_handler_name_gets_default_options_of_handler_unless_overridden(
    client: quorate.Client,
) -> None:
    defaulted = client.submit("f.declares", a=1).info()
    assert (defaulted.queue, defaulted.priority, defaulted.timeout) == ("own", 3, 7)
    assert defaulted.retry is not None
    assert (defaulted.retry.max, defaulted.retry.preset) == (99, "online")
    overridden = client.task(
        client.options(queue="q", priority=0, timeout=1, retry={}).submit("f.declares", a=1).id
    ).info()
    assert (
        overridden.queue,
        overridden.priority,
        overridden.timeout,
        overridden.retry and overridden.retry.max,
    ) == ("q", 0, 1, 0)


@pytest.mark.parametrize(
    ("args", "field"),
    [
        ({"handler": "f.declares", "args": {}}, "args.a"),
        ({"handler": "f.declares", "args": {"a": 1, "c": 2}}, "args.c"),
        ({"handler": "f.declares", "args": [1, 2, 3]}, "args"),
        (
            {"handler": "f.stubborn", "on_failure": {"handler": "f.cleanup", "args": {"x": 1}}},
            "on_failure.args.x",
        ),
    ],
)
def test_mismatched_arguments_are_rejected_with_parameter_name(
    client: quorate.Client, args: dict[str, Any], field: str
) -> None:
    with pytest.raises(quorate.RequestRejectedError) as raised:
        client.submit(args)
    assert raised.value.problem["field"] == field


def test_open_breaker_blocks_tasks_until_reset(client: quorate.Client) -> None:
    events = client.events(after="0.0")
    for _ in range(2):
        assert run_to_end(client, failing_handlers.breaks).state == "failed"
    (breaker,) = [item for item in client.operations.breakers() if item.name == "f.breaks"]
    assert (breaker.kind, breaker.name, breaker.state, breaker.opened) == ("handler", "f.breaks", "open", 1)
    assert breaker.half_open_in is not None
    assert 0 < breaker.half_open_in <= 60
    waiting = client.submit(failing_handlers.breaks)
    assert (waiting.info().state, waiting.info().reason) == ("ready", "circuit_open")
    assert "after repeated failures" in client.why(waiting.id).explanation
    client.operations.reset_breaker("handler", "f.breaks")
    waiting.exception(timeout=30)
    assert [item.state for item in client.operations.breakers() if item.name == "f.breaks"] == ["closed"]
    payloads = (event.data for event in events if event.kind == "breaker")
    assert [next(payloads)["kind"], next(payloads)["kind"]] == ["opened", "reset"]
    events.close()  # type: ignore[attr-defined]  # it is a generator
    with pytest.raises(quorate.NotFoundError):
        client.operations.reset_breaker("handler", "f.raises")


def test_cli_sets_failure_options_and_resets_breakers(
    client: quorate.Client, capsys: pytest.CaptureFixture[str]
) -> None:
    def run_cli(*args: str) -> Any:
        assert main(["--endpoints", client.endpoints[0], "-o", "json", *args]) == 0
        return msgspec.json.decode(capsys.readouterr().out)

    rule = ("--retry-preset", "on-premises", "--retry-on", "A;B:2")
    task = run_cli("submit", "f.cleanup", "--held", *rule, "--on-failure", 'f.cleanup={"fails":1}')
    assert task["retry"]["preset"] == "on-premises"
    assert (task["retry"]["max"], task["retry"]["on"]) == (9, ["A", "B:2"])
    assert task["on_failure"] == {"handler": "f.cleanup", "args": {"fails": 1}}
    client.cancel(task["id"])
    client.operations.reset_breaker("handler", "f.breaks")
    for _ in range(2):
        run_to_end(client, failing_handlers.breaks)
    listed = run_cli("breaker", "list")
    assert ("f.breaks", "open") in [(item["name"], item["state"]) for item in listed]
    assert run_cli("breaker", "reset", "handler", "f.breaks")["state"] == "closed"
    assert main(["--endpoints", client.endpoints[0], "breaker", "reset", "handler", "f.raises"]) == 3
