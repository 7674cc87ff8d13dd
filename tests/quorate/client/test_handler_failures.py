"""Attempts that fail, with real handlers on a real peer, asked over HTTP."""

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

import quorate
from quorate.cli.app import main
from tests.live.processes import LiveCluster
from tests.quorate.client import failing_handlers


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    cluster = LiveCluster(tmp_path_factory.mktemp("failing"), "a")
    with quorate.Peer(cluster.file, "a", failing_handlers.HANDLERS) as peer, quorate.Client([peer.url]) as client:
        yield client


def run_to_end(client: quorate.Client, handler: Any, /, *args: Any, **options: Any) -> quorate.TaskInfo:
    handle = client.options(**options).submit(handler, *args)
    handle.exception(timeout=30)
    return handle.info()


def timeline_kinds(client: quorate.Client, task: str) -> list[str]:
    return [moment["kind"] for moment in client.timeline(task)]


def test_an_error_is_retried_if_the_rule_names_its_class_or_one_it_derives_from(client: quorate.Client) -> None:
    derived = run_to_end(client, failing_handlers.raises, "derived")
    assert (derived.attempt, derived.error and derived.error["type"]) == (3, "Refused")
    assert run_to_end(client, failing_handlers.raises, "other").attempt == 1


def test_an_error_of_the_operating_system_is_told_by_the_name_of_its_number(client: quorate.Client) -> None:
    info = run_to_end(
        client, failing_handlers.raises, "errno", retry=quorate.Retry(max=1, schedule=(0.01,), on=("OSError:ENOENT",))
    )
    assert (info.attempt, info.error and info.error["code"]) == (2, "ENOENT")


@pytest.mark.parametrize("handler", [failing_handlers.in_thread, failing_handlers.in_loop, failing_handlers.in_process])
def test_a_handler_may_say_itself_how_its_attempt_ends(client: quorate.Client, handler: Any) -> None:
    """In a thread, on a loop and in a child process alike, and whatever the retry rule says."""
    failed = run_to_end(client, handler, "fail")
    assert (failed.state, failed.attempt, failed.error and failed.error["code"]) == ("failed", 1, "42")
    snoozed = run_to_end(client, handler, "snooze", retry={"max": 0})
    assert (snoozed.state, snoozed.attempt, snoozed.recovery) == ("succeeded", 2, ())
    assert timeline_kinds(client, snoozed.id)[1:3] == ["running", "snoozed"]
    asked_back = run_to_end(client, handler, "retry")
    assert (asked_back.state, asked_back.attempt) == ("succeeded", 2)
    assert asked_back.recovery[0]["delay"] == 0.01
    without_retries = run_to_end(client, handler, "retry", retry={"max": 0})
    assert (without_retries.state, without_retries.attempt) == ("failed", 1)


def test_the_failure_handler_is_a_further_attempt_and_both_outcomes_are_told(client: quorate.Client) -> None:
    info = run_to_end(
        client, failing_handlers.in_thread, "fail", on_failure={"handler": "f.cleanup", "args": {"fails": 2}}
    )
    assert (info.state, info.phase, info.error and info.error["type"]) == ("failed", "failure", "Fail")
    assert info.failure_result == {"phase": "failure", "of": "Fail", "fence": info.fence}
    assert (info.attempt, info.failure_error) == (4, None)
    assert timeline_kinds(client, info.id)[1:4] == ["running", "failing", "running"]
    assert [plan["action"] for plan in info.recovery] == ["failure_handler", "retry", "retry"]
    assert info.recovery[-1]["outcome"] == "succeeded"


def test_a_failure_handler_that_fails_leaves_the_task_failed_with_its_own_error(client: quorate.Client) -> None:
    info = run_to_end(client, failing_handlers.in_thread, "fail", on_failure=failing_handlers.stubborn.request())
    assert (info.state, info.attempt) == ("failed", 2)
    assert info.error is not None
    assert info.error["message"] == "no use"
    assert info.failure_error is not None
    assert info.failure_error["message"] == "cannot be handled either"


def test_a_bare_name_brings_what_its_handler_declares_and_the_tasks_own_word_counts_first(
    client: quorate.Client,
) -> None:
    filled = client.task(client.submit("f.declares", a=1).id)
    assert (filled.queue, filled.priority, filled.timeout) == ("own", 3, 7)
    assert filled.retry is not None
    assert (filled.retry["max"], filled.retry["preset"]) == (99, "online")
    own = client.task(client.options(queue="q", priority=0, timeout=1, retry={}).submit("f.declares", a=1).id)
    assert (own.queue, own.priority, own.timeout, own.retry and own.retry["max"]) == ("q", 0, 1, 0)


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
def test_arguments_that_cannot_fit_are_refused_with_the_parameter_named(
    client: quorate.Client, args: dict[str, Any], field: str
) -> None:
    with pytest.raises(quorate.RequestRejectedError) as refused:
        client.submit_task(args)
    assert refused.value.problem["field"] == field


def test_a_breaker_opens_holds_the_tasks_back_says_so_and_is_closed_by_a_person(client: quorate.Client) -> None:
    events = client.events(after="0.0")
    for _ in range(2):
        assert run_to_end(client, failing_handlers.breaks).state == "failed"
    (breaker,) = [one for one in client.breakers() if one.name == "f.breaks"]
    assert (breaker.kind, breaker.name, breaker.state, breaker.opened) == ("handler", "f.breaks", "open", 1)
    assert breaker.half_open_in is not None
    assert 0 < breaker.half_open_in <= 60
    waiting = client.submit(failing_handlers.breaks)
    assert (waiting.info().state, waiting.info().reason) == ("ready", "circuit_open")
    assert "failed so often" in client.why(waiting.id)["why"]
    client.reset_breaker("handler", "f.breaks")
    waiting.exception(timeout=30)
    assert [one.state for one in client.breakers() if one.name == "f.breaks"] == ["closed"]
    told = (event.data for event in events if event.kind == "breaker")
    assert [next(told)["kind"], next(told)["kind"]] == ["opened", "reset"]
    events.close()  # type: ignore[attr-defined]  # it is a generator
    with pytest.raises(quorate.NotFoundError):
        client.reset_breaker("handler", "f.raises")


def test_the_command_line_asks_for_all_of_it_and_closes_breakers(
    client: quorate.Client, capsys: pytest.CaptureFixture[str]
) -> None:
    def said(*words: str) -> Any:
        assert main(["--endpoints", client.endpoints[0], "-o", "json", *words]) == 0
        return msgspec.json.decode(capsys.readouterr().out)

    rule = ("--retry-preset", "on-premises", "--retry-on", "A;B:2")
    task = said("submit", "f.cleanup", "--held", *rule, "--on-failure", 'f.cleanup={"fails":1}')
    assert task["retry"]["preset"] == "on-premises"
    assert (task["retry"]["max"], task["retry"]["on"]) == (9, ["A", "B:2"])
    assert task["on_failure"] == {"handler": "f.cleanup", "args": {"fails": 1}}
    client.cancel(task["id"])
    client.reset_breaker("handler", "f.breaks")
    for _ in range(2):
        run_to_end(client, failing_handlers.breaks)
    listed = said("breakers", "list")
    assert ("f.breaks", "open") in [(one["name"], one["state"]) for one in listed]
    assert said("breakers", "reset", "handler", "f.breaks")["state"] == "closed"
    assert main(["--endpoints", client.endpoints[0], "breakers", "reset", "handler", "f.raises"]) == 3
