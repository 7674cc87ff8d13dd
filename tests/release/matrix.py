"""Entry point of `make test-lowest` and `make test-pythons`, which test the versions that pyproject.toml declares."""

import argparse
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from packaging.requirements import Requirement

from tests.release.environments import (
    BUILD,
    PROJECT,
    PYPROJECT,
    PYTHONS,
    CheckError,
    create_environment,
    find_python,
    read_pins,
    run_tests,
)

ENVIRONMENTS = BUILD / "environments"
FAST_TESTS = ("-m", "not slow and not soak", "--hypothesis-profile=quick")
ALL_VARIANTS = ("-m", "not slow and not soak or extra_variant", "--hypothesis-profile=quick")
"""Selects the fast tests with all of their variants, because a version can break any one of them."""

INTERPRETER_TESTS = (
    "tests/workflows",
    "tests/node/workers/process/test_interruption.py",
    "tests/node/workers/process/test_threads.py",
    "tests/node/workflows/test_driver.py",
    "tests/quorate/client",
    "tests/quorate/conversion/test_newer_syntax.py",
    "tests/formats/test_journals.py",
)
"""The tests of the code that depends on details of the interpreter."""

LIBRARY_TESTS = (
    "tests/examples/guide/test_tooz_driver.py",
    "tests/examples/test_web_guides.py",
    "tests/formats/test_journals.py",
    "tests/node/config",
    "tests/node/http/cluster/test_task_metrics.py",
    "tests/node/http/dashboard",
    "tests/node/http/test_bad_requests.py",
    "tests/node/http/test_protection.py",
    "tests/node/http/test_tls.py",
    "tests/node/invocation/test_libraries.py",
    "tests/node/security/test_certs.py",
    "tests/node/system",
    "tests/node/transport",
    "tests/quorate/cli",
    "tests/quorate/client",
    "tests/quorate/contrib",
    "tests/quorate/conversion",
    "tests/scheduling/cron/test_calendar.py",
    "tests/workflows/test_shared_state.py",
)
"""The tests of the code that calls the dependencies."""

TLS_CLUSTER_TEST = "tests/live/test_tls.py::test_cli_reads_endpoints_and_certificates_from_cluster_file"
REAL_PEER_TESTS = (
    TLS_CLUSTER_TEST,
    "tests/live/test_tls.py::test_request_without_certificate_is_rejected",
    "tests/live/test_dev.py::test_reload_survives_a_syntax_error_and_keeps_tasks",
    "tests/live/test_embedded.py::test_threaded_example_runs_to_completion",
    "tests/live/test_tracing.py::test_one_call_traces_django_backend_embedded_peer_and_client_in_handler",
)

LINTERS = ("import-linter", "mypy", "ruff")
TEST_REQUIREMENTS = (
    "--editable=.",
    *(text for text in PROJECT["optional-dependencies"]["test"] if Requirement(text).name not in LINTERS),
)
"""The `test` extra without the linters, which need newer versions of some dependencies than Quorate does."""

LOWEST_EXTRAS = ("django", "otel", "sqlalchemy", "tooz", "test")
OLD_PYTESTS = (
    ("pytest==6.2.5", "pluggy==1.0.0", "anyio==3.7.1"),  # The plugin of newer anyio releases needs pytest 7.
    ("pytest==7.4.4", "pluggy==1.0.0"),
    ("pytest==7.0.0", "pluggy==1.2.0"),  # The oldest versions with which the fixture works.
)
OLD_SQLALCHEMY = "SQLAlchemy==1.4.54"


def list_lowest_versions() -> Iterator[str]:
    """Yield an exact pin for the lower bound of each requirement."""
    extras = [text for extra in LOWEST_EXTRAS for text in PROJECT["optional-dependencies"][extra]]
    for requirement in map(Requirement, [*PYPROJECT["build-system"]["requires"], *PROJECT["dependencies"], *extras]):
        if requirement.name == "quorate":
            continue
        bounds = [clause.version for clause in requirement.specifier if clause.operator in (">=", "==")]
        if not bounds:
            raise CheckError(f"give the requirement {requirement} a lower bound in pyproject.toml")
        yield f"{requirement.name}=={bounds[0]}"


def check_lowest(parallel: list[str]) -> None:
    print("Testing the lowest versions of the dependencies.", flush=True)
    oldest = find_python(PYTHONS[0])  # Old releases have no wheels for newer versions of Python.
    pins = [*list_lowest_versions(), *read_pins("constraints-lowest.txt")]
    python = create_environment(ENVIRONMENTS / "lowest", oldest, *TEST_REQUIREMENTS, overrides=pins)
    run_tests(python, *parallel, *ALL_VARIANTS, *LIBRARY_TESTS)
    run_tests(python, *REAL_PEER_TESTS)

    for versions in OLD_PYTESTS:
        print(f"Testing the plugin with {' and '.join(versions)}.", flush=True)
        check_application(oldest, "tests/release/test_unrelated_suites.py", versions)

    print(f"Testing an application with {OLD_SQLALCHEMY}.", flush=True)
    check_application(oldest, "tests/release/test_old_sqlalchemy.py", [OLD_SQLALCHEMY])


def check_application(interpreter: Path, tests: str, pins: Sequence[str]) -> None:
    """Run tests in the environment of an application that has Quorate without extras, pytest and the given packages."""
    directory = ENVIRONMENTS / "application"
    overrides = [*pins, *read_pins("constraints-lowest.txt")]
    python = create_environment(directory, interpreter, ".", "pytest", *pins, overrides=overrides)
    settings = directory / "pytest.ini"
    settings.write_text("[pytest]\nmarkers = slow\n")
    run_tests(python, "-c", str(settings), "--noconftest", tests)


def check_pythons(versions: list[str], parallel: list[str]) -> None:
    for version in versions:
        print(f"Testing Python {version}.", flush=True)
        python = create_environment(ENVIRONMENTS / version, find_python(version), *TEST_REQUIREMENTS)
        selection = ALL_VARIANTS if version == versions[-1] else FAST_TESTS  # All variants take minutes.
        run_tests(python, *parallel, *selection, *INTERPRETER_TESTS)
        run_tests(python, TLS_CLUSTER_TEST)


def main() -> None:
    others = [version for version in PYTHONS if not sys.version.startswith(f"{version}.")]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", default="auto", help="the number of test processes")
    parser.add_argument("check", choices=["lowest", "pythons"])
    parser.add_argument("versions", nargs="*", default=others, help="default: all that `make test` does not cover")
    args = parser.parse_args()
    parallel = ["-n", args.jobs, "--dist", "loadgroup"]
    try:
        if args.check == "lowest":
            check_lowest(parallel)
        else:
            check_pythons(args.versions, parallel)
    except CheckError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
