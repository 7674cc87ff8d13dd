"""The pytest plugin, which provides the `cluster` fixture, the seed options and failure transcripts.

Invariants:
- Each seed is a separate test case, so a failing seed can be rerun by name.
- The cluster's guarantees are checked in the call phase, so a violation is a test failure and not a teardown error.
- With `crash_everywhere`, a test case has several runs, each with its own function-scoped fixtures. Only the last run
  is reported, which is the first one to fail if any does.
- The simulator is imported only when a test requests `cluster`, because every pytest run loads this plugin.
"""

import argparse
import random
import re
import warnings
from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Any

try:
    import pytest
    from _pytest.runner import runtestprotocol
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(
        "quorate.testing.plugin requires pytest; run `pip install pytest`, or use `with "
        "quorate.testing.Cluster(seed=1) as cluster:` instead of the fixture"
    ) from error

if TYPE_CHECKING:
    from quorate.testing.cluster import Cluster

SEEDS_MAX = 1_000_000
PEERS_MAX = 9

MARK = "quorate"
MARK_OPTIONS = {"peers", "seeds", "check", "start", "crash_everywhere"}
SEEDED_TEST_ID = re.compile(r"::(\w+)\[(?:.*-)?seed=(\d+)\]$")
"""Matches a test ID with a seed, so that an ID copied from a failure report selects that seed."""


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("quorate", "simulated clusters (the fixture `cluster`)")
    group.addoption(
        "--quorate-seeds",
        type=_parse_count,
        default=None,
        metavar="N",
        help="run each test that uses `cluster` with the seeds 0 to N-1 (default: the marker's value, or 1)",
    )
    group.addoption(
        "--quorate-seed", type=_parse_seed, default=None, metavar="SEED", help="run those tests with only this seed"
    )
    group.addoption(
        "--quorate-crash-point", type=_parse_seed, metavar="N", help="crash only at point N, or at none if N is 0"
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        (
            f"{MARK}(peers=3, seeds=1, check=True, start=None, crash_everywhere=False): configure the `cluster` "
            "fixture with the number of peers, the number of seeds, whether to check the cluster's guarantees after "
            "the test, the simulated start date, and whether to rerun the test with a crash at each crash point"
        ),
    )


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "quorate_seed" not in metafunc.fixturenames:
        return
    single_seed = metafunc.config.getoption("quorate_seed")
    if single_seed is not None:
        seeds = [single_seed]
    else:
        count = metafunc.config.getoption("quorate_seeds")
        options = _marker_options(metafunc.definition)
        default_seeds = range(count if count is not None else options.get("seeds", 1))
        seeds = sorted({*default_seeds, *_seeds_in_args(metafunc.config.args, metafunc.function.__name__)})
    metafunc.parametrize("quorate_seed", seeds, ids=[f"seed={seed}" for seed in seeds])


def _seeds_in_args(args: list[str], function: str) -> set[int]:
    found = (SEEDED_TEST_ID.search(arg) for arg in args)
    return {_parse_seed(match[2]) for match in found if match is not None and match[1] == function}


@pytest.fixture
def quorate_seed() -> int:
    """Return the seed of the current test case."""
    return 0  # overridden for each test by `pytest_generate_tests`


@pytest.fixture
def cluster(request: pytest.FixtureRequest, quorate_seed: int) -> "Iterator[Cluster]":
    """Provide a simulated cluster. It has three peers unless the test is marked `@pytest.mark.quorate(peers=N)`."""
    from quorate.testing.cluster import Cluster

    state = random.getstate()
    random.seed(quorate_seed)  # also make handlers that use the global generator deterministic
    try:
        options = _marker_options(request.node)
        simulated = Cluster(quorate_seed, peers=options.get("peers", 3), start=options.get("start"))
        simulated._crashes.target = request.node.stash.get(CRASH_POINT, 0)
        request.node.stash[CLUSTER] = simulated
        try:
            yield simulated.__enter__()
        finally:
            simulated.close()
    finally:
        random.setstate(state)


CLUSTER: "pytest.StashKey[Cluster]" = pytest.StashKey()
CRASH_POINT = pytest.StashKey[int]()
"""The number of the point at which the current run crashes, or 0."""
POINTS_PASSED = pytest.StashKey[int]()
"""The number of crash points in the current run, which is set if the run passes."""


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
    mark = item.get_closest_marker(MARK)
    if mark is None or not mark.kwargs.get("crash_everywhere"):
        return None
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    selected = item.config.getoption("quorate_crash_point")
    points, duration_s = [selected or 0], 0.0
    reports: list[pytest.TestReport] = []
    for point in points:
        item.stash[CRASH_POINT], item.stash[POINTS_PASSED] = point, -1
        item._report_sections.clear()
        # With the parent as the next item, pytest tears down only the function-scoped fixtures.
        reports = runtestprotocol(item, log=False, nextitem=item.parent)  # type: ignore[arg-type]
        duration_s += sum(report.duration for report in reports)
        if item.stash[POINTS_PASSED] < 0 or reports[-1].failed:
            break
        if point == 0 and selected is None:
            points += range(1, item.stash[POINTS_PASSED] + 1)
    reports[-2].duration = duration_s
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
    if _marker_options(pyfuncitem).get("check", True):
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
        error, crashes = call.excinfo.value, cluster._crashes
        if crashes.crash:
            error.add_note(f"Crash point {crashes.target}: {crashes.crash}.")
        if (waits := cluster._workflows.describe_waits()) not in str(error):
            error.add_note(waits.strip())
    report = yield
    if report.failed and call.when == "call" and cluster is not None:
        report.sections.append((f"simulated cluster, seed {cluster.seed}", _failure_report(item, cluster)))
    return report


def _failure_report(item: pytest.Item, cluster: "Cluster") -> str:
    unmet = "".join(f"\nThe effect {name!r} passed to cluster.when never occurred." for name in cluster.unmet_actions)
    point = f" --quorate-crash-point {cluster._crashes.target}" if cluster._crashes.target else ""
    return (
        f"{cluster.transcript()}\n{unmet}\nTimes are virtual seconds. The same seed reproduces this run "
        f"exactly (digest {cluster.digest}).\nTo reproduce:  pytest '{item.nodeid}' --quorate-seed "
        f"{cluster.seed}{point}"
    )


def _marker_options(node: Any) -> dict[str, Any]:
    """Return the options of the closest `quorate` marker, or raise `pytest.UsageError` if they are invalid."""
    mark = node.get_closest_marker(MARK)
    if mark is None:
        return {}
    if mark.args or not mark.kwargs.keys() <= MARK_OPTIONS:
        unknown = ", ".join([*map(repr, mark.args), *sorted(mark.kwargs.keys() - MARK_OPTIONS)])
        raise pytest.UsageError(
            f"{node.nodeid}: @pytest.mark.{MARK} takes {', '.join(sorted(MARK_OPTIONS))}; got {unknown}"
        )
    peers, seeds = mark.kwargs.get("peers", 3), mark.kwargs.get("seeds", 1)
    for name, value, maximum in (("peers", peers, PEERS_MAX), ("seeds", seeds, SEEDS_MAX)):
        if type(value) is not int or not 1 <= value <= maximum:
            raise pytest.UsageError(
                f"{node.nodeid}: {name} of @pytest.mark.{MARK} is {value!r}, expected 1 to {maximum}"
            )
    for name in ("check", "crash_everywhere"):
        if type(value := mark.kwargs.get(name, False)) is not bool:
            raise pytest.UsageError(
                f"{node.nodeid}: {name} of @pytest.mark.{MARK} is {value!r}, expected True or False"
            )
    return dict(mark.kwargs)


def _parse_count(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= SEEDS_MAX:
        raise argparse.ArgumentTypeError(f"got {text!r}, expected a number of seeds from 1 to {SEEDS_MAX:,}")
    return int(text)


def _parse_seed(text: str) -> int:
    if not text.isdecimal():
        raise argparse.ArgumentTypeError(f"got {text!r}, expected a non-negative integer")
    return int(text)
