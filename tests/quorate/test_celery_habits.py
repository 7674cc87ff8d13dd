"""The names that users of Celery reach for fail with an error that names their replacement."""

from typing import Any

import pytest

import quorate


@quorate.task("habits.add")
def add(first: int, second: int) -> int:
    return first + second


@pytest.mark.parametrize("task", [add, add.options(priority=1)], ids=["function", "options"])
@pytest.mark.parametrize(("method", "replacement"), [("delay", "submit"), ("apply_async", "options"), ("s", "request")])
def test_method_of_celery_names_its_replacement(task: Any, method: str, replacement: str) -> None:
    with pytest.raises(AttributeError, match=rf"instead of Celery's `{method}`, use `\.{replacement}\("):
        getattr(task, method)


def test_other_attribute_has_the_usual_error() -> None:
    with pytest.raises(AttributeError, match=r"object has no attribute 'missing'$"):
        add.missing  # type: ignore[attr-defined]  # noqa: B018


@pytest.mark.parametrize("configure", [quorate.task, quorate.workflow, add.options])
@pytest.mark.parametrize(
    ("option", "replacement"), [("bind", r"quorate\.current"), ("countdown", "delay="), ("max_retries", "Retry")]
)
def test_option_of_celery_names_its_replacement(configure: Any, option: str, replacement: str) -> None:
    with pytest.raises(TypeError, match=f"instead of Celery's `{option}`, use .*{replacement}"):
        configure(**{option: True})
