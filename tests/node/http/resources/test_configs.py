"""HTTP endpoints for task configs, which are named sets of default task options."""

from typing import Any

import pytest

from quorate.scheduling.model.task import Retry
from tests.node.http.conftest import Site

NIGHTLY = {
    "strategy": "load",
    "max_parallel": 4,
    "timeout": 90,
    "retries": 3,
    "failure_tolerance": 20,
    "checkpoint_interval": 30,
}


async def put(site: Site, name: str, body: dict[str, Any], **headers: str) -> tuple[int, Any]:
    return await site.put(f"/v1/configs/{name}", body, **headers)


async def test_task_config_can_be_created_read_listed_and_deleted(site: Site) -> None:
    status, data = await put(site, "nightly", NIGHTLY)
    assert status == 200
    assert {name: data[name] for name in NIGHTLY} == NIGHTLY
    assert await site.get("/v1/configs/nightly") == (200, data)
    assert (await site.get("/v1/configs"))[1] == {"configs": [data]}
    async with site.http.delete("/v1/configs/nightly") as response:
        assert response.status == 204
    assert (await site.get("/v1/configs/nightly"))[0] == 404


async def test_config_supplies_defaults_for_unset_task_options(site: Site) -> None:
    _, config = await put(site, "nightly", NIGHTLY)
    status, data = await site.post("/v1/tasks", {"handler": "builtin.noop", "config": "nightly", "timeout": 5})
    assert status == 201, data
    task = site.peer.machine.tasks[data["id"]]
    assert (task.timeout_ms, task.retry and task.retry.max) == (5_000, 3)
    assert data["config"] == f"nightly@{config['version']}"
    assert task.options is not None
    assert (task.options.strategy, task.options.config) == ("load", f"nightly@{config['version']}")
    assert task.options.throttle is not None
    assert (task.options.throttle.running, task.options.checkpoint_interval_ms) == (4, 30_000)


async def test_config_change_affects_only_later_submissions(site: Site) -> None:
    await put(site, "c", {"retries": 1})
    before = (await site.post("/v1/tasks", {"handler": "builtin.noop", "config": "c"}))[1]["id"]
    await put(site, "c", {"retries": 2})
    after = (await site.post("/v1/tasks", {"handler": "builtin.noop", "config": "c"}))[1]["id"]
    tasks = site.peer.machine.tasks
    assert [tasks[before].retry, tasks[after].retry] == [Retry(max=1), Retry(max=2)]


async def test_resubmission_with_same_idempotency_key_is_deduplicated_after_task_config_changes(site: Site) -> None:
    await put(site, "c", {"retries": 1})
    body = {"handler": "builtin.noop", "config": "c", "key": "k"}
    first = (await site.post("/v1/tasks", body))[1]["id"]
    await put(site, "c", {"retries": 2})
    status, data = await site.post("/v1/tasks", body)
    assert (status, data["id"]) == (201, first)
    assert (await site.post("/v1/tasks", {**body, "config": None}))[0] == 422


async def test_ready_made_workflow_must_have_the_mode_of_its_config_and_is_not_throttled(site: Site) -> None:
    await put(site, "nightly", {"mode": "parallel", "max_parallel": 2})
    body = {"config": "nightly", "allow_unknown_handler": True}
    status, data = await site.post("/v1/tasks", {**body, "handler": "builtin.sequential"})
    assert (status, data["field"]) == (400, "config")
    for handler, is_throttled in (("builtin.parallel", False), ("builtin.noop", True)):
        status, data = await site.post("/v1/tasks", {**body, "handler": handler})
        assert (status, "throttle" in data) == (201, is_throttled)


async def test_inactive_or_unknown_config_is_rejected(site: Site) -> None:
    await put(site, "off", {"active": False})
    for name in ("off", "missing"):
        status, data = await site.post("/v1/tasks", {"handler": "builtin.noop", "config": name})
        assert (status, data["field"]) == (400, "config")
        assert name in data["detail"]
    assert not site.peer.submitted


async def test_config_put_supports_version_preconditions(site: Site) -> None:
    _, data = await put(site, "c", {"retries": 1}, If_None_Match="*")
    assert (await put(site, "c", {"retries": 2}, If_None_Match="*"))[0] == 412
    assert (await put(site, "c", {"retries": 2}, If_Match=f'"{data["version"]}"'))[0] == 200
    assert (await put(site, "c", {"retries": 3}, If_Match=f'"{data["version"]}"'))[0] == 412


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("field", "value", "message"),
    [
        ("max_parallel", 0, "1 to 100"),
        ("max_parallel", 101, "1 to 100"),
        ("timeout", 59, "60 to"),
        ("retries", -1, "0 to 10"),
        ("retries", 11, "0 to 10"),
        ("failure_tolerance", 101, "0 to 100"),
        ("failure_tolerance", -1, "0 to 100"),
        ("checkpoint_interval", 0, "1 to"),
        ("mode", "zigzag", "expected one of map_reduce, parallel, pipelined, sequential"),
        ("strategy", "zigzag", "available strategies: capability, cost"),
        ("active", "yes", "bool"),
        ("colour", 1, "unknown field"),
    ],
)
async def test_invalid_config_value_error_names_field_and_range(
    site: Site, field: str, value: object, message: str
) -> None:
    status, data = await put(site, "c", {field: value})
    assert (status, data["field"]) == (400, field)
    assert message in data["detail"]
    assert not site.peer.called
