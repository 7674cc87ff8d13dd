"""The retries of requests and tools follow the answer of the server."""

from datetime import timedelta
from email.message import Message
from email.utils import format_datetime
from types import SimpleNamespace
from typing import Any
from urllib.error import HTTPError

import pytest
from pydantic_ai import FallbackExceptionGroup
from pydantic_ai.exceptions import ModelHTTPError
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import FunctionModel

import quorate
from quorate.contrib.pydantic_ai import QuorateDurability
from quorate.testing import Cluster
from tests.agents.scripts import create_agent, submit_run

pytestmark = pytest.mark.slow


class StatusError(Exception):
    """An error in the form of those of httpx and Requests."""

    def __init__(self, status: int, headers: dict[str, str]) -> None:
        self.response = SimpleNamespace(status_code=status, headers=headers)


def list_tries(cluster: Cluster, place: str, status: int, retry_after: Any = None, **policy: Any) -> list[float]:
    """Return the times of the tries of a step that always fails, and check the error that reaches the caller."""
    times: list[float] = []

    def fail(*_request: object) -> Any:
        now = quorate.current().now()
        times.append(now.timestamp())
        text = format_datetime(now + retry_after, usegmt=True) if isinstance(retry_after, timedelta) else retry_after
        headers = {} if text is None else {"retry-after": text}
        raise StatusError(status, headers) if place == "tool" else ModelHTTPError(status, "m", headers=headers)

    def fetch() -> None:
        fail()

    retry = quorate.Retry(max=1, **policy)
    options: dict[str, Any] = {"capabilities": [QuorateDurability(model_retry=retry, tool_retry=retry)]}
    if place != "tool":
        options["model"] = FallbackModel(FunctionModel(fail)) if place == "fallback" else FunctionModel(fail)
    with pytest.raises({"model": ModelHTTPError, "fallback": FallbackExceptionGroup, "tool": StatusError}[place]):
        submit_run(cluster, create_agent(cluster, [("fetch", {})], tools=[fetch], **options)).result()
    return times


@pytest.mark.parametrize("place", ["model", "fallback", "tool"])
@pytest.mark.parametrize(("status", "tries"), [(400, 1), (401, 1), (404, 1), (408, 2), (409, 2), (429, 2), (503, 2)])
def test_only_a_temporary_error_is_retried(cluster: Cluster, place: str, status: int, tries: int) -> None:
    assert len(list_tries(cluster, place, status)) == tries


@pytest.mark.parametrize(("status", "tries"), [(404, 2), (429, 1)])
def test_filter_of_the_policy_decides_if_there_is_one(cluster: Cluster, status: int, tries: int) -> None:
    assert len(list_tries(cluster, "model", status, "5", on="ModelHTTPError:404")) == tries


@pytest.mark.parametrize("place", ["model", "fallback", "tool"])
@pytest.mark.parametrize(
    ("retry_after", "delay_s"),
    [("900", 900), (timedelta(minutes=15), 900), ("1", 10), (timedelta(hours=-1), 10), ("soon", 10), ("-5", 10)],
)
def test_retry_waits_for_the_server_and_the_policy(
    cluster: Cluster, place: str, retry_after: Any, delay_s: int
) -> None:
    first, second = list_tries(cluster, place, 429, retry_after, schedule=[10])
    assert second - first == pytest.approx(delay_s, abs=1.5)


def test_permanent_error_of_urllib_is_not_retried(cluster: Cluster) -> None:
    def fetch() -> None:
        cluster.effect("fetch")
        raise HTTPError("https://example.com", 403, "Forbidden", Message(), None)

    capabilities = [QuorateDurability(tool_retry=quorate.Retry(max=1))]
    with pytest.raises(quorate.TaskFailedError):
        submit_run(cluster, create_agent(cluster, [("fetch", {})], tools=[fetch], capabilities=capabilities)).result()
    assert len(cluster.effects("fetch")) == 1
