"""Shared pytest configuration.

Property tests use a fixed seed, except in `make soak`. Tests run in parallel, but those that start real peers run
serially, so that clusters do not compete for CPU.
"""

import resource
import signal
import sys

import pytest
import structlog
from hypothesis import HealthCheck, settings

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
settings.load_profile("repeatable")

# Keep the logs of in-process peers off stdout. pytest replaces `sys.stderr` for each test.
structlog.configure(logger_factory=lambda *_: structlog.PrintLogger(sys.stderr))

STARTS_PEERS = {"LiveCluster", "demo_command", "write_cluster"}
"""A test module starts real peers if it defines or imports one of these names."""


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not hasattr(config, "workerinput"):  # not running under xdist
        return
    live: list[pytest.Item] = []
    others: list[pytest.Item] = []
    for item in items:
        known = vars(getattr(item, "module", item))
        (live if STARTS_PEERS & known.keys() else others).append(item)
    for item in live:
        item.add_marker(pytest.mark.xdist_group("real peers"))
    # Start the serial group first, because it takes the longest and uses little CPU.
    items[:] = [*live, *others]
