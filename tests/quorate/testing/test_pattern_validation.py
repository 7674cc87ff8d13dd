"""An invalid call of a ready-made workflow is rejected when it is submitted, however it is submitted."""

import inspect
import re
from typing import Any

import pytest

import quorate
from quorate.conversion.schema import Budget
from quorate.node.admission import ready_made
from quorate.node.admission.errors import ProblemError
from quorate.node.handlers.builtin_workflows import ready_made_workflows
from quorate.testing import Cluster

ECHO = "builtin.echo"
POOL = {"items": [1], "worker": ECHO}
MAP_REDUCE = {"items": [1], "map": ECHO, "reduce": ECHO}
NESTED = {"tasks": [ECHO], "max_parallel": 0}
MANY_TASKS = [{"handler": ECHO, "args": ["x" * 100]}] * 1_000
INVALID_CALLS: list[tuple[str, dict[str, Any], str]] = [
    ("worker_pool", POOL | {"max_parallel": 0}, "max_parallel"),
    ("worker_pool", POOL | {"max_parallel": 101}, "max_parallel"),
    ("worker_pool", POOL | {"failure_tolerance": 100.5}, "failure_tolerance"),
    ("worker_pool", POOL | {"failure_tolerance": -1}, "failure_tolerance"),
    ("worker_pool", POOL | {"fail_fast": "yes"}, "fail_fast"),
    ("worker_pool", POOL | {"max_paralel": 2}, "max_paralel"),
    ("worker_pool", POOL | {"config": {"max_parallel": -1}}, "config.max_parallel"),
    ("worker_pool", POOL | {"config": {"tolerance": 5}}, "config.tolerance"),
    ("worker_pool", POOL | {"config": {"defaults": {"timeout": -1}}}, "config.defaults.timeout"),
    ("worker_pool", POOL | {"worker": {"args": []}}, "worker.handler"),
    ("worker_pool", POOL | {"items": 3}, "items"),
    ("worker_pool", {"items": [1]}, "worker"),
    ("worker_pool", POOL | {"items": list(range(30_000)), "max_parallel": 0}, "max_parallel"),
    ("map_reduce", MAP_REDUCE | {"combine": ECHO, "chunk": 1}, "chunk"),
    ("map_reduce", MAP_REDUCE | {"combine": {"handler": ECHO, "key": "k"}}, "combine.key"),
    ("map_reduce", MAP_REDUCE | {"reduce": 7}, "reduce"),
    ("pipelined", {"items": [1], "stages": []}, "stages"),
    ("pipelined", {"items": [1], "stages": [ECHO] * 101}, "stages"),
    ("parallel", {"tasks": [*MANY_TASKS, {"handler": ECHO, "priorty": 1}]}, "tasks[1000].priorty"),
    ("sequential", {"steps": [{"handler": "builtin.parallel", "args": NESTED}]}, "steps[0].args.max_parallel"),
]


@quorate.task("validation.stage")
def stage(position: int) -> str:
    mode, args, _ = INVALID_CALLS[position]
    try:
        quorate.current().submit(f"builtin.{mode}", **args)
    except ValueError as error:
        return str(error)
    return "accepted"


@pytest.mark.exhaustive(fast=2)
@pytest.mark.parametrize("position", range(len(INVALID_CALLS)))
def test_invalid_call_is_rejected_with_its_field(cluster: Cluster, position: int) -> None:
    mode, args, field = INVALID_CALLS[position]
    request, problem = {"handler": f"builtin.{mode}", "args": args}, re.escape(f"args.{field}: ")
    cluster.register(stage)
    with pytest.raises(quorate.RequestRejectedError, match=f"^{problem}"):
        cluster.submit(request)
    with pytest.raises(quorate.RequestRejectedError, match=rf"^tasks\[1\]\.{problem}"):
        cluster.submit_many([{"handler": ECHO}, request])
    with pytest.raises(quorate.RequestRejectedError, match=rf"^task\.{problem}"):
        cluster.schedules.set("nightly", "0 3 * * *", request)
    assert re.match(problem, stage.submit(position).result())


def test_tuples_and_results_of_other_tasks_are_accepted(cluster: Cluster) -> None:
    tasks = cluster.submit(ECHO, ECHO, ECHO)
    assert len(cluster.run("builtin.parallel", tasks=tasks)) == 2
    assert cluster.run("builtin.pipelined", items=(1,), stages=(ECHO,), failure_tolerance=0.1) == [[1]]


def test_check_stops_when_its_budget_is_used_up_but_covers_the_settings() -> None:
    tasks = [ECHO] * 10 + [7]
    assert (
        len(ready_made.check_ready_made("builtin.parallel", {"tasks": tasks}, Budget(3 * ready_made.TASK_STEPS))) == 3
    )
    with pytest.raises(ProblemError, match="101"):
        ready_made.check_ready_made("builtin.parallel", {"tasks": tasks, "max_parallel": 101}, Budget(0))


def test_checked_arguments_are_the_parameters_of_the_workflows() -> None:
    signatures = {handler.name: inspect.signature(handler.function) for handler in ready_made_workflows()}
    assert signatures.keys() - {"builtin.batch"} == ready_made.REQUIRED_ARGUMENTS.keys()
    for name, required in ready_made.REQUIRED_ARGUMENTS.items():
        parameters = signatures[name].parameters.values()
        optional = {*ready_made.OPTIONAL_ARGUMENTS.get(name, ()), *ready_made.SETTINGS, "config"}
        assert {each.name for each in parameters if each.default is each.empty} == set(required)
        assert {each.name for each in parameters if each.default is not each.empty} == optional
