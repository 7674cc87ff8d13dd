"""Tests for the `@quorate.task` decorator."""

import runpy
import socket
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.conversion.requests import normalize_request
from quorate.scheduling.model.handler import BadArguments
from quorate.scheduling.model.task import Retry
from quorate.tasks import task


@task("orders.charge", retry=Retry(max=5, on=("GatewayDown",)), timeout=30, queue="money", priority=7)
def charge(order: str, cents: int = 1) -> dict[str, Any]:
    """Charges an order."""
    return {"order": order, "cents": cents}


@task("orders.sum")
def total(*cents: int) -> int:
    return sum(cents)


@task("orders.log")
async def write(**fields: str) -> int:
    return len(fields)


@task("orders.move")
def move(source: str, /, target: str, *, fast: bool = False) -> None: ...


def test_decorated_function_keeps_behavior_and_metadata() -> None:
    assert charge("o-1", cents=5) == {"order": "o-1", "cents": 5}
    assert charge.__doc__ == "Charges an order."
    assert charge.__name__ == "charge"
    assert charge.name == "orders.charge"


async def test_a_decorated_coroutine_function_can_still_be_awaited() -> None:
    assert await write(a="b") == 1


def test_submit_request_includes_options_set_in_task_decorator() -> None:
    assert charge.request("o-1", cents=5) == {
        "handler": "orders.charge",
        "args": {"order": "o-1", "cents": 5},
        "queue": "money",
        "priority": 7,
        "timeout": 30,
        "retry": {"max": 5, "on": ["GatewayDown"]},
    }


def test_submit_request_omits_options_not_set_in_task_decorator() -> None:
    assert total.request(1, 2) == {"handler": "orders.sum", "args": [1, 2]}
    assert write.request(a="b") == {"handler": "orders.log", "args": {"a": "b"}}


def test_per_call_options_override_task_decorator_options() -> None:
    request = charge.options(priority=50, key="o-1/charge", after=["x"]).request("o-1")
    assert request["priority"] == 50
    assert (request["key"], request["after"], request["queue"]) == ("o-1/charge", ["x"], "money")


def test_request_rejects_mismatched_arguments() -> None:
    with pytest.raises(BadArguments, match=r"orders\.charge\(order: str.*missing a required argument: 'order'"):
        charge.request()  # type: ignore[call-arg]  # deliberately invalid
    assert move.request("a", "b", fast=True)["args"] == {"$args": ["a", "b"], "fast": True}
    assert move.request("a", "b")["args"] == ["a", "b"]


def test_options_can_be_chained() -> None:
    first = charge.options(priority=1, queue="a")
    assert first.options(priority=2).request("o-1").items() >= {"priority": 2, "queue": "a"}.items()
    assert first.request("o-1")["priority"] == 1


def test_retry_policy_keeps_its_own_copy_of_a_list_argument() -> None:
    names = ["A"]

    @task("x.y", retry=Retry(max=1, on=names))
    def work() -> None: ...

    names.append("B")
    assert work.handler.retry == Retry(max=1, on=("A",))


@pytest.mark.parametrize(
    ("name", "options", "message"),
    [
        ("", {}, "handler name ''"),
        ("a b", {}, "handler name 'a b'"),
        ("x" * 129, {}, "1 to 128"),
        ("builtin.mine", {}, "is reserved"),
        ("a", {"timeout": -1}, "timeout"),
        ("a", {"timeout": float("nan")}, "timeout"),
        ("a", {"priority": 101}, "priority"),
        ("a", {"isolation": "fork"}, "isolation"),
    ],
)
def test_invalid_declaration_is_rejected(name: str, options: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        task(name, **options)(lambda: None)


def test_generator_function_is_rejected() -> None:
    def lazy() -> Any:
        yield 1

    with pytest.raises(ValueError, match="generator"):
        task("a")(lazy)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"name": 3}, "handler name: got 3, expected a string"),
        ({"retry": 3}, "retry: got 3, expected a policy"),
        ({"retry": Retry(max=-1)}, r"retry\.max"),
        ({"retry": Retry(max="3")}, r"retry\.max"),  # type: ignore[arg-type]
        ({"retry": Retry(schedule=[-1])}, r"retry\.schedule"),
        ({"retry": Retry(schedule=["1"])}, r"retry\.schedule"),  # type: ignore[list-item]
        ({"timeout": "30"}, "timeout: got '30', expected seconds or a timedelta"),
        ({"timeout": True}, "timeout: got True"),
        ({"priority": 1.5}, "priority: got 1.5"),
        ({"queue": "a b"}, "queue of handler 'a' is 'a b'"),
        ({"version": 2}, "version: got 2"),
        ({"idempotent": "no"}, "idempotent: got 'no'"),
        ({"breaker": 5}, "breaker: got 5"),
        ({"breaker": quorate.Breaker(failures=0)}, r"breaker\.failures"),
        ({"partition": {"on_partition": "wait"}}, r"partition\.on_partition of handler 'a'"),
        ({"partition": quorate.Partition(island="run")}, r"partition\.island of handler 'a'"),
        ({"partition": quorate.Partition(compensate={"handler": "b"})}, r"partition\.compensate of handler 'a'"),
        ({"retry": {"maximum": 3}}, r"retry\.maximum"),
        ({"throttle": {}}, "throttle of handler 'a'.*no limit"),
        ({"throttle": {"starts": 5}}, r"throttle\.per of handler"),
        ({"throttle": {"running": 0}}, r"throttle\.running of handler"),
        ({"throttle": 5}, "throttle of handler"),
        ({"where": {"zone": "c"}}, r"where\.zone of handler"),
        ({"prefer": {"region": 3}}, r"prefer\.region of handler"),
        ({"requires": {"memory": "much"}}, r"requires\.memory of handler"),
        ({"labels": {"team": 3}}, "labels.* of handler"),
        ({"labels": {"team": object()}}, "labels of handler"),
        ({"strategy": "No Such"}, "strategy of handler"),
        ({"total_timeout": -1}, "total_timeout of handler"),
        ({"expires": 0}, "expires of handler"),
        ({"expires": datetime.now(UTC)}, "expires: got datetime"),
        ({"on_failure": "cleanup"}, "on_failure: got 'cleanup'"),
        ({"on_failure": {"handler": "b", "args": ["x" * 3_000]}}, r"on_failure\.args of handler"),
        ({"delay": 3}, r"no option 'delay'.*\.options"),
        ({"rate_limit": "1/s"}, "no option 'rate_limit'$"),
    ],
)
def test_invalid_option_fails_at_the_decorator(options: dict[str, Any], message: str) -> None:
    options = {"name": "a", **options}
    with pytest.raises((TypeError, ValueError), match=message):
        task(**options)(lambda: None)


def test_name_defaults_to_module_and_function() -> None:
    @task
    def bare() -> int:
        return 1

    @task(priority=1)
    def configured() -> None: ...

    assert (bare.name, configured.name, bare()) == (f"{__name__}.bare", f"{__name__}.configured", 1)
    with pytest.raises(ValueError, match="cannot derive a handler name"):
        task(lambda: None)


def test_handler_in_a_script_is_named_after_the_file(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text("import quorate\n@quorate.task\ndef charge(): ...\n")
    assert runpy.run_path(str(tmp_path / "shop.py"), run_name="__main__")["charge"].name == "shop.charge"


def test_retry_accepts_exception_classes() -> None:
    assert Retry(on=[ConnectionError, "HTTPError:503"]).on == ("ConnectionError", "HTTPError:503")
    assert Retry(on=OSError).on == Retry(on="OSError").on == ("OSError",)
    with pytest.raises(TypeError, match=r"retry\.on: got <class 'int'>"):
        Retry(on=[int])  # type: ignore[list-item]


def test_relative_start_time_is_rejected_with_advice() -> None:
    with pytest.raises(TypeError, match=r"not_before: got a timedelta.*use `delay`"):
        normalize_request({**charge.request("o-1"), "not_before": timedelta(seconds=3)})


def test_durations_accept_timedelta() -> None:
    minute = timedelta(minutes=1)

    @task(
        timeout=minute,
        checkpoint_interval=minute,
        retry=Retry(schedule=[1, minute]),
        breaker=quorate.Breaker(open_ms=minute),
    )
    def work() -> None: ...

    assert (work.handler.timeout_s, work.handler.checkpoint_interval_s) == (60, 60)
    assert work.handler.retry == Retry(max=2, schedule=(1, 60))
    assert work.handler.breaker == quorate.Breaker(open_ms=60_000)
    assert quorate.Snooze(minute).seconds == quorate.RetryAfter(minute).seconds == 60
    options = work.options(timeout=minute, total_timeout=minute, throttle={"per": minute}, retry={"schedule": [minute]})
    request = normalize_request(options.request())
    assert request["timeout"] == request["total_timeout"] == request["throttle"]["per"] == 60
    assert request["retry"] == {"schedule": [60]}


def test_method_or_class_fails_at_the_decorator() -> None:
    with pytest.raises(TypeError, match=r"cannot decorate the method .*Shop\.charge"):

        class Shop:
            @task
            def charge(self) -> None: ...

    with pytest.raises(TypeError, match="cannot decorate the class Path"):
        task(Path)


def test_unsupported_annotation_fails_at_the_decorator() -> None:
    def send(to: list[socket.socket]) -> None: ...

    def connect() -> socket.socket | None: ...

    with pytest.raises(TypeError, match=r"parameter 'to' of handler 'a': the type socket .*register_type"):
        task("a")(send)
    with pytest.raises(TypeError, match="the result of handler 'a': the type socket"):
        task("a")(connect)
