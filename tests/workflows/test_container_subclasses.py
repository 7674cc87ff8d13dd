"""Subclasses of the built-in containers in steps, calls, signals and the results that tasks pass to each other."""

from collections import Counter, OrderedDict, defaultdict
from typing import Annotated, Any, NamedTuple

import pydantic
import pytest

import quorate
from quorate.testing import Cluster


class Size(NamedTuple):
    width: int
    height: int


@quorate.task("t.describe")
def describe(value: Any) -> str:
    return repr(value)


@pytest.mark.parametrize("force_replays", [False, True], ids=["cached", "replayed"])
def test_workflow_sees_the_builtin_type_in_every_run(cluster: Cluster, force_replays: bool) -> None:
    seen = set()
    changes = quorate.Signal("changes", dict)

    @quorate.step
    def count(text: str) -> Any:
        return Counter(text)

    @quorate.workflow("t.report")
    def report(options: Any) -> Any:
        seen.add(repr([options, count("aab"), changes.get(), describe(defaultdict(list, a=[Size(1, 2)]))]))
        quorate.sleep(1)
        return OrderedDict(done=Counter("a"))

    cluster.force_replays = force_replays
    cluster.register(describe, report)
    handle = report.submit(OrderedDict(b=1))
    handle.signal(changes, {"nested": Counter("c")})
    assert repr(handle.result()) == "{'done': {'a': 1}}"
    assert seen == {repr([{"b": 1}, {"a": 2, "b": 1}, {"nested": {"c": 1}}, "{'a': [(1, 2)]}"])}


def test_replay_sees_the_subclass_that_a_validator_has_created(cluster: Cluster) -> None:
    seen = []

    def tally(letters: Any) -> None:
        seen.append(type(letters))
        quorate.sleep(1)

    tally.__annotations__["letters"] = Annotated[Any, pydantic.AfterValidator(Counter)]
    workflow = quorate.workflow("t.tally")(tally)
    cluster.force_replays = True
    cluster.register(workflow)
    cluster.submit("t.tally", {"a": 1}).result()
    assert len(seen) > 1
    assert set(seen) == {Counter}


def test_annotated_result_keeps_its_subclass_in_a_parameter_without_an_annotation(cluster: Cluster) -> None:
    @quorate.task("t.measure")
    def measure() -> dict[str, Size]:
        return {"box": Size(1, 2)}

    cluster.register(describe, measure)
    assert describe.submit(measure.submit()).result() == "{'box': Size(width=1, height=2)}"


def test_key_value_store_accepts_a_counter(cluster: Cluster) -> None:
    cluster.kv.put("letters", Counter("aab"))
    assert cluster.kv.get("letters").value == {"a": 2, "b": 1}
