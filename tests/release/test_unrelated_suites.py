"""Check that the pytest plugin does not affect a suite that does not use Quorate.

`make test-lowest` repeats these tests with old versions of pytest and pluggy, so they import no other test module.
"""

import os
import subprocess
import sys
from pathlib import Path

import pluggy
import pytest

pytestmark = pytest.mark.slow

OWN_FIXTURE = """
import pytest

def pytest_addoption(parser):
    for name in ("--cluster", "--seed", "--seeds", "--quorate"):
        parser.addoption(name)

@pytest.fixture(scope="session", name="cluster")
def own_cluster(request):
    return request.config.getoption("--cluster")
"""

USES_OWN_FIXTURE = """
import pytest

def test_fixture(cluster, request):
    assert (cluster, request.node.name) == ("mine", "test_fixture")

@pytest.mark.parametrize("cluster", [7])
def test_parameter(cluster, request):
    assert (cluster, request.node.name) == (7, "test_parameter[7]")
"""

GENERATES_PARAMETER = """
def pytest_generate_tests(metafunc):
    if "cluster" in metafunc.fixturenames:
        metafunc.parametrize("cluster", ["staging"])
"""

USES_GENERATED_PARAMETER = """
def test_generated(cluster, request):
    assert (cluster, request.node.name) == ("staging", "test_generated[staging]")
"""

INSPECTS_THE_PROCESS = """
import sys

def test_modules():
    loaded = {name for name in sys.modules if name.startswith("quorate.")}
    others = {name for name in loaded if not name.startswith("quorate.testing.plugin")}
    assert others == {"quorate.termination", "quorate.testing"}

def test_hooks(pytestconfig):
    for name in ("pytest_runtest_protocol", "pytest_pyfunc_call", "pytest_runtest_makereport"):
        hooks = getattr(pytestconfig.hook, name).get_hookimpls()
        assert not [hook for hook in hooks if hook.function.__module__.startswith("quorate")]
"""

USES_QUORATE = """
import pytest

@pytest.mark.quorate(crash_everywhere=True)
def test_simulated(cluster):
    assert cluster.submit("builtin.echo", x=1).result() == {"x": 1}

def test_unrelated():
    pass
"""


def run_suite(directory: Path, files: dict[str, str], *args: str, prelude: str = "") -> str:
    for name, text in {"pytest.ini": "[pytest]\n", **files}.items():
        (directory / name).write_text(text)
    program = f"{prelude}\nimport pytest\npytest.main()"
    options = ["-q", "-W", "error", "--strict-markers", "-p", "no:asyncio", "-p", "no:schemathesis"]
    env = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    command = [sys.executable, "-c", program, *options, *args]
    ran = subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True, check=False)
    return ran.stdout + ran.stderr


def test_plugin_loads_no_dependency_and_wraps_no_test(tmp_path: Path) -> None:
    broken = {f"{name}.py": "raise SystemError('broken')" for name in ("msgspec", "structlog", "xxhash")}
    assert "\n2 passed in" in run_suite(tmp_path, {**broken, "test_it.py": INSPECTS_THE_PROCESS})


def test_importing_quorate_before_pytest_causes_no_warning(tmp_path: Path) -> None:
    assert "\n2 passed in" in run_suite(tmp_path, {"test_it.py": INSPECTS_THE_PROCESS}, prelude="import quorate")


def test_fixture_and_options_of_a_conftest_take_precedence(tmp_path: Path) -> None:
    files = {"conftest.py": OWN_FIXTURE, "test_it.py": USES_OWN_FIXTURE}
    assert "\n2 passed in" in run_suite(tmp_path, files, "--cluster=mine", "--seed=x", "--quorate=x")


def test_fixture_of_a_plugin_that_was_loaded_earlier_takes_precedence(tmp_path: Path) -> None:
    files = {"other_plugin.py": OWN_FIXTURE, "test_it.py": USES_OWN_FIXTURE}
    assert "\n2 passed in" in run_suite(tmp_path, files, "-p", "other_plugin", "--cluster=mine")


def test_parameter_that_a_conftest_generates_gets_no_seed(tmp_path: Path) -> None:
    tests = USES_GENERATED_PARAMETER + INSPECTS_THE_PROCESS
    assert "\n3 passed in" in run_suite(tmp_path, {"conftest.py": GENERATES_PARAMETER, "test_it.py": tests})


def test_fixture_works_or_names_the_versions_that_it_needs(tmp_path: Path) -> None:
    output = run_suite(tmp_path, {"test_it.py": USES_QUORATE})
    if pluggy.__version__.startswith(("0.", "1.0.")):
        assert "needs pytest 7 and pluggy 1.2 or newer" in output
        assert "\n1 passed, 1 error in" in output
    else:
        assert "\n2 passed in" in output
