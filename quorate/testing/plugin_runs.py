"""The pytest hooks that run, check and report a test with a simulated cluster. The plugin registers them on demand.

Invariants:
- The cluster's guarantees are checked in the call phase, so a violation is a test failure and not a teardown error.
- With `crash_everywhere`, a test case has several runs, each with its own function-scoped fixtures. Only the last run
  is reported, which is the first one to fail if any does.
"""

import random
import warnings
from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Any

import pytest
from _pytest.runner import runtestprotocol

from quorate.testing.plugin_marker import MARK, UNINTERRUPTED, marker_options

if TYPE_CHECKING:
    from quorate.testing.cluster import Cluster

FULL_VERBOSITY = 2
"""With `-vv`, a transcript is not shortened, like pytest's own explanation of an assertion."""

CLUSTER: "pytest.StashKey[Cluster]" = pytest.StashKey()
CRASH_POINT = pytest.StashKey[int]()
"""The number of the point at which the current run crashes, or 0."""
POINTS_PASSED = pytest.StashKey[int]()
"""The number of crash points in the current run, which is set if the run passes."""


def provide_cluster(item: pytest.Item, seed: int) -> "Iterator[Cluster]":
    """Yield the cluster of one run of a test, and close it afterwards."""
    from quorate.testing.cluster import Cluster

    state = random.getstate()
    random.seed(seed)  # also make handlers that use the global generator deterministic
    try:
        options = marker_options(item)
        simulated = Cluster(seed, peers=options.get("peers", 3), start=options.get("start"))
        simulated._crashes.target = item.stash.get(CRASH_POINT, 0)
        item.stash[CLUSTER] = simulated
        try:
            yield simulated.__enter__()
        finally:
            simulated.close()
    finally:
        random.setstate(state)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
    mark = item.get_closest_marker(MARK)
    if mark is None or not mark.kwargs.get("crash_everywhere"):
        return None
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    selected = item.config.getoption("quorate_crash_point")
    points = [selected or 0]
    duration_s = 0.0
    reports: list[pytest.TestReport] = []
    uninterrupted: list[str] = []
    for point in points:
        item.stash[CRASH_POINT] = point
        item.stash[POINTS_PASSED] = -1
        item._report_sections.clear()
        # With the parent as the next item, pytest tears down only the function-scoped fixtures.
        reports = runtestprotocol(item, log=False, nextitem=item.parent)  # type: ignore[arg-type]
        duration_s += sum(report.duration for report in reports)
        if item.stash[POINTS_PASSED] < 0 or reports[-1].failed:
            break
        if point == 0 and selected is None:
            points += range(1, item.stash[POINTS_PASSED] + 1)
            uninterrupted = item.stash[CLUSTER]._activity.list_uninterrupted()
    reports[-2].duration = duration_s
    setattr(reports[-2], UNINTERRUPTED, uninterrupted)
    teardown = pytest.CallInfo.from_call(lambda: item.session._setupstate.teardown_exact(nextitem), "teardown")
    if teardown.excinfo is not None:
        reports[-1] = pytest.TestReport.from_item_and_call(item, teardown)
    for report in reports:
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, Any, Any]:
    result = yield
    cluster = pyfuncitem.stash.get(CLUSTER, None)
    if cluster is None:
        return result
    crashes = cluster._crashes
    points = crashes.count
    cluster.check_actions()
    if marker_options(pyfuncitem).get("check", True):
        cluster.check()
    if crashes.count < crashes.target:
        warnings.warn(
            f"crash point {crashes.target} was not reached, because the test does not repeat its first run; create "
            "its fakes and other state in the test or in function-scoped fixtures",
            stacklevel=1,
        )
    pyfuncitem.stash[POINTS_PASSED] = points
    return result


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    cluster = item.stash.get(CLUSTER, None)
    if call.excinfo is not None and cluster is not None:
        error = call.excinfo.value
        crashes = cluster._crashes
        if crashes.crash:
            error.add_note(f"Crash point {crashes.target}: {crashes.crash}.")
        if (waits := cluster._workflows.describe_waits()) not in str(error):
            error.add_note(waits.strip())
    report = yield
    if report.failed and cluster is not None:
        report.sections.append((f"simulated cluster, seed {cluster.seed}", _failure_report(item, cluster)))
    return report


def _failure_report(item: pytest.Item, cluster: "Cluster") -> str:
    from quorate.testing.transcript import format_excerpt

    if item.config.getoption("verbose") >= FULL_VERBOSITY:
        transcript = cluster.transcript()
    else:
        transcript = format_excerpt(cluster._world.trace.events, cluster._activity.list_repeated())
    unmet = "".join(f"\nThe effect {name!r} passed to cluster.when never occurred." for name in cluster.unmet_actions)
    point = f" --quorate-crash-point {cluster._crashes.target}" if cluster._crashes.target else ""
    return (
        f"{transcript}\n{unmet}\nTimes are virtual seconds. The same seed reproduces this run "
        f"exactly (digest {cluster.digest}).\nTo reproduce:  pytest '{item.nodeid}' --quorate-seed "
        f"{cluster.seed}{point}"
    )
