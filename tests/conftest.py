"""Shared pytest configuration.

Property tests use a fixed seed, except in `make soak`. Tests run in parallel, but those that start real peers run
in one series, or in two in the slow tier, so that few clusters compete for CPU.
"""

import gc
import importlib
import resource
import signal
import subprocess
import sys
import time
from collections.abc import Generator, Iterator
from importlib.util import find_spec
from pathlib import Path

import pytest
import structlog
from hypothesis import HealthCheck, settings

from tests.tiers import assign_tiers, order_samples_last

TESTS = Path(__file__).parent

if not (TESTS.parent / "quorate/node").exists():  # This is an unpacked source distribution.
    subprocess.run(["sh", TESTS.parent / ".ci/links"], check=True)
    importlib.invalidate_caches()

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # Shells ignore SIGINT in background jobs and their children, but some tests need to send it.
    signal.signal(signal.SIGINT, signal.default_int_handler)

# The connection flood tests need more than the 1,024 open files that most login sessions allow by default.
_soft_limit, _hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (max(_soft_limit, min(_hard_limit, 16_384)), _hard_limit))

settings.register_profile(
    "repeatable",
    derandomize=True,
    max_examples=100,
    # Timing on a busy machine is unrelated to the property under test.
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile(
    "soak",
    max_examples=2_000,
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("quick", settings.get_profile("repeatable"), max_examples=20)
settings.load_profile("repeatable")

# Keep the logs of in-process peers off stdout. pytest replaces `sys.stderr` for each test.
structlog.configure(logger_factory=lambda *_: structlog.PrintLogger(sys.stderr))

collect_ignore = ["supervisors"]
"""These tests need root privileges and Debian's packages, and run only if the command line names them."""

STARTS_PEERS = {"LiveCluster", "demo_command", "write_cluster"}
"""A test module starts real peers if it defines or imports one of these names."""

NEEDS_PACKAGE = {
    TESTS / "agents": "pydantic_ai",
    TESTS / "browser": "playwright",
    TESTS / "live/test_django.py": "psycopg",
    TESTS / "live/test_django_modes.py": "psycopg",
    TESTS / "live/test_django_project.py": "psycopg",
    TESTS / "live/test_transactions.py": "psycopg",
    TESTS / "live/test_tooz.py": "testtools",
}
"""Slow tests that cannot be imported without a package that `make test` does not install."""


@pytest.fixture(autouse=True, scope="session")
def _read_back_records() -> Iterator[None]:
    """Fail the code that writes a record which cannot be decoded, even if the test never reads that record."""
    # In a source distribution, this package exists only once the links above have been created.
    from quorate.netsim.world.read_back import reading_back

    with reading_back():
        yield


def _list_uncollectable(config: pytest.Config) -> list[Path]:
    if config.option.markexpr.startswith("slow"):
        return []  # The slow tier must fail if a package is missing.
    return [path for path, package in NEEDS_PACKAGE.items() if find_spec(package) is None]


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return (collection_path in NEEDS_PACKAGE and collection_path in _list_uncollectable(config)) or None


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector away from the imported tests, which are millions of long-lived objects."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(10_000)  # With the default, young collections take a tenth of the time.
        gc.enable()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--start-before", type=float, metavar="UNIX_TIME", help="skip the tests that would start later")


def pytest_runtest_setup(item: pytest.Item) -> None:
    if (deadline := item.config.getoption("start_before")) and time.time() > deadline:
        pytest.skip("NOT RUN, because the time limit was reached; `.ci/run slow` has no limit")


def pytest_report_header(config: pytest.Config) -> list[str]:
    paths = [str(path.relative_to(config.rootpath)) for path in _list_uncollectable(config)]
    return [f"slow tests that need `make venv` and are not collected: {', '.join(paths)}"] if paths else []


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    assign_tiers(items)
    for item in items:
        if (item.path in NEEDS_PACKAGE or item.path.parent in NEEDS_PACKAGE) and not item.get_closest_marker("slow"):
            raise pytest.UsageError(f"{item.nodeid} would run in neither tier; mark it as slow")
        if STARTS_PEERS & vars(getattr(item, "module", item)).keys():
            item.add_marker(pytest.mark.real_peers)
    if not hasattr(config, "workerinput"):  # not running under xdist
        return
    live = [item for item in items if item.get_closest_marker("real_peers")]
    others = [item for item in items if not item.get_closest_marker("real_peers")]
    is_fast_tier = config.option.markexpr.startswith("not slow")
    for item in live:
        # As one series, these tests would outlast all others. The two are about equally long.
        is_second = not is_fast_tier and item.path.parent == TESTS / "live" and item.path not in NEEDS_PACKAGE
        item.add_marker(pytest.mark.xdist_group("more real peers" if is_second else "real peers"))
    if is_fast_tier:
        # Fast tests cost little more than their dispatch, and those of one module share fixtures and caches.
        for item in others:
            item.add_marker(pytest.mark.xdist_group(item.nodeid.partition("::")[0]))
    # Start the serial groups first, because they take the longest and use little CPU.
    items[:] = [*live, *(others if is_fast_tier else order_samples_last(others))]
