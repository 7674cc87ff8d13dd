"""Argument decoding, result encoding and error conversion for a single attempt."""

from typing import Any

import pytest

from quorate.consensus.protocol.config import LimitsConfig
from quorate.node.handlers.context import Context
from quorate.node.handlers.effects import StagingSettings
from quorate.node.handlers.registry import HandlerRegistry
from quorate.node.invocation import calls
from quorate.node.invocation.calls import invoke_handler
from quorate.scheduling.model.task import AttemptOutcome, Failed, Returned, Succeeded
from tests.node.workers import handlers
from tests.node.workers.harness import error_type, make_attempt, value_of

PARENT = "01J00000000000000000000009"


@pytest.fixture(scope="module")
def registry() -> HandlerRegistry:
    instance = HandlerRegistry()
    instance.load(handlers.__name__)
    return instance


def run(registry: HandlerRegistry, name: str, args: Any = None, **fields: Any) -> AttemptOutcome:
    attempt = make_attempt(name, args, **fields)
    handler = registry.get(name)
    assert handler is not None
    return invoke_handler(handler, Context(attempt, StagingSettings(LimitsConfig(result_bytes=256 * 1024))))


def test_json_object_becomes_kwargs_and_array_becomes_args(registry: HandlerRegistry) -> None:
    assert value_of(run(registry, "t.add", {"a": 2, "b": 3})) == 5
    assert value_of(run(registry, "t.add", {"a": 2})) == 3
    assert value_of(run(registry, "t.add", [2, 3])) == 5
    assert value_of(run(registry, "t.spread", [1, 2, 3])) == [1, 2, 3]


@pytest.mark.parametrize(
    ("args", "named"),
    [
        ({"b": 1}, "a"),
        ({"a": 1, "c": 2}, "c"),
        ([1, 2, 3], "too many"),
        ([], "a"),
    ],
)
def test_signature_mismatch_fails_attempt(registry: HandlerRegistry, args: Any, named: str) -> None:
    outcome = run(registry, "t.add", args)
    assert error_type(outcome) == "BadArguments"
    assert isinstance(outcome, Failed)
    assert "t.add(a: int, b: int = 1)" in outcome.error.message
    assert named in outcome.error.message


def test_arguments_that_refer_to_results_of_other_tasks_are_resolved(registry: HandlerRegistry) -> None:
    reference = {"$result": PARENT, "path": "items.1"}
    outcome = run(registry, "t.show", {"value": [reference]}, results={PARENT: {"items": [7, 8]}})
    assert value_of(outcome) == [8]


def test_unresolvable_result_reference_fails_attempt(registry: HandlerRegistry) -> None:
    absent = run(registry, "t.show", {"value": {"$result": PARENT}})
    no_path = run(registry, "t.show", {"value": {"$result": PARENT, "path": "x"}}, results={PARENT: {}})
    assert error_type(absent) == error_type(no_path) == "MissingResult"
    assert isinstance(absent, Failed)
    assert PARENT in absent.error.message


def test_exception_becomes_task_error_with_user_traceback(
    registry: HandlerRegistry,
) -> None:
    outcome = run(registry, "t.raise")
    assert isinstance(outcome, Failed)
    error = outcome.error
    assert (error.type, error.message, error.code) == ("GatewayDown", "the gateway is down", "E42")
    assert "handlers.py" in error.traceback
    assert calls.__file__ not in error.traceback


def test_system_exit_fails_attempt(registry: HandlerRegistry) -> None:
    assert error_type(run(registry, "t.exit")) == "SystemExit"


def test_error_message_is_truncated_and_valid_utf8(registry: HandlerRegistry, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("CRITICAL", "quorate.worker")  # pytest-xdist cannot transfer a log that contains surrogates.
    outcome = run(registry, "t.surrogate")
    assert isinstance(outcome, Failed)
    text = outcome.error.message + outcome.error.traceback
    assert text.encode("utf-8")
    assert len(outcome.error.message) < 20_000


def test_oversized_or_unserializable_result_fails_attempt(registry: HandlerRegistry) -> None:
    assert error_type(run(registry, "t.large", {"size": 256 * 1024})) == "ResultTooLarge"
    assert isinstance(run(registry, "t.large", {"size": 256 * 1024 - 2}), Succeeded)
    assert error_type(run(registry, "t.object")) == "ResultNotSerializable"


def test_async_handler_has_context(registry: HandlerRegistry) -> None:
    attempt = make_attempt("t.async_facts")
    task, fence, _ = value_of(run(registry, "t.async_facts"))
    assert (task, fence) == (attempt.task, attempt.fence)


def test_tasks_submitted_by_handler_appear_in_attempt_outcome_and_have_deterministic_ids(
    registry: HandlerRegistry,
) -> None:
    outcome = run(registry, "t.stage", {"many": 3})
    assert isinstance(outcome, Succeeded)
    assert [task.id for task in outcome.staged] == value_of(outcome)
    assert len({task.id for task in outcome.staged}) == 3
    again = run(registry, "t.stage", {"many": 3})
    assert again.staged == outcome.staged if isinstance(again, Succeeded) else False


def test_exception_after_cancellation_is_not_a_failure(registry: HandlerRegistry) -> None:
    attempt = make_attempt("t.wait")
    context = Context(attempt, StagingSettings())
    context.cancelled.set("cancelled")
    handler = registry.get("t.wait")
    assert handler is not None
    assert invoke_handler(handler, context) == Returned("cancelled")
