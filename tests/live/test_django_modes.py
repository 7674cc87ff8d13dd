"""The test modes in the suite of a Django project, which `django_suite` contains."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.live.transaction_drill import open_database

SUITE = Path(__file__).with_name("django_suite")

pytestmark = pytest.mark.slow


def run_suite(*options: str, url: str = "") -> None:
    environment = {**os.environ, "DJANGO_SETTINGS_MODULE": "suite_settings", "SUITE_DATABASE_URL": url}
    command = [sys.executable, "-m", "django", "test", "library.checks", "--noinput", *options]
    ran = subprocess.run(command, cwd=SUITE, env=environment, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert "Ran 0 tests" not in ran.stderr


@pytest.mark.parametrize("options", [(), ("--parallel", "2")], ids=["serial", "parallel"])
def test_suite_passes_on_sqlite_in_memory(options: tuple[str, ...]) -> None:
    run_suite(*options)


@pytest.mark.parametrize("database", ["postgresql", "mysql"])
def test_suite_passes_on_a_server(tmp_path: Path, database: str) -> None:
    with open_database(database, tmp_path) as url:
        run_suite(url=url)
