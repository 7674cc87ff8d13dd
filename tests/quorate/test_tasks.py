"""Tests for the `@quorate.task` decorator."""

from typing import Any

import pytest

from quorate.context import NoContextError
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
    with pytest.raises(BadArguments, match="fast"):
        move.request("a", "b", fast=True)
    assert move.request("a", "b")["args"] == ["a", "b"]


def test_calling_submit_on_task_function_outside_a_handler_raises() -> None:
    with pytest.raises(NoContextError):
        charge.submit("o-1")


def test_retry_policy_keeps_its_own_copy_of_a_list_argument() -> None:
    names = ["A"]

    @task("x.y", retry=Retry(max=1, on=names))  # type: ignore[arg-type]  # users often pass lists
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
    ("name", "retry", "message"),
    [
        (len, None, "handler name: .* expected a string"),  # `@task` without parentheses
        ("orders.count", 3, "retry: got 3, expected a policy"),
        ("orders.count", Retry(max=1, on=(OSError,)), "retry.on: .*OSError.* as a string"),  # type: ignore[arg-type]
    ],
)
def test_celery_style_declaration_is_rejected_with_advice(name: Any, retry: Any, message: str) -> None:
    with pytest.raises(TypeError, match=message):
        task(name, retry=retry)(lambda: None)
