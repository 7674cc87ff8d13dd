"""Tests that every duration in the public API accepts a `timedelta`."""

import inspect
import pkgutil
import re
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any, is_typeddict

import quorate
from quorate.guards import files
from quorate.testing import Cluster

REFERENCE = Path(__file__).parents[3] / "docs/reference/python.md"
SECOND = timedelta(seconds=1)
NOT_DURATIONS = {"requires", "percent", "done", "total", "failure_tolerance", "retry_after_s"}
"""The parameters that take a `float` for another purpose, or only from a response."""
BUILT_BY_QUORATE = {"AttemptLock", "Barrier", "Deadline", "Election", "Lock", "Membership", "Violation"}
"""The documented classes whose constructors are not public."""


def public_parameters(target: Any, name: str) -> Iterator[tuple[str, str, Any]]:
    """Yield the owner, name and annotation of each parameter or option of a documented object."""
    if inspect.ismodule(target):
        own = [key for key, value in vars(target).items() if getattr(value, "__module__", "") == target.__name__]
        for key in getattr(target, "__all__", own):
            if not key.startswith("_"):
                yield from public_parameters(getattr(target, key), key)
    elif is_typeddict(target):
        yield from ((name, key, kind) for key, kind in target.__annotations__.items())
    elif inspect.isclass(target):
        for key, member in inspect.getmembers_static(target):
            if not key.startswith("_") or (key == "__init__" and name not in BUILT_BY_QUORATE):
                function = member.fset if isinstance(member, property) else getattr(member, "__func__", member)
                if inspect.isfunction(function):
                    yield from public_parameters(function, f"{name}.{key}")
    elif inspect.isfunction(target):
        yield from ((name, key, kind) for key, kind in target.__annotations__.items() if key != "return")


def test_every_public_parameter_that_takes_seconds_takes_a_timedelta() -> None:
    names = [
        "quorate",
        *re.findall(r"^::: (?!quorate.(?:contrib|plugins))(\S+)", REFERENCE.read_text("utf-8"), re.MULTILINE),
    ]
    found = [item for name in names for item in public_parameters(pkgutil.resolve_name(name), name.split(".")[-1])]
    numbers = {(owner, key): str(kind) for owner, key, kind in found if "float" in str(kind)}
    assert {("Handle.result", "timeout"), ("TaskOptions", "deadline"), ("Cluster.kill", "for_s")} <= numbers.keys()
    omitted = [place for place, kind in numbers.items() if "timedelta" not in kind and place[1] not in NOT_DURATIONS]
    assert not omitted


def test_fixture_accepts_timedelta(cluster: Cluster) -> None:
    cluster.wait_limit, cluster.latency = 600 * SECOND, (SECOND / 100, SECOND / 10)
    assert (cluster.wait_limit, cluster.latency) == (600, (0.01, 0.1))
    cluster.kill("a", for_s=SECOND)
    cluster.fault("clock_jump", "b", amount=SECOND)
    cluster.chaos(SECOND)
    cluster.run(3)
    cluster.check(timeout=60 * SECOND)


def test_retry_policy_of_namespace_accepts_timedelta(cluster: Cluster) -> None:
    for retry in (quorate.Retry(schedule=[SECOND]), {"schedule": [SECOND]}):
        policy = cluster.namespaces.set("shop", retry=retry).retry
        assert policy is not None
        assert policy.schedule == (1,)


def test_file_guard_accepts_timedelta(tmp_path: Path) -> None:
    files.replace(tmp_path / "report", b"done", 1, wait=SECOND)
    assert (tmp_path / "report").read_bytes() == b"done"
