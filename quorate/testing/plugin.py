"""The pytest plugin, which provides the `cluster` fixture and the seed options.

Invariants:
- Each seed is a separate test case, so a failing seed can be rerun by name.
- Every pytest run loads this module, so it must not affect an unrelated suite. It imports none of Quorate's
  dependencies, loads with old versions of pytest and pluggy, and wraps no test until one requests `cluster` or a
  test mode is selected.
"""

from __future__ import annotations

import argparse
import re
import sys
from types import FunctionType
from typing import Any

try:
    import pytest
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(
        "quorate.testing.plugin requires pytest; run `pip install pytest`, or use `with "
        "quorate.testing.Cluster(seed=1) as cluster:` instead of the fixture"
    ) from error

from quorate.testing import plugin_fixture
from quorate.testing.plugin_marker import MARK, SEEDS_MAX, UNINTERRUPTED, marker_options

SEEDED_TEST_ID = re.compile(r"::(\w+)\[(?:.*-)?seed=(\d+)\]$")
"""Matches a test ID with a seed, so that an ID copied from a failure report selects that seed."""
UNINTERRUPTED_LISTED = 5


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    # pytest calls this hook when it loads the plugin. A fixture would hide that of any plugin that was loaded earlier.
    if not any(map(_defines_cluster_fixture, pluginmanager.get_plugins())):
        pluginmanager.register(plugin_fixture)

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


def _defines_cluster_fixture(plugin: object) -> bool:
    for owner in (plugin, *type(plugin).__mro__):
        for attribute, value in getattr(owner, "__dict__", {}).items():
            if _find_fixture_name(attribute, value) == "cluster":
                return True
    return False


def _find_fixture_name(attribute: str, value: object) -> str | None:
    """Return the name of a fixture, or None for any other value. Checking only the type evaluates no lazy proxy."""
    if type(value).__name__ == "FixtureFunctionDefinition":  # pytest 8.4 and newer.
        return getattr(value, "name", attribute)
    if type(value) is FunctionType and "_pytestfixturefunction" in vars(value):
        return vars(value)["_pytestfixturefunction"].name or attribute
    return None


def pytest_collection_finish(session: pytest.Session) -> None:
    if "quorate.testing.modes.selection" in sys.modules:  # The suite uses `set_mode` or `override_mode`.
        session.config.pluginmanager.import_plugin("quorate.testing.modes.pytest_hooks")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        (
            f"{MARK}(peers=3, seeds=1, check=True, start=None, crash_everywhere=False): configure the `cluster` "
            "fixture with the number of peers, the number of seeds, whether to check the cluster's guarantees after "
            "the test, the simulated start date, and whether to rerun the test with a crash at each crash point"
        ),
    )


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Say what the passing tests with `crash_everywhere` have not tried.

    A warning would fail a suite that runs with `-W error`. This hook is here, and reads only the reports, because the
    main process of pytest-xdist collects no tests.
    """
    tests: dict[str, str] = {}
    for report in terminalreporter.stats.get("passed", ()):
        for name in getattr(report, UNINTERRUPTED, ()):
            tests.setdefault(name, report.nodeid.partition("[")[0])
    if not tests:
        return
    lines = [f"  {name} ({test})" for name, test in sorted(tests.items())]
    if len(lines) > UNINTERRUPTED_LISTED and terminalreporter.verbosity <= 0:
        lines[UNINTERRUPTED_LISTED:] = [f"  and {len(lines) - UNINTERRUPTED_LISTED} more, which -v lists"]
    terminalreporter.section("crash_everywhere")
    for line in (
        "No crash was tried inside these steps and tasks, because they made no external call through the fixture:",
        *lines,
        "If one has several effects, make each with cluster.call_external(fake, ...): `quorate docs tutorial/testing`",
    ):
        terminalreporter.write_line(line)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "quorate_seed" not in metafunc.fixturenames or _is_cluster_replaced(metafunc):
        return
    if plugin_fixture.is_pytest_supported():
        plugin_fixture.register_run_hooks(metafunc.config)
    single_seed = metafunc.config.getoption("quorate_seed")
    if single_seed is not None:
        seeds = [single_seed]
    else:
        count = metafunc.config.getoption("quorate_seeds")
        options = marker_options(metafunc.definition)
        default_seeds = range(count if count is not None else options.get("seeds", 1))
        seeds = sorted({*default_seeds, *_seeds_in_args(metafunc.config.args, metafunc.function.__name__)})
    metafunc.parametrize("quorate_seed", seeds, ids=[f"seed={seed}" for seed in seeds])


def _is_cluster_replaced(metafunc: pytest.Metafunc) -> bool:
    """Return whether the suite's own `pytest_generate_tests` has turned `cluster` into a plain parameter."""
    # `fixturenames` still lists the dependencies of the replaced fixture, and pytest has no public way to tell.
    definitions = getattr(metafunc, "_arg2fixturedefs", {}).get("cluster", ())
    if definitions and not any("quorate_seed" in definition.argnames for definition in definitions):
        return True
    # Before version 8, pytest replaces the definition later, and keeps plain parameters in `funcargs`.
    return any("cluster" in getattr(call, "funcargs", ()) for call in getattr(metafunc, "_calls", ()))


def _seeds_in_args(args: list[str], function: str) -> set[int]:
    found = (SEEDED_TEST_ID.search(arg) for arg in args)
    return {_parse_seed(match[2]) for match in found if match is not None and match[1] == function}


@pytest.fixture
def quorate_seed() -> int:
    """Return the seed of the current test case."""
    return 0  # overridden for each test by `pytest_generate_tests`


def _parse_count(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= SEEDS_MAX:
        raise argparse.ArgumentTypeError(f"got {text!r}, expected a number of seeds from 1 to {SEEDS_MAX:,}")
    return int(text)


def _parse_seed(text: str) -> int:
    if not text.isdecimal():
        raise argparse.ArgumentTypeError(f"got {text!r}, expected a non-negative integer")
    return int(text)
